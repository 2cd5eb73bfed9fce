# SPDX-License-Identifier: Apache-2.0
"""What a node's chunk store promises its agent (``LocalChunks``), also one
that a node has not."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import SegmentRef, name_of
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
    made = ChunkStore(tmp_path / 'chunks')
    yield made
    made.close()


def test_what_is_not_here_is_missing(store):
    view = store.view([IMAGE], NAME)
    assert view.missing([NAME, NAME]) == [NAME]
    assert view.load([NAME]) == ({}, [NAME])
    assert view.chunk_counts() == store.count([IMAGE], NAME) == (0, 0, 0)
    assert not view.verify() and not view.coverage().present
    for read in (
        lambda: view.read(NAME),
        view.manifest,
        lambda: view.segment(SegmentRef(10, 10, NAME)),
    ):
        with pytest.raises(errors.ChunkMissing):
            read()


def test_of_an_image_that_nobody_keeps_nothing_is_told(store):
    assert store.find_image_id([IMAGE], NAME) is None
    assert store.cached_count(IMAGE, NAME) is None
    assert not store.replicas() and not store.cached_replicas()
    assert not store.cached_replicas(IMAGE) and not store.images_after('', 10)
    assert not store.take_unchecked(10) and not store.shareable('', 10)
    store.drop_replica(IMAGE, NAME)
    store.share(IMAGE, '')
    assert store.release_obsolete(IMAGE, frozenset(), deleted=True) == 0


def test_p8_upkeep_of_nothing_does_nothing(store):
    assert not store.check_consistency() and not store.has_disk_pressure()
    assert (
        store.used_bytes() == store.live_bytes() == store.capacity().used == 0
    )
    done = store.collect(frozenset(), always=True)
    assert done.ran and not done.chunks and not done.blocked
    assert not store.compact(0, lambda: False).packs
    assert not store.limit and not store.awaited
    assert store.scrub(1 << 20).is_over and not store.scrub(1).bytes


def test_p1_a_copy_is_kept_or_refused(store):
    try:
        store.add_replica(IMAGE, NAME, '')
        session = store.session(is_replica=True)
        session.put(NAME, *store.compress(DATA), len(DATA))
        session.commit()
    except errors.StoreUnusable as error:
        assert 'no geo store' in str(error) and not store.replicas()
        return
    assert store.replicas() == {(IMAGE, NAME)}
    assert store.find_image_id([IMAGE, 'x'], NAME) == IMAGE
    store.collect(frozenset(), always=True)
    assert store.view([IMAGE], NAME).read(NAME) == DATA
    store.lease([(IMAGE, NAME)], 'rennes')
    store.drop_replica(IMAGE, NAME)
    store.collect(frozenset(), always=True)
    assert not store.replicas()
