# SPDX-License-Identifier: Apache-2.0
"""The work that a local download does, counted per amount of data."""

from unittest import mock

import pytest

from glance_geo.core.images import compression
from glance_geo.store.chunks import decoded_blocks, packs
from glance_geo.store.chunks.view import LocalChunkView
from glance_geo.store.download import ImageReader, NoSource
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE, OTHER, get, put

store = chunks.store  # a fixture

MIB = 1024 * 1024


@pytest.fixture
def spy(monkeypatch):
    """Return a function that records the calls of an object's attribute."""

    def record(owner, name):
        wrapper = mock.Mock(wraps=getattr(owner, name))
        monkeypatch.setattr(owner, name, wrapper)
        return wrapper.call_args_list

    return record


def open_stream(store, stored):
    return ImageReader(store, IMAGE, stored.manifest, NoSource()).read()[0]


def test_download_works_in_batches(store, rng, spy):
    data = rng.randbytes(16 * MIB) + rng.randbytes(8 * MIB).hex().encode()
    stored = put(store, data)
    _, chunk_count, _ = store.view([IMAGE], stored.manifest).chunk_counts()
    queries = spy(store.index, 'query')
    reads = spy(packs, 'read_at')
    unpacked = spy(compression, 'unpack')
    pieces = list(open_stream(store, stored))
    assert b''.join(pieces) == data
    assert {type(piece) for piece in pieces} == {bytes}  # as WSGI requires
    assert len(pieces) <= 32
    assert len(queries) <= 24
    assert len(reads) <= 40
    assert len(unpacked) == chunk_count


def test_concurrent_readers_share_the_decoding(store, rng, spy):
    data = rng.randbytes(16 * MIB)
    stored = put(store, data)
    _, chunk_count, _ = store.view([IMAGE], stored.manifest).chunk_counts()
    streams = [open_stream(store, stored) for _ in range(8)]
    unpacked = spy(compression, 'unpack')
    pieces = list(zip(*streams, strict=True))
    assert all(b''.join(read) == data for read in zip(*pieces, strict=True))
    assert len(unpacked) <= chunk_count
    assert not len(store.decoded)


def test_a_paused_reader_holds_few_blocks(store, rng, monkeypatch):
    monkeypatch.setattr(decoded_blocks, '_CAPACITY', 2)
    data = rng.randbytes(16 * MIB)
    stored = put(store, data)
    paused, abandoned = (open_stream(store, stored) for _ in range(2))
    assert get(store, stored) == data
    assert len(store.decoded) == 2
    assert b''.join(paused) == data
    del abandoned
    assert not len(store.decoded)


def test_p7_readers_of_different_images_share_nothing(store, rng):
    data = rng.randbytes(8 * MIB)
    stored = put(store, data)
    assert put(store, data, OTHER).manifest == stored.manifest
    paused = open_stream(store, stored)
    assert get(store, stored, image=OTHER) == data
    assert not len(store.decoded)
    assert b''.join(paused) == data


def test_zeros_need_no_space_queries_or_copies(store, spy):
    stored = put(store, bytes(32 * MIB))
    assert store.index.totals()[2] < 1000
    stream = open_stream(store, stored)
    queries = spy(store.index, 'query')
    pieces = list(stream)
    assert sum(map(len, pieces)) == 32 * MIB
    assert all(piece is pieces[0] for piece in pieces)
    assert not queries


def test_range_read_looks_up_only_its_chunks(store, rng, spy):
    data = rng.randbytes(4 * MIB)
    stored = put(store, data)
    queries = spy(store.index, 'query')
    assert get(store, stored, MIB, 100) == data[MIB : MIB + 100]
    # Two chunks at most, and the deduplication domain.
    assert max(len(query.args[1]) for query in queries) <= 3


def test_p2_outdated_locations_are_looked_up_again(store, rng, monkeypatch):
    """Compaction can move chunks after the reader has located them."""
    data = rng.randbytes(3 * MIB)
    stored = put(store, data)
    load_located = LocalChunkView.load_located

    def load_moved(view, locations):
        moved = {
            name: location._replace(offset=location.offset + 1)
            for name, location in locations.items()
        }
        return load_located(view, moved)

    monkeypatch.setattr(LocalChunkView, 'load_located', load_moved)
    assert get(store, stored) == data
    assert not store.damaged.all()
