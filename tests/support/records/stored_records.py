# SPDX-License-Identifier: Apache-2.0
"""Creates record stores in memory, and inspects their contents."""

import hashlib

from glance_geo.core.records import digests
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import index_terms
from glance_geo.db.records.record_store import RecordStore


def memory_store(site, **options):
    """Return an empty record store of a site, in memory."""
    return RecordStore(MemoryBackend(), site, **options)


def digest_of(store):
    """Return a hash that is equal for stores with equal records."""
    contents = sorted(
        (record.key, digests.digest(record)) for record in store.all_states()
    )
    return hashlib.sha256(repr(contents).encode()).hexdigest()


def markers_of(store):
    """Yield the deletion markers that the store's indexes list."""
    return store.decode_all(
        (key, entry)
        for index in (index_terms.MARKERS, index_terms.MARKERS_UNTIL)
        for _, key, entry in store.positions(index)
    )
