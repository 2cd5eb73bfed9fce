# SPDX-License-Identifier: Apache-2.0
"""Opening, scopes, GC, compaction and limits of a chunk store."""

import errno
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.core.images.unreferenced import COPY, obsolete_references
from glance_geo.store.chunks import locks, packs, sweep
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data import chunks
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    get,
    put,
    release,
)
from tests.support.image_data.packs import (
    THIRD,
    entry_at,
    flip,
    names_of,
    problems,
    upload_as,
)

store = chunks.store  # a fixture


def put_in_own_pack(store, data, *arguments):
    """Store an image in a pack of its own."""
    store.open_packs.close()
    return put(store, data, *arguments)


# -- opening -----------------------------------------------------------------


def test_two_stores_in_one_directory_are_refused(tmp_path):
    ChunkStore(tmp_path, 'geo at paris/paris')
    ChunkStore(tmp_path, 'geo at paris/paris')
    with pytest.raises(errors.StoreUnusable, match='geo at paris/paris'):
        ChunkStore(tmp_path, 'fast at paris/paris')


def test_a_network_file_system_is_refused(tmp_path, monkeypatch):
    from glance_geo.store.chunks import directory

    monkeypatch.setattr(directory, 'file_system_type', lambda path: 'nfs4')
    with pytest.raises(errors.StoreUnusable, match='nfs4'):
        ChunkStore(tmp_path)


# -- scopes ------------------------------------------------------------------
def test_p7_projects_share_only_what_is_public(store):
    data = data_of(1_000_000, holes=False)
    first = upload_as(store, data, IMAGE, 'red')
    second = upload_as(store, data, OTHER, 'blue')
    assert second.new_bytes >= first.new_bytes
    again = upload_as(store, data, THIRD, 'red')
    assert again.new_bytes < 200
    for image in (IMAGE, OTHER, THIRD):
        assert get(store, first, image=image) == data
    store.share(IMAGE, '')
    green = upload_as(store, data, THIRD, 'green', '1' * 16)
    assert green.new_bytes < 200
    store.share(IMAGE, 'red')
    store.collect()
    yellow = upload_as(store, data, THIRD, 'yellow', '2' * 16)
    assert yellow.new_bytes >= first.new_bytes
    # Projects that already share the chunks keep them.
    release(store, IMAGE)
    store.collect()
    for nonce in ('1' * 16, '2' * 16):
        (ref,) = [r for r in store.refs.all(THIRD) if r.nonce == nonce]
        names = names_of(store.view([THIRD], ref.manifest))
        assert set(store.index.locate(names, [ref.domain])) == set(names)
    with pytest.raises(errors.ImageDataUnavailable):
        get(store, first, image=IMAGE)


def test_p8_gc_during_a_scope_change_keeps_the_chunks(store, monkeypatch):
    data = data_of(700_000, holes=False)
    stored = upload_as(store, data, IMAGE, 'red')
    enter = store.index.copy_to_domain

    def collect_then(*arguments):
        enter(*arguments)
        store.collect()

    monkeypatch.setattr(store.index, 'copy_to_domain', collect_then)
    store.share(IMAGE, '')
    monkeypatch.undo()
    store.collect()
    assert get(store, stored) == data


# -- garbage collection and compaction --------------------------------------
def partly_dead(store):
    kept, deleted = [], []
    for turn in range(6):
        image = f'11111111-2222-3333-4444-{turn:012d}'
        data = data_of(400_000, turn + 10, holes=False)
        (kept if turn % 2 else deleted).append(
            (put(store, data, image), data, image)
        )
    return kept, deleted


def test_p8_compaction_frees_what_is_dead_and_keeps_the_rest(store, rng):
    session = store.session()
    live = [rng.randbytes(20_000) for _ in range(40)]
    for data in live:
        session.put(name_of(data), 0, data, len(data))
        junk = rng.randbytes(20_000)
        session.put(name_of(junk), 0, junk, len(junk))
    builder = ManifestBuilder()
    for data in live:
        for part in builder.add(Extent(len(data), name_of(data))):
            session.put_blob(part)
    for part in builder.finish():
        session.put_blob(part)
    root = session.put_blob(builder.root())
    session.commit((IMAGE, root, '0' * 16))
    before = store.used_bytes()
    assert store.collect().chunks == 40
    result = store.compact()
    assert result.packs == 1 and result.freed_bytes > 700_000
    assert store.used_bytes() < before * 0.6

    class Stored:
        manifest = root

    assert get(store, Stored) == b''.join(live)
    assert not problems(store, sample_fraction=1.0)
    assert store.compact().packs == 0


def test_p8_compaction_runs_concurrently_with_uploads_reads_and_gc(store, rng):
    shared = data_of(300_000, holes=False)

    def work(number):
        for turn in range(14):
            own = shared + data_of(60_000, number * 100 + turn, False)
            nonce = f'{number:08x}{turn:08x}'
            stored = put(store, own, IMAGE, nonce)
            for _ in range(3):
                assert get(store, stored) == own
            if turn % 3:
                store.refs.drop(IMAGE, stored.manifest, nonce)

    with ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(work, number) for number in range(3)]
        while not all(worker.done() for worker in workers):
            store.collect()
            store.compact()
    for worker in workers:
        worker.result()
    store.collect()
    assert not problems(store, sample_fraction=1.0)
    release(store, IMAGE)
    store.collect()
    assert store.index.totals()[0] == 0 and store.pack_files() == []


def test_p8_a_damaged_header_keeps_compaction_from_losing_a_chunk(store, rng):
    data = data_of(900_000, holes=False)
    stored = put(store, data)
    path, entry = entry_at(store, 3)
    flip(path, entry.offset - packs.HEADER_BYTES + 10)
    assert any('damaged entry header' in text for _, text in problems(store))
    extra = [
        put_in_own_pack(store, rng.randbytes(500), OTHER, f'{n:016d}')
        for n in range(8)
    ]
    store.collect()
    assert store.compact().packs == 9 and extra
    assert get(store, stored) == data
    assert not problems(store, sample_fraction=1.0)


def test_marking_in_several_passes_gives_the_same_result(store, monkeypatch):

    kept, deleted = partly_dead(store)
    for _, _, image in deleted:
        release(store, image)
    monkeypatch.setattr(sweep, '_NAMES_PER_PASS', 7)
    monkeypatch.setattr(sweep, '_ROWS', 3)
    assert store.collect().chunks > 20
    for stored, data, image in kept:
        assert get(store, stored, image=image) == data
    statistics = store.statistics()
    assert statistics['images'] == 3
    assert statistics['logical_bytes'] == 1_200_000
    assert statistics['chunks'] == store.index.totals()[0]


def test_a_removed_pack_does_not_stay_open(store):
    stored = put(store, data_of(300_000, holes=False))
    get(store, stored)
    release(store, IMAGE)
    store.collect()
    open_paths = [
        os.readlink(f'/proc/self/fd/{fd}')
        for fd in os.listdir('/proc/self/fd')
        if os.path.exists(f'/proc/self/fd/{fd}')
        or os.path.islink(f'/proc/self/fd/{fd}')
    ]
    assert not [
        path
        for path in open_paths
        if str(store.path) in path and 'deleted' in path
    ]


# -- limits ------------------------------------------------------------------
@pytest.mark.parametrize('writers', [1, 5])
@pytest.mark.parametrize('before', [0, 3], ids=['at first', 'meanwhile'])
def test_p8_replicas_respect_even_a_small_reserve(
    tmp_path, rng, writers, before
):
    """The reserve is small if other files fill the disk, possibly during the
    transfer.
    """
    store, size = ChunkStore(tmp_path, upload_share=0.4), 20_000
    sessions = [store.session(f'project{n}', True) for n in range(writers)]

    def write(session):
        data = rng.randbytes(size)
        session.put(name_of(data), *compression.compress(data), size)

    for session in sessions * before:
        write(session)
        session.flush()
    store.limit = 2_000_000
    with pytest.raises(errors.StoreFull, match='reserved for uploads'):
        for session in sessions * 200:
            write(session)
    for session in sessions:
        session.commit()
    assert store.capacity().free_for_replicas > -2 * size * writers
    store.close()


def test_a_store_at_its_limit_takes_no_more(tmp_path):
    store = ChunkStore(tmp_path / 'c', limit=3_000_000)
    put(store, data_of(2_000_000, 1, False))
    with pytest.raises(errors.StoreFull, match='geo_store_size_limit'):
        put(store, data_of(20_000_000, 2, False), OTHER)
    store.collect()
    assert store.used_bytes() < 3_000_000
    shutil.rmtree(tmp_path / 'c')


def test_disk_full_error_is_reported_although_cleanup_fails(
    store, monkeypatch
):
    """The file system turns read-only after the original error."""

    def refuse(path, *arguments, **options):
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), str(path))

    def fill(stream):
        monkeypatch.setattr(Path, 'unlink', refuse)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, 'fdatasync', fill)
    monkeypatch.setattr(ChunkStore, 'collect', lambda *_, **options: None)
    with pytest.raises(errors.StoreFull, match='No space'):
        put(store, data_of(300_000))
    monkeypatch.undo()
    put(store, data_of(300_000, 2), image=OTHER)
    store.refs.drop(OTHER, store.refs.all(OTHER)[0].manifest, '0' * 16)
    store.collect()
    assert not store.pack_files()
    assert not list(store.directory.sessions.iterdir())


@pytest.mark.parametrize('work', ['collect', 'compact'])
def test_requested_maintenance_waits_for_the_running_one(store, work):
    with ThreadPoolExecutor() as pool:
        with locks.exclusive(store) as acquired:
            assert acquired
            if work == 'collect':
                assert not store.collect(always=False).ran
                future = pool.submit(store.collect)
            else:
                assert not store.compact(rate=1).packs
                future = pool.submit(store.compact)
            with pytest.raises(TimeoutError):
                future.result(0.2)
        assert work == 'compact' or future.result(60).ran
        future.result(60)


def test_unnecessary_gc_is_skipped(store):
    stored = put(store, data_of(300_000, holes=False))
    assert store.collect(always=False).ran
    assert not store.collect(always=False).ran
    put(store, data_of(200_000, 2, holes=False), OTHER)
    assert not store.collect(always=False).ran
    for change in (
        lambda: store.share(OTHER, 'red'),
        lambda: release(store, OTHER),
        lambda: store.session().abort(),
    ):
        change()
        assert store.collect(always=False).ran
        assert not store.collect(always=False).ran
    assert get(store, stored) == data_of(300_000, holes=False)


def test_new_store_can_be_opened_concurrently(tmp_path):
    """Regression test from the power failure tests: SQLite does not wait while
    another process switches a database to WAL mode.
    """
    start = threading.Barrier(6)

    def open_store(path):
        start.wait()
        ChunkStore(path).close()

    with ThreadPoolExecutor(6) as pool:
        for turn in range(25):
            list(pool.map(open_store, [tmp_path / str(turn)] * 6))


pairs = st.sets(
    st.tuples(st.sampled_from('xyz'), st.sampled_from(['1', '2', COPY]))
)


@given(pairs, pairs, pairs, st.booleans())
def test_p8_listed_and_unreleased_references_are_kept(
    kept, listed, asked, deleted
):
    obsolete = set(obsolete_references(kept, listed, asked, deleted))
    assert obsolete <= kept and not obsolete & listed
    for content, nonce in kept - obsolete:
        assert (
            (content, nonce) in listed
            or not deleted
            or (nonce == COPY and content in {c for c, _ in listed})
        )
    if not deleted:
        assert {content for content, _ in obsolete} <= {
            content for content, _ in asked
        }
