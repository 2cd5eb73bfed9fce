# SPDX-License-Identifier: Apache-2.0
"""Keeps a release out of a database whose layout it does not know.

A database server stores the version as an ordinary entry, which needs no
additional permission. A database without the entry has version 1. SQLite has
its own version in the header of its file.
"""

import contextlib
import logging

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import UNREADABLE, MetadataBackend

LOG = logging.getLogger(__name__)

KEY = 'local/*/schema'
_VERSION = b'1'


def unknown(database: str, found: object, known: object) -> errors.GeoError:
    """Return the error for a database with an unknown schema version."""
    return errors.ConfigurationInvalid(
        f'metadata_backend: {database} has schema version {found}, but this '
        f'release of glance_geo supports only version {known}. Install the '
        'release that last used the database, or restore a backup from this '
        'release into an empty database'
    )


def check(backend: MetadataBackend, database: str, record: bool) -> None:
    """Check the schema version of a database server.

    An outage skips the check, so that a node can start while its Riak cluster
    has no quorum. Several nodes can call this concurrently.

    :param database: the name of the database in messages, without secrets
    :param record: store the version if the database has none
    :raises ConfigurationInvalid: the version is unknown
    """
    entries, failures = backend.get_available([KEY], allow_stale=True)
    if failures:
        LOG.warning('The schema version was not checked: %s', failures[KEY])
    elif KEY in entries:
        if others := set(entries[KEY].values) - {_VERSION, UNREADABLE}:
            found = repr(max(others)[:20].decode(errors='replace'))
            raise unknown(database, found, _VERSION.decode())
    elif record:
        # Another node was faster, or the next start tries again.
        with contextlib.suppress(errors.GeoError):
            backend.put(KEY, _VERSION, None, ())
