# SPDX-License-Identifier: Apache-2.0
"""Finds sites and moved images by key, on a backend with siblings (Riak).

An index query involves every Riak node, so one hung node blocks it. Requests
for one image must therefore not use an index. The two lists that they need are
stored as grow-only sets, each under one key. A member is added before its
record is written, so a crash can leave a surplus member, but no missing one.
"""

from collections.abc import Collection, Sequence

from glance_geo.core.interfaces.backend import Entry, MetadataBackend
from glance_geo.core.records import collisions
from glance_geo.core.records.record import Record
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import (
    ALL_SITES,
    Document,
    LocalStateStore,
    unpack,
)

_SITES = 'sites'
_KEYS = 'keys'


def _unite(documents: Sequence[Document]) -> Document:
    return {_KEYS: sorted({key for one in documents for key in one[_KEYS]})}


class KeyLookups:
    """Maintains and reads the lists of sites and of moved images.

    Every request between agents needs site records. They are therefore read
    without a quorum of primary replicas, and the last known values substitute
    for unavailable ones. They are then as current as on a disconnected site
    with a backend of its own.
    """

    def __init__(self, backend: MetadataBackend):
        self._backend = backend
        self._documents = LocalStateStore(backend, ALL_SITES)
        self._last_known: dict[str, Entry] = {}

    def add(self, record: Record) -> None:
        """Add a record that is about to be stored to its list. Idempotent."""
        origin = record.extra.get(collisions.MOVED_FROM)
        if record.kind == 'site':
            listed = self._listed_sites()
            if record.key not in listed:
                known = listed or self._indexed_sites()
                self._add(_SITES, [*known, record.key])
        elif record.kind == 'image' and origin is not None:
            self._add(f'moved/{origin}', [record.key])

    def _add(self, name: str, keys: Collection[str]) -> None:
        self._documents.change(
            name,
            lambda present: {_KEYS: sorted({*present.get(_KEYS, ()), *keys})},
            unite=_unite,
        )

    def moved_images(self, id: str, is_deleted: bool) -> dict[str, Entry]:
        """Return the undecoded images that were moved from an ID, by key.

        :param is_deleted: no live image has the ID, so an incomplete result
            would let the caller delete the data of a moved image
        :raises RecordCorrupt: the list cannot be decoded, so the caller must
            not delete the data that is stored under the ID
        """
        backend, key = self._backend, self._documents.key(f'moved/{id}')
        read = backend.get_confirmed if is_deleted else backend.get_many
        if (entry := read([key]).get(key)) is None:
            return {}
        return read(_unite([*map(unpack, entry.values)])[_KEYS])

    def sites(self) -> dict[str, Entry]:
        """Return the undecoded records of all sites, by key.

        :raises BackendUnavailable: a record is unavailable, and this process
            has never read it
        """
        return self._read(self._listed_sites() or self._indexed_sites())

    def site(self, key: str) -> Entry | None:
        """Return the undecoded record of one site, or None if there is none.

        :raises BackendUnavailable: the record is unavailable, and this process
            has never read it
        """
        return self._read([key]).get(key)

    def _listed_sites(self) -> list[str]:
        key = self._documents.key(_SITES)
        entry = self._read([key]).get(key)
        document = self._documents.decode_entry(_SITES, entry, _unite)
        return document.get(_KEYS, [])

    def _indexed_sites(self) -> list[str]:
        """Scan for the sites, because their list is missing or corrupt."""
        index = index_terms.kind_index('site')
        return sorted({key for _, key in self._backend.scan(index)})

    def _read(self, keys: Sequence[str]) -> dict[str, Entry]:
        entries, failures = self._backend.get_available(keys, allow_stale=True)
        for key in keys:
            if key in entries:
                self._last_known[key] = entries[key]
            elif key not in failures:
                self._last_known.pop(key, None)
            elif entry := self._last_known.get(key):
                entries[key] = entry
            else:
                raise failures[key]
        return dict(sorted(entries.items()))
