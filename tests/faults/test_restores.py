# SPDX-License-Identifier: Apache-2.0
"""Rollback of metadata by an operator or a snapshot (P1, P4).

A restored site reuses no sequence number, loses no write acknowledged after
the restore, and catches up before it accepts writes.
"""

import copy
import os
import shutil
import sqlite3

import pytest
import webob.exc
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import fence
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.sync import gc
from glance_geo.replication.sync.peer_sync import PeerSync
from glance_geo.replication.sync.pull import pull
from tests.support import metadata_backends
from tests.support.backend_images import image
from tests.support.callers import ADMIN
from tests.support.convergence import Wire
from tests.support.peers import peer_table, sync_context
from tests.support.stored_records import digest_of

SITES = ('paris', 'rennes', 'nantes')


def opened(directory, site='paris'):
    return RecordStore(open_backend(f'sqlite:///{directory}/m.db'), site)


def write(store, id='i', **fields):
    return store.update('image', id, lambda present: fields or {'name': 'x'})


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def put_back_in_place(directory, files):
    """Restore older contents into the same inodes, like ``cp`` or a volume
    snapshot.
    """
    for path in directory.iterdir():
        if path.name not in files:
            path.unlink()
    for name, data in files.items():
        (directory / name).write_bytes(data)


def put_back_database(directory, files):
    put_back_in_place(
        directory,
        {
            'm.db-number': (directory / 'm.db-number').read_bytes(),
            **{
                name: data
                for name, data in files.items()
                if name.startswith('m.db') and name != 'm.db-number'
            },
        },
    )


def put_back_beside(directory, files):
    """Replace the database with a new inode, like ``mv``."""
    (directory / 'new').write_bytes(files['m.db'])
    for end in ('-wal', '-shm'):
        (directory / f'm.db{end}').unlink(missing_ok=True)
    os.replace(directory / 'new', directory / 'm.db')


# -- numbers ------------------------------------------------------------------
@pytest.mark.parametrize('writes', (1, 5, 31, 32, 40))
@pytest.mark.parametrize(
    'way', (put_back_in_place, put_back_database, put_back_beside)
)
def test_p4_no_sequence_number_is_reused_after_a_restore(
    tmp_path, way, writes
):
    directory = tmp_path / 'data'
    store = opened(directory)
    write(store)
    store.backend.close()
    saved = contents(directory)
    store = opened(directory)
    first = store.replication.incarnation
    for number in range(writes):
        write(store, f'i{number}')
    store.backend.close()
    way(directory, saved)
    again = opened(directory)
    assert again.replication.incarnation != first
    assert write(again, 'new').context == {
        again.replication.incarnation: writes + 2
    }
    # No peer is known, so the site has nothing to wait for.
    assert not again.replication.stale_reason
    second = again.replication.incarnation
    again.backend.close()
    assert (
        opened(directory).replication.incarnation == second
    )  # a plain restart


@pytest.mark.parametrize('writes', (0, 1, 3))
@pytest.mark.parametrize(
    'way', (put_back_in_place, put_back_database, put_back_beside)
)
def test_p4_repeated_restores_of_one_backup_are_detected(
    tmp_path, way, writes
):
    """Each restore is detected, regardless of the number of writes in
    between.
    """
    directory = tmp_path / 'data'
    store = opened(directory)
    write(store)
    store.backend.close()
    saved = contents(directory)
    names, used_dots = set(), set()
    for _ in range(4):
        store = opened(directory)
        assert store.replication.incarnation not in names
        names.add(store.replication.incarnation)
        for number in range(writes or 2 * (not used_dots)):
            (dot,) = write(store, f'i{number}').context.items()
            assert dot not in used_dots
            used_dots.add(dot)
        store.backend.close()
        way(directory, saved)


@pytest.mark.parametrize('while_open', (True, False))
def test_p4_redis_restored_twice_reuses_no_dot(tmp_path, while_open):
    url = metadata_backends.url('redis', tmp_path)
    store = RecordStore(open_backend(url), 'paris')
    write(store)
    server, used_dots = store.backend._runner.client.server(), set()
    saved = {
        name: server.dump(name)
        for name in server.keys(f'{store.backend._base}*')
    }
    for turn, writes in enumerate((5, 0, 2)):
        for number in range(writes):
            write(store, f'n{number}')
            (dot,) = store.get('image', f'n{number}').fields['name']
            assert dot not in used_dots, turn
            used_dots.add(dot)
        server.delete(*server.keys(f'{store.backend._base}*'))
        for name, value in saved.items():
            server.restore(name, 0, value)
        if not while_open:
            store.backend.close()
            store = RecordStore(open_backend(url), 'paris')
    store.backend.close()


def test_p4_disk_rollback_across_a_reboot_renews_the_incarnation(
    tmp_path, monkeypatch
):
    """The whole disk is consistent, so no file reveals the rollback."""
    directory = tmp_path / 'data'
    store = opened(directory)
    write(store)
    first = store.replication.incarnation
    store.backend.close()
    saved = contents(directory)
    store = opened(directory)
    for number in range(5):
        write(store, f'i{number}')
    store.backend.close()
    put_back_in_place(directory, saved)
    for path in os.scandir(fence.DEFAULT_DIRECTORY):
        os.unlink(path)
    monkeypatch.setattr(fence, 'boot_id', lambda: 'next-boot')
    again = opened(directory)
    assert again.replication.incarnation != first
    assert again.replication.vector() == {
        first: 1,
        again.replication.incarnation: 1,
    }
    second = again.replication.incarnation
    again.backend.close()
    assert opened(directory).replication.incarnation == second


def test_p4_rebooted_host_accepts_writes_immediately(tmp_path, monkeypatch):
    """Without evidence of missing writes, the site does not wait (P3)."""
    store = opened(tmp_path)
    store.replication.advance({'rennes.1': 4})
    write(store)
    store.backend.close()
    monkeypatch.setattr(fence, 'boot_id', lambda: 'next-boot')
    again = opened(tmp_path)
    assert again.replication.incarnation != store.replication.incarnation
    assert not again.replication.stale_reason
    write(again)


def test_p4_processes_agree_on_a_detected_rollback(tmp_path):
    store = opened(tmp_path)
    store.replication.advance({'rennes.1': 4})
    write(store)
    other = opened(tmp_path)
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 0')
    third = opened(tmp_path)
    assert third.replication.stale_reason
    for handle in (store, other, third):
        with pytest.raises(errors.SiteStale, match='site resume'):
            write(handle)
    assert (
        len(
            {
                handle.replication.incarnation
                for handle in (store, other, third)
            }
        )
        == 1
    )
    other.rollbacks.mark_caught_up()
    for handle in (store, other, third):
        write(handle)


def test_p4_rollback_under_a_running_process_is_detected(tmp_path):
    """The first write detects the rollback."""
    store = opened(tmp_path)
    for number in range(9):
        write(store, f'i{number}')
    first = store.replication.incarnation
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 4')
    write(store, 'new')
    assert store.replication.incarnation != first
    (dot,) = store.get('image', 'new').fields['name']
    assert dot[0] == store.replication.incarnation


@pytest.mark.parametrize('while_open', (True, False))
def test_p4_redis_rollback_is_detected(tmp_path, while_open):
    """A machine snapshot keeps the server's run ID."""
    url = metadata_backends.url('redis', tmp_path)
    store = RecordStore(open_backend(url), 'paris')
    store.replication.advance({'rennes.1': 4})
    for number in range(9):
        write(store, f'i{number}')
    first = store.replication.incarnation
    store.backend._runner.client.server().hset(
        f'{store.backend._base}:n', 'put', 4
    )
    if not while_open:
        store.backend.close()
        store = RecordStore(open_backend(url), 'paris')
        with pytest.raises(errors.SiteStale):
            write(store, 'new')
        store.rollbacks.force_writes()
    write(store, 'new')
    (dot,) = store.get('image', 'new').fields['name']
    assert dot[0] == store.replication.incarnation != first
    assert store.replication.stale_reason
    store.backend.close()


def test_p4_without_a_fence_dir_each_start_renews_the_incarnation(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(fence, 'DEFAULT_DIRECTORY', str(tmp_path / 'missing'))
    monkeypatch.setattr(fence, '_SHARED_MEMORY', str(tmp_path / 'none'))
    store = opened(tmp_path)
    write(store)
    assert 'fence_dir' in caplog.text
    assert (
        opened(tmp_path).replication.incarnation
        != store.replication.incarnation
    )


def test_p4_concurrent_writers_are_no_restore(tmp_path):
    """The fence does not mistake a slow writer for a rollback."""
    import threading

    stores = [opened(tmp_path) for _ in range(3)]
    names = {store.replication.incarnation for store in stores}

    def run(store, place):
        for number in range(60):
            write(store, f'{place}-{number}')

    threads = [
        threading.Thread(target=run, args=(store, place))
        for place, store in enumerate(stores)
        for _ in range(2)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert names == {opened(tmp_path).replication.incarnation}
    assert fence.Fence('x', f'{tmp_path}/m.db-number').number() == 360


def test_an_unpadded_or_damaged_fence_file_is_read(tmp_path):
    (tmp_path / 'n').write_text('1234.abcdef 97')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 97
    (tmp_path / 'n').write_bytes(b'\xff\0garbage')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 0


# -- what peers have seen -----------------------------------------------------
def sites(*names):
    stores = {name: RecordStore(MemoryBackend(), name) for name in names}
    for store in stores.values():
        announce(store)
    return stores


def announce(store):
    """Write the site's record, as its agent does."""
    store.update('site', store.site, lambda present: {'site': {}})


def sync_all(stores, *names, rounds=2):
    for _ in range(rounds):
        for to in names or stores:
            for source in names or stores:
                if to != source:
                    pull(stores[to], Wire(stores[to], stores[source]))


def gossip(stores):
    for one in stores:
        for other in stores:
            if one != other:
                gc.exchange_round(
                    stores[one], Wire(stores[one], stores[other])
                )


def roll_back(store, saved):
    """Roll back all state, including the fence, so that it is locally
    undetectable.
    """
    vars(store.backend).update(copy.deepcopy(saved))


def snapshot(store):
    return copy.deepcopy(
        {
            name: value
            for name, value in vars(store.backend).items()
            if name != '_lock'
        }
    )


def stored_fields(store):
    """Return (creation nonce, field) of all images, since IDs may be
    reassigned.
    """
    return {
        (record.creation.nonce, field)
        for record in store.list('image')
        for field in record.fields
    }


@pytest.mark.parametrize('gossiped', (True, False))
def test_p1_writes_with_reused_sequence_numbers_are_reissued(rng, gossiped):
    """Random writes reach peers, the site rolls back, and new writes reuse the
    sequence numbers. Both sets of writes survive.
    """
    for _ in range(20):
        stores = sites(*SITES)
        paris = stores['paris']
        for number in range(rng.randint(0, 5)):
            write(paris, f'old{number}', name='old')
        sync_all(stores)
        if gossiped:
            gossip(stores)
        for number in range(rng.randint(0, 3)):
            write(paris, f'mine{number}', name='mine')  # not gossiped yet
        saved = snapshot(paris)
        lost, used = rng.randint(2, 8), rng.randint(1, 8)
        for number in range(lost):
            write(
                paris,
                f'n{rng.randint(0, 3)}',
                **{f'prop:a{number}': {'value': 'before', 'removed': False}},
            )
        before = stored_fields(paris)
        sync_all(stores, 'paris', 'rennes')
        roll_back(paris, saved)
        for number in range(min(used, lost - 1)):
            write(
                paris,
                f'n{rng.randint(0, 3)}',
                **{f'prop:b{number}': {'value': 'after', 'removed': False}},
            )
        after = stored_fields(paris)
        sync_all(stores, rounds=3)
        for site in SITES:
            got = stored_fields(stores[site])
            assert before | after <= got, (site, (before | after) - got)
        states = [
            {r.key: r for r in stores[site].everything()} for site in SITES
        ]
        assert states[0] == states[1] == states[2]
        assert not paris.replication.stale_reason


def test_p4_incoming_gossip_reveals_a_rollback():
    """Incoming gossip and vectors also reveal which local writes peers have
    seen.
    """
    stores = sites('paris', 'rennes')
    sync_all(stores)
    gossip(stores)
    saved = snapshot(stores['paris'])
    write(stores['paris'])
    sync_all(stores)
    gossip(stores)
    roll_back(stores['paris'], saved)
    first = stores['paris'].replication.incarnation
    gc.exchange_round(
        stores['rennes'], Wire(stores['rennes'], stores['paris'])
    )
    assert (
        stores['paris'].replication.stale_reason
        and stores['paris'].replication.incarnation != first
    )
    with pytest.raises(errors.SiteStale):
        write(stores['paris'])
    pull(stores['paris'], Wire(stores['paris'], stores['rennes']))
    assert not stores['paris'].replication.stale_reason
    assert resolved_values(stores['paris'].get('image', 'i'))['name'] == 'x'


# -- catching up --------------------------------------------------------------
def collect_tombstones(stores):
    gossip(stores)
    for store in stores.values():
        gc.collect_tombstones(store, list(stores), 0, gc.TombstoneStats())


def peer_sync(stores, at, to):
    peer = Wire(stores[at], stores[to])
    peer.vector, peer.notify = None, lambda news: None
    peers = peer_table(at, stores[at], [peer])
    return PeerSync(
        sync_context(Runtime.system(), stores[at], peers), peers[to]
    )


def test_p4_restored_site_returns_503_until_caught_up(tmp_path):
    """An image whose tombstone was collected meanwhile does not reappear."""
    url = f'sqlite:///{tmp_path}/m.db'
    here = api.load(url, site='paris')
    stores = {'paris': here.records, **sites('rennes')}
    gone, stays = image(1)['id'], image(2)['id']
    for number in (1, 2):
        here.image_create(ADMIN, image(number))
    sync_all(stores)
    gossip(stores)
    here.close()
    shutil.copy(tmp_path / 'm.db', tmp_path / 'backup')
    here = api.load(url, site='paris')
    stores['paris'] = here.records
    write(stores['paris'], 'later')
    uploads.delete(stores['rennes'], gone)
    sync_all(stores)
    collect_tombstones(stores)
    assert stores['rennes'].get('image', gone) is None
    here.close()
    (tmp_path / 'm.db').write_bytes((tmp_path / 'backup').read_bytes())
    here = api.load(url, site='paris')
    stores['paris'] = here.records
    with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
        here.image_update(ADMIN, gone, {'name': 'patched'})
    assert caught.value.headers['Retry-After']
    assert 'glance-geo site resume' in str(caught.value.__cause__)
    assert here.image_get(ADMIN, stays)  # reads go on
    # An invalid request gets its own error instead of a 503.
    with pytest.raises(Exception, match='No image found'):
        here.image_update(ADMIN, image(9)['id'], {'name': 'patched'})
    peer_sync(stores, 'paris', 'rennes').run_once()
    assert stores['paris'].get('image', gone) is None
    here.image_update(ADMIN, stays, {'name': 'patched'})
    assert stores['paris'].get('image', 'later')
    sync_all(stores)
    assert stores['rennes'].get('image', gone) is None


def test_p4_write_after_a_rollback_resurrects_no_image(tmp_path):
    """After a forced or undetected restore, deletion markers prevent
    resurrection.
    """
    stores = sites('paris', 'rennes')
    write(stores['paris'], 'i', name='x', owner='p')
    sync_all(stores)
    gossip(stores)
    saved = snapshot(stores['paris'])
    write(stores['paris'], 'later')
    sync_all(stores)
    uploads.delete(stores['rennes'], 'i')
    sync_all(stores)
    collect_tombstones(stores)
    roll_back(stores['paris'], saved)
    stores['paris'].rollbacks.renew_incarnation()
    write(stores['paris'], 'i', name='patched')
    sync_all(stores)
    assert stores['rennes'].get('image', 'i') is None
    peer_sync(stores, 'paris', 'rennes').maintenance.audit()
    assert stores['paris'].get('image', 'i') is None
    assert [saved.key for saved in stores['paris'].quarantine.pending()] == [
        'image/i'
    ]
    assert digest_of(stores['paris']) == digest_of(stores['rennes'])


def test_p3_operator_can_force_writes_at_an_isolated_site(tmp_path):
    store = opened(tmp_path)
    store.replication.advance({'rennes.1': 4})
    write(store)
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 0')
    again = opened(tmp_path)
    with pytest.raises(errors.SiteStale):
        write(again)
    store.rollbacks.force_writes()  # another process: the command
    write(again)
    assert again.replication.stale_reason
    # The site stays stale until it reaches a peer.
    again.rollbacks.mark_caught_up()
    assert not store.replication.stale_reason
    write(store)


def test_p4_tombstone_gc_waits_for_a_rolled_back_site():
    stores = sites(*SITES)
    write(stores['paris'], 'i')
    sync_all(stores)
    gossip(stores)
    saved = snapshot(stores['nantes'])
    write(stores['nantes'], 'mine')
    uploads.delete(stores['paris'], 'i')
    sync_all(stores)
    gossip(stores)
    roll_back(stores['nantes'], saved)
    # Nantes learns of its rollback from rennes, and paris indirectly.
    gc.exchange_round(
        stores['nantes'], Wire(stores['nantes'], stores['rennes'])
    )
    gc.exchange_round(
        stores['nantes'], Wire(stores['nantes'], stores['rennes'])
    )
    gc.exchange_round(stores['paris'], Wire(stores['paris'], stores['rennes']))
    stats = gc.TombstoneStats()
    gc.collect_tombstones(stores['paris'], SITES, 0, stats)
    assert stats.blocked_by == {'nantes': 1}
    sync_all(stores)
    gossip(stores)
    gc.collect_tombstones(stores['paris'], SITES, 0, stats)
    assert (stats.waiting, stats.collected) == (0, 1)
