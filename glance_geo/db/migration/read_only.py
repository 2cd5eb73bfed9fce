# SPDX-License-Identifier: Apache-2.0
"""Read-only access to a metadata backend, for migrations and exports.

Nothing is written: no tables or site identity are created, and siblings are
not merged back. Unreadable records are collected so that the caller can report
them.
"""

from typing import Any

from glance_geo.core import errors, urls
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.core.records.record import Context, Dot
from glance_geo.db.backends import open_backend
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.replication_log import ReplicationLog


class _NoWriter:
    """Stand-in for the writer that assigns dots.

    It only provides the site's stored incarnation, or '' if there is none.
    """

    def __init__(self, backend: MetadataBackend, site: str):
        self.numbered = Trait.SIBLINGS not in backend.traits
        entry = backend.get(f'local/{site}/identity')
        self.incarnation = (
            '' if entry is None else entry.values[0].decode().partition(' ')[0]
        )


class _ReadOnlyLog(ReplicationLog):
    """A replication log that creates no identity for the site."""

    def _make_writer(self, fence_dir: str | None) -> Any:
        return _NoWriter(self._backend, self._site)

    def _own_position(self) -> Dot:
        return self.incarnation, self._backend.last_number()

    def vector(self) -> Context:
        seen = super().vector()
        seen.pop('', None)
        return seen


class BackendReader(RecordEntries):
    """Read-only view of the records in a metadata backend.

    :ivar replication: the version vector of the records
    """

    def __init__(self, backend: MetadataBackend, site: str):
        super().__init__(backend, site)
        self.replication = _ReadOnlyLog(self)


def open_reader(url: str, site: str) -> BackendReader:
    """Open the metadata backend at a URL for reading only.

    :param site: name of the site that wrote to this backend
    :raises ConfigurationInvalid: the backend contains no glance_geo metadata
    """
    reader = BackendReader(open_backend(url, read_only=True), site)
    if (
        not reader.replication.incarnation
        and not url.startswith('sqlite')
        and next(reader.everything(), None) is None
    ):
        reader.backend.close()
        raise errors.ConfigurationInvalid(
            f'{urls.without_secrets(url)} contains no glance_geo metadata: '
            'check the URL'
        )
    return reader
