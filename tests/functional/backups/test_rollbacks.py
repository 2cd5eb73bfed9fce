# SPDX-License-Identifier: Apache-2.0
"""Rollback of metadata by an operator or a snapshot (P1, P4).

A restored site reuses no sequence number, loses no write acknowledged after
the restore, and catches up before it accepts writes.
"""

import contextlib
import copy
import itertools
import os
import sqlite3
from concurrent.futures import ThreadPoolExecutor

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.records import fence
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync import gc
from glance_geo.replication.sync.pull import pull
from tests.support.cloud.images import RequestFailed
from tests.support.records.backend_images import image
from tests.support.records.callers import ADMIN
from tests.support.records.convergence import Wire
from tests.support.records.sealing import snapshot
from tests.support.records.stored_records import memory_store
from tests.support.servers import metadata_backends

pytestmark = pytest.mark.faults

SITES = ('paris', 'rennes', 'nantes')


def opened(directory, site='paris'):
    return RecordStore(open_backend(f'sqlite:///{directory}/m.db'), site)


def write(store, id='i', **fields):
    return store.update('image', id, lambda present: fields or {'name': 'x'})


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def restore_in_place(directory, files):
    """Restore older contents into the same inodes, like ``cp`` or a volume
    snapshot.
    """
    for path in directory.iterdir():
        if path.name not in files:
            path.unlink()
    for name, data in files.items():
        (directory / name).write_bytes(data)


def restore_database(directory, files):
    restore_in_place(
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


def restore_by_rename(directory, files):
    """Replace the database with a new inode, like ``mv``."""
    (directory / 'new').write_bytes(files['m.db'])
    for end in ('-wal', '-shm'):
        (directory / f'm.db{end}').unlink(missing_ok=True)
    os.replace(directory / 'new', directory / 'm.db')


# -- numbers ------------------------------------------------------------------


@pytest.mark.parametrize('writes', [(1, 0, 0), (31, 1, 3), (32, 40, 5)])
@pytest.mark.parametrize(
    'way', (restore_in_place, restore_database, restore_by_rename)
)
def test_p4_no_sequence_number_is_reused_after_restores(tmp_path, way, writes):
    """Each restore of one backup is detected, whatever was written between."""
    store = opened(tmp_path)
    numbers = [*write(store).context.values()]
    store.backend.close()
    saved, names = contents(tmp_path), set()
    for count in (*writes, 1):
        store = opened(tmp_path)
        name = store.replication.incarnation
        assert name not in names
        # No peer is known, so the site has nothing to wait for.
        assert not store.replication.stale_reason
        names.add(name)
        numbers += [write(store, f'i{n}').context[name] for n in range(count)]
        store.backend.close()
        with contextlib.closing(
            open_backend(f'sqlite:///{tmp_path}/m.db')
        ) as b:
            assert RecordStore(b, 'paris').replication.incarnation == name
        way(tmp_path, saved)
    assert numbers == sorted(set(numbers))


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


def test_p4_a_reboot_renews_the_incarnation_and_delays_no_write(
    tmp_path, monkeypatch
):
    """No file would reveal a rollback of the whole disk (P4). Without evidence
    of missing writes, the site does not wait (P3).
    """
    store = opened(tmp_path)
    store.replication.advance({'rennes.1': 4})
    write(store)
    first = store.replication.incarnation
    store.backend.close()
    monkeypatch.setattr(fence, 'boot_id', lambda: 'next-boot')
    again = opened(tmp_path)
    second = again.replication.incarnation
    assert again.replication.vector() == {'rennes.1': 4, first: 1, second: 1}
    assert second != first and not again.replication.stale_reason
    write(again)
    again.backend.close()
    assert opened(tmp_path).replication.incarnation == second


def test_p4_processes_agree_on_a_rollback_and_on_its_end(tmp_path):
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
    # "site resume" allows writes, but only a peer ends the stale state.
    store.rollbacks.force_writes()
    write(third)
    assert third.replication.stale_reason
    other.rollbacks.mark_caught_up()
    assert not store.replication.stale_reason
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
    stores = [opened(tmp_path) for _ in range(3)]
    names = {store.replication.incarnation for store in stores}

    def run(store, place):
        for number in range(60):
            write(store, f'{place}-{number}')

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(run, stores * 2, 'abcdef'))
    assert names == {opened(tmp_path).replication.incarnation}
    assert fence.Fence('x', f'{tmp_path}/m.db-number').number() == 360


def test_an_unpadded_or_damaged_fence_file_is_read(tmp_path):
    (tmp_path / 'n').write_text('1234.abcdef 97')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 97
    (tmp_path / 'n').write_bytes(b'\xff\0garbage')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 0


# -- what peers have seen -----------------------------------------------------
def sites(*names):
    stores = {name: memory_store(name) for name in names}
    for store in stores.values():
        announce(store)
    return stores


def announce(store):
    """Write the site's record, as its agent does."""
    store.update('site', store.site, lambda present: {'site': {}})


def sync_all(stores, *names, rounds=2):
    for _ in range(rounds):
        for to, source in itertools.permutations(names or stores, 2):
            pull(stores[to], Wire(stores[to], stores[source]))


def exchange_round(stores, one, other):
    gc.exchange_round(stores[one], Wire(stores[one], stores[other]))


def gossip(stores):
    for one, other in itertools.permutations(stores, 2):
        exchange_round(stores, one, other)


def roll_back(store, saved):
    """Roll back all state, including the fence, so that it is locally
    undetectable.
    """
    vars(store.backend).update(copy.deepcopy(saved))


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
    exchange_round(stores, 'rennes', 'paris')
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


@pytest.mark.parametrize('is_forced', [False, True])
def test_p4_a_restored_site_resurrects_no_image(make_cloud, is_forced):
    """Its tombstone was collected meanwhile. Writes wait for the catch-up,
    unless an operator forces them.
    """
    paris, rennes = cloud = make_cloud('paris', 'rennes', geo_trash_days=0)
    gone, stays = paris.images.create(), paris.images.create()
    cloud.sync()
    paris.stop()
    saved = (paris.data / 'metadata.db').read_bytes()
    paris.start()
    later = paris.images.create()
    rennes.images.delete(gone)
    cloud.wait_for(lambda: not rennes.records.get('image', gone), 300)
    paris.stop()
    (paris.data / 'metadata.db').write_bytes(saved)
    with pytest.raises(RequestFailed, match='HTTP 503') as caught:
        paris.images.update(gone, name='patched')
    response = caught.value.__cause__
    assert response.headers['Retry-After']
    assert 'glance-geo site resume' in str(response.__cause__)
    # An invalid request gets its own error instead of a 503.
    with pytest.raises(Exception, match='No image found'):
        paris.api.db.image_update(ADMIN, image(9)['id'], {'name': 'patched'})
    if is_forced:
        paris.run('site', 'resume')
        paris.images.update(gone, name='patched')
    cloud.start()
    cloud.wait_for(lambda: not paris.records.replication.stale_reason)
    paris.images.update(stays, name='patched')
    assert all(node.images.list().keys() == {stays, later} for node in cloud)
    if is_forced:
        assert f'image/{gone}' in [e.key for e in paris.status().quarantined]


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
    exchange_round(stores, 'nantes', 'rennes')
    exchange_round(stores, 'nantes', 'rennes')
    exchange_round(stores, 'paris', 'rennes')
    stats = gc.TombstoneStats()
    gc.collect_tombstones(stores['paris'], SITES, stats)
    assert stats.blocked_by == {'nantes': 1}
    sync_all(stores)
    gossip(stores)
    gc.collect_tombstones(stores['paris'], SITES, stats)
    assert (stats.waiting, stats.collected) == (0, 1)
