# SPDX-License-Identifier: Apache-2.0
"""Metadata backends, one per database product, selected by URL scheme.

The backends are ``memory``, ``sqlite``, ``redis``, ``riak`` and ``sql``.
``server_url`` parses the URLs of Redis and Riak. ``schema_version`` rejects a
database with an unknown layout.

Each provides ``open_backend(url, **requirements)``. Other packages can add a
backend by registering such a function, named after its URL scheme, in the
entry point group ``glance_geo.metadata_backends``. To support ``glance-geo
backend verify``, the module of that function also provides
``scratch_url(url, name)``, and for ``glance-geo config check`` it provides
``check_url(url, node)``.
"""

import functools
import inspect
import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from importlib import metadata
from typing import Any

from glance_geo import drivers
from glance_geo.core import errors, urls
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.db.backends import schema_version

NAMESPACE = 'glance_geo.metadata_backends'


@functools.cache  # scanning all installed packages is slow
def _entry_points() -> dict[str, metadata.EntryPoint]:
    return {
        point.name: point for point in metadata.entry_points(group=NAMESPACE)
    }


def open_backend(
    url: str, *, record_version: bool = False, **requirements: Any
) -> MetadataBackend:
    """Open the metadata backend that the scheme of ``url`` selects.

    :param record_version: store the schema version in a database server that
        has none
    :param requirements: ``node`` is the name of the calling node;
        ``read_only`` opens an existing database without creating or writing
        anything
    :raises ConfigurationInvalid: the scheme is unknown, its client library is
        missing, the backend rejects the URL or the database, or the
        database has an unknown schema version
    """
    backend = _opener(url)(url, **requirements)
    if Trait.SHARED in backend.traits:
        try:
            name = urls.without_secrets(url)
            schema_version.check(backend, name, record_version)
        except errors.GeoError:
            backend.close()
            raise
    return backend


def check_url(url: str, node: str | None) -> None:
    """Validate a URL without contacting a server or creating a file.

    :param node: the name of the node that will open the backend, if known
    :raises ConfigurationInvalid: ``open_backend`` would reject the URL
    """
    check = getattr(inspect.getmodule(_opener(url)), 'check_url', None)
    if check is not None:
        check(url, node)


def scratch_url(url: str, name: str) -> AbstractContextManager[str]:
    """Return a context manager for a temporary namespace in a database.

    The context manager yields a URL for ``open_backend``, which selects an
    empty namespace in the same database as ``url``. On exit, it removes the
    namespace. Close all backends in the namespace first.

    :param name: a unique name of lower-case letters, digits and underscores
    :raises ConfigurationInvalid: the URL is invalid, or the backend has no
        namespaces
    """
    create = getattr(inspect.getmodule(_opener(url)), 'scratch_url', None)
    if create is None:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: {_scheme(url)}:// does not support '
            'scratch namespaces'
        )
    return create(url, name)


def _scheme(url: str) -> str:
    # urlsplit() quotes a malformed host, which can contain a password.
    match = re.match(r'([\w+.-]+):', url)
    return match[1].lower() if match else ''


def _opener(url: str) -> Callable[..., MetadataBackend]:
    scheme = _scheme(url)
    names = _entry_points()
    if scheme not in names:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: unknown scheme {scheme!r}; use one of '
            + ', '.join(f'{name}://' for name in sorted(names))
            + ", or sql for Glance's own SQL database"
        )
    extra = scheme.partition('+')[0].replace('rediss', 'redis')
    with drivers.required(extra, f'metadata_backend: {scheme}://'):
        return names[scheme].load()
