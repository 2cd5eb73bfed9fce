# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for ``LocalChunks``: the chunk store, and the null store
of a node that has none.
"""

import pytest

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import name_of
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.null_store import NullChunkStore

IMAGE = '11111111-2222-3333-4444-555555555555'
DATA = b'some bytes ' * 1000
NAME = name_of(DATA)


@pytest.fixture(params=[ChunkStore, NullChunkStore])
def store(request, tmp_path):
    if request.param is NullChunkStore:
        yield NullChunkStore()
        return
    chunk_store = ChunkStore(tmp_path / 'chunks')
    yield chunk_store
    chunk_store.close()


def test_absent_chunks_are_reported_missing(store):
    view = store.view([IMAGE], NAME)
    assert view.missing([NAME, NAME]) == [NAME]
    assert view.load([NAME]) == ({}, [NAME])
    assert view.chunk_counts() == store.count([IMAGE], NAME) == (0, 0, 0)
    assert not view.verify() and not view.coverage().present
    for read in (lambda: view.read(NAME), view.manifest):
        with pytest.raises(errors.ChunkMissing):
            read()


def test_an_unknown_image_has_no_replicas(store):
    assert store.find_image_id([IMAGE], NAME) is None
    assert store.cached_count(IMAGE, NAME) is None
    assert not store.replicas() and not store.cached_replicas()
    assert not store.cached_replicas(IMAGE) and not store.images_after('', 10)
    assert not store.take_unchecked(10) and not store.shareable('', 10)
    store.drop_replica(IMAGE, NAME)
    store.share(IMAGE, '')
    assert store.release_obsolete(IMAGE, frozenset(), deleted=True) == 0


def test_p8_maintenance_of_an_empty_store_does_nothing(store):
    assert not store.check_consistency()
    assert not store.capacity().is_under_pressure
    assert (
        store.used_bytes() == store.live_bytes() == store.capacity().used == 0
    )
    result = store.collect(frozenset(), always=True)
    assert result.ran and not result.chunks and not result.blocked
    assert not store.compact(0, lambda: False).packs
    assert not store.limit
    assert store.scrub(1 << 20).is_over and not store.scrub(1).bytes


def test_p1_a_replica_is_stored_or_rejected(store):
    try:
        store.add_replica(IMAGE, NAME, '')
        session = store.session(is_replica=True)
        session.put(NAME, *compression.compress(DATA), len(DATA))
        session.commit()
    except errors.StoreUnusable as error:
        assert 'no geo store' in str(error) and not store.replicas()
        return
    assert store.replicas() == {(IMAGE, NAME)}
    assert store.find_image_id([IMAGE, 'x'], NAME) == IMAGE
    store.collect(frozenset(), always=True)
    assert store.view([IMAGE], NAME).read(NAME) == DATA
    store.sync()
    store.drop_replica(IMAGE, NAME)
    store.collect(frozenset(), always=True)
    assert not store.replicas()
