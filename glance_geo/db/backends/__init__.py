# SPDX-License-Identifier: Apache-2.0
"""Metadata backends, one per database product, selected by URL scheme.

The backends are ``memory``, ``sqlite``, ``redis``, ``riak`` and
``cockroachdb``.

Each provides ``open_backend(url, **requirements)``. Other packages can add a
backend by registering such a function, named after its URL scheme, in the
entry point group ``glance_geo.metadata_backends``.
"""

import functools
from importlib import metadata
from typing import Any
from urllib.parse import urlsplit

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend

NAMESPACE = 'glance_geo.metadata_backends'


@functools.cache  # scanning all installed packages is slow
def _entry_points() -> dict[str, metadata.EntryPoint]:
    return {
        point.name: point for point in metadata.entry_points(group=NAMESPACE)
    }


def open_backend(url: str, **requirements: Any) -> MetadataBackend:
    """Open the metadata backend that the scheme of ``url`` selects.

    :param requirements: ``node`` is the name of the calling node;
        ``read_only`` opens an existing database without creating or writing
        anything
    :raises ConfigurationInvalid: the scheme is unknown, its client library is
        missing, or the backend rejects the URL or the database
    """
    scheme = urlsplit(url).scheme
    names = _entry_points()
    if scheme not in names:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: unknown scheme {scheme!r}; use one of '
            + ', '.join(f'{name}://' for name in sorted(names))
            + ", or sql for Glance's own SQL database"
        )
    try:
        opener = names[scheme].load()
    except ImportError as error:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: {scheme}:// needs a client library: {error}. '
            f'Install glance_geo[{scheme.partition("+")[0]}]'
        ) from error
    return opener(url, **requirements)
