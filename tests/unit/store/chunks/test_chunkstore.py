# SPDX-License-Identifier: Apache-2.0
"""The chunk store returns exactly the data that was stored (P1, P2, P8)."""

import hashlib
import io
from collections import Counter
from contextlib import closing

import pytest

from glance_geo.core import errors
from glance_geo.core.images import chunker, compression
from glance_geo.core.images.manifest import name_of, parse_segment
from glance_geo.store import download
from glance_geo.store.body import SizeMismatch
from glance_geo.store.chunks import consistency, packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.view import LocalChunkView
from glance_geo.store.upload import upload
from tests.support.image_data import chunks
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    get,
    put,
    release,
)

store = chunks.store  # a fixture


@pytest.mark.parametrize('size', [0, 1, 65536, 65537, 1_000_003, 9_000_001])
def test_round_trip_with_glance_hashes(store, size):
    data = data_of(size)
    stored = put(store, data)
    assert stored.size == size
    assert stored.checksum == hashlib.md5(data).hexdigest()
    assert stored.multihash == hashlib.sha512(data).hexdigest()
    assert get(store, stored) == data


def test_ranges(store, rng):
    data = data_of(6_000_000)
    stored = put(store, data)
    for _ in range(60):
        start = rng.randrange(len(data))
        length = rng.choice((1, 4096, 70_000, 5_000_000))
        assert (
            get(store, stored, start, length) == data[start : start + length]
        )
    assert get(store, stored, len(data), 10) == b''


def test_p5_the_same_bytes_are_stored_once(store):
    data = data_of(3_000_000, holes=False)
    first = put(store, data)
    second = put(store, data, OTHER)
    assert first.new_bytes > 2_000_000 and second.new_bytes < 200
    assert first.manifest == second.manifest


@pytest.mark.parametrize('announced', [999_999, 1_000_001])
def test_a_body_of_another_size_leaves_nothing(store, announced):
    with pytest.raises(SizeMismatch):
        put(store, data_of(1_000_000), size=announced)
    assert store.index.totals()[0] == 0
    assert store.pack_files() == [] and store.refs.all() == []


def test_a_source_that_fails_leaves_nothing(store):
    class Breaks(io.BytesIO):
        def read(self, size):
            if self.tell() > 30_000_000:
                raise OSError('the client went away')
            return super().read(size)

    with pytest.raises(OSError):
        upload(
            store, IMAGE, '0' * 16, Breaks(data_of(40_000_000)), 0, 'sha512'
        )
    store.collect()
    assert store.index.totals()[0] == 0 and store.pack_files() == []


class Source:
    """Copies the requested chunks from one store to another."""

    def __init__(self, origin, target):
        self.origin, self.target, self.requests = origin, target, []

    def ensure(self, image_id, manifest, names, reading=None):
        self.requests.append(len(names))
        self.target.add_replica(image_id, manifest, '')
        loaded, _ = self.origin.view([IMAGE], manifest).load(names)
        session = self.target.session()
        for name in session.unknown(names):
            data = loaded[name]
            session.put(name, *compression.compress(data), len(data))
        session.commit()


@pytest.fixture
def source(store, tmp_path):
    with closing(ChunkStore(tmp_path / 'origin')) as origin:
        yield Source(origin, store)


def test_p2_a_corrupt_chunk_is_fetched_again(store, source):
    data = data_of(2_000_000, holes=False)
    stored = put(store, data)
    (pack,) = store.pack_files()
    pack.write_bytes(packs.MAGIC + bytes(pack.stat().st_size))
    put(source.origin, data)
    assert get(store, stored, source=source) == data
    assert source.requests
    assert get(store, stored) == data


def test_p2_decompression_is_bounded():
    big = bytes(50_000_000)
    codec, stored = compression.compress(big)
    with pytest.raises(errors.ChunkCorrupt):
        compression.unpack(name_of(big), codec, stored, 100)


def test_p8_gc_keeps_referenced_chunks(store):
    shared = data_of(1_500_000, holes=False)
    kept = put(store, shared + data_of(500_000, 2, False))
    put(store, shared + data_of(500_000, 3, False), OTHER)
    # A missing record is not enough: it may arrive later or be restored.
    store.release_obsolete(OTHER, frozenset(), deleted=False)
    assert store.collect().chunks == 0
    release(store, OTHER)
    collected = store.collect()
    assert collected.chunks > 0
    assert get(store, kept) == shared + data_of(500_000, 2, False)


def test_p8_requested_deletion_waits_for_the_metadata(store):
    stored = put(store, data_of(300_000, holes=False))
    store.refs.queue_check(IMAGE, stored.manifest, '0' * 16)
    store.release_obsolete(IMAGE, {(stored.manifest, '0' * 16)}, deleted=False)
    assert store.refs.all(IMAGE)
    store.release_obsolete(IMAGE, frozenset(), deleted=False)
    assert not store.refs.all()
    assert not store.index.query('SELECT * FROM checks')


def test_p8_an_upload_may_rely_on_a_chunk_while_it_is_collected(store):
    data = data_of(1_000_000, holes=False)
    first = put(store, data)
    store.refs.drop(IMAGE, first.manifest, '0' * 16)
    session = store.session()
    names = [row[0] for row in store.index.query('SELECT name FROM chunks')]
    assert session.unknown(names) == []  # the session now relies on them
    store.collect()
    assert set(store.index.locate(names, [0])) == set(names)
    session.commit((IMAGE, first.manifest, '1' * 16))
    store.collect()
    store.collect()
    assert get(store, first) == data


def test_p8_image_deleted_during_a_scan_is_not_reported_lost(
    store, monkeypatch
):
    """An image is uploaded and deleted between the queries of the scan."""

    def upload_and_delete():
        stored = put(store, data_of(1000), IMAGE, 'a' * 16)
        yield
        store.refs.drop(IMAGE, stored.manifest, 'a' * 16)
        yield

    steps, query = upload_and_delete(), store.index.query

    def query_then_step(*arguments):
        rows = query(*arguments)
        with monkeypatch.context() as patch:
            patch.setattr(store.index, 'query', query)
            next(steps, None)
        return rows

    monkeypatch.setattr(store.index, 'query', query_then_step)
    assert consistency.lost_references(store) == {}


def test_p1_a_writer_killed_as_it_began_leaves_nothing(store):
    """Regression test from the long test that kills processes."""
    for directory in ('packs', 'sessions'):
        (store.path / directory / 'dead.new').write_bytes(b'')
    alive = store.session()
    store.collect()
    assert not list(store.path.glob('*/*.new'))
    alive.put_blob(b'still writing')
    alive.commit((IMAGE, name_of(b'still writing'), 'x'))
    assert (
        store.view([IMAGE], name_of(b'still writing')).read(
            name_of(b'still writing')
        )
        == b'still writing'
    )


def test_directory_with_another_format_is_refused(tmp_path):
    (tmp_path / 'format').write_text('something else\n')
    with pytest.raises(errors.StoreUnusable, match='something else'):
        ChunkStore(tmp_path)


def test_store_path_that_is_a_file_is_refused(tmp_path):
    (tmp_path / 'file').write_text('')
    with pytest.raises(errors.StoreUnusable, match='geo_store_datadir'):
        ChunkStore(tmp_path / 'file')


def test_an_index_of_another_version_is_refused(store):
    store.index.query('PRAGMA user_version=99')
    with pytest.raises(errors.StoreUnusable, match='version 99'):
        ChunkStore(store.path)


def test_a_pure_python_chunker_is_refused(tmp_path, monkeypatch):
    class Fallback:
        __module__ = 'pyfastcdc.py'

    monkeypatch.setattr(chunker.pyfastcdc, 'FastCDC', Fallback)
    with pytest.raises(errors.StoreUnusable, match='pure-Python'):
        ChunkStore(tmp_path / 'c')


def test_a_remote_read_makes_one_call_per_block(store, source, monkeypatch):
    monkeypatch.setattr(download, '_REPORT_SECONDS', -1.0)
    data = data_of(24_000_000, holes=False)
    stored = put(source.origin, data)
    view = source.origin.view([IMAGE], stored.manifest)
    segments = [
        parse_segment(ref, view.read(ref.name))
        for ref in view.manifest().segments
    ]
    blocks = sum(-(-len(extents) // 64) for extents in segments)
    locate, looked_up = LocalChunkView.locate, Counter()

    def count(view, names):
        names = list(names)
        if view._store is store:
            looked_up.update(names)
        return locate(view, names)

    monkeypatch.setattr(LocalChunkView, 'locate', count)
    assert get(store, stored, source=source) == data
    # The manifest's root and segments, and the very first chunk, are extra.
    assert len(source.requests) == blocks + len(segments) + 2
    # With the following blocks, and just before and after the call.
    assert max(looked_up.values()) == 3


def test_p2_read_continues_if_progress_reports_fail(
    store, source, monkeypatch
):
    monkeypatch.setattr(download, '_REPORT_SECONDS', -1.0)
    data = data_of(8_000_000, holes=False)
    put(store, data[1_000_000:], image=OTHER)
    copy, failed_reports = source.ensure, []

    def ensure(image_id, manifest, names, reading=None):
        if not names:
            failed_reports.append(reading)
            raise errors.ImageDataUnavailable('no agent')
        return copy(image_id, manifest, names)

    source.ensure = ensure
    assert get(store, put(source.origin, data), source=source) == data
    assert failed_reports
