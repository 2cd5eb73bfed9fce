# SPDX-License-Identifier: Apache-2.0
"""P1, P4: data that is put back to an older state, in every way that an
operator or a machine may do it, gives no number twice, loses nothing that
was acknowledged since, and syncs in before it writes."""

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
from glance_geo.replication.sync import stability_rounds, tombstone_gc
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from glance_geo.replication.sync.peer_sync import PeerSync
from glance_geo.replication.sync.pull import pull
from tests.support import metadata_backends
from tests.support.backend_images import image
from tests.support.callers import ADMIN
from tests.support.convergence import Wire

SITES = ('paris', 'rennes', 'nantes')


def opened(folder, site='paris'):
    return RecordStore(open_backend(f'sqlite:///{folder}/m.db'), site)


def write(store, id='i', **fields):
    return store.update('image', id, lambda present: fields or {'name': 'x'})


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def put_back_in_place(folder, found):
    """As ``cp`` does, and a snapshot of the volume: the same files, the same
    inodes, older bytes."""
    for path in folder.iterdir():
        if path.name not in found:
            path.unlink()
    for name, data in found.items():
        (folder / name).write_bytes(data)


def put_back_database(folder, found):
    put_back_in_place(
        folder,
        {
            'm.db-number': (folder / 'm.db-number').read_bytes(),
            **{
                name: data
                for name, data in found.items()
                if name.startswith('m.db') and name != 'm.db-number'
            },
        },
    )


def put_back_beside(folder, found):
    """As ``mv`` does: another inode."""
    (folder / 'new').write_bytes(found['m.db'])
    for end in ('-wal', '-shm'):
        (folder / f'm.db{end}').unlink(missing_ok=True)
    os.replace(folder / 'new', folder / 'm.db')


# -- numbers ------------------------------------------------------------------
@pytest.mark.parametrize('writes', (1, 5, 31, 32, 40))
@pytest.mark.parametrize(
    'way', (put_back_in_place, put_back_database, put_back_beside)
)
def test_p4_no_number_is_given_twice_after_a_restore(tmp_path, way, writes):
    folder = tmp_path / 'data'
    store = opened(folder)
    write(store)
    store.backend.close()
    kept = contents(folder)
    store = opened(folder)
    first = store.incarnation
    for number in range(writes):
        write(store, f'i{number}')
    store.backend.close()
    way(folder, kept)
    again = opened(folder)
    assert again.incarnation != first
    assert write(again, 'new').context == {again.incarnation: writes + 2}
    # Nobody else is known who may have more: nothing to wait for.
    assert not again.stale_reason
    second = again.incarnation
    again.backend.close()
    assert opened(folder).incarnation == second  # a plain restart


@pytest.mark.parametrize('writes', (0, 1, 3))
@pytest.mark.parametrize(
    'way', (put_back_in_place, put_back_database, put_back_beside)
)
def test_p4_one_backup_is_put_back_again_and_again(tmp_path, way, writes):
    """Each time it is found, however much was written since the last time."""
    folder = tmp_path / 'data'
    store = opened(folder)
    write(store)
    store.backend.close()
    kept = contents(folder)
    names, given = set(), set()
    for _ in range(4):
        store = opened(folder)
        assert store.incarnation not in names
        names.add(store.incarnation)
        for number in range(writes or 2 * (not given)):
            (dot,) = write(store, f'i{number}').context.items()
            assert dot not in given
            given.add(dot)
        store.backend.close()
        way(folder, kept)


@pytest.mark.parametrize('while_open', (True, False))
def test_p4_a_redis_that_was_put_back_twice(tmp_path, while_open):
    url = metadata_backends.url('redis', tmp_path)
    store = RecordStore(open_backend(url), 'paris')
    write(store)
    server, given = store.backend._runner.client.server(), set()
    kept = {
        name: server.dump(name)
        for name in server.keys(f'{store.backend._base}*')
    }
    for turn, writes in enumerate((5, 0, 2)):
        for number in range(writes):
            write(store, f'n{number}')
            (dot,) = store.get('image', f'n{number}').fields['name']
            assert dot not in given, turn
            given.add(dot)
        server.delete(*server.keys(f'{store.backend._base}*'))
        for name, value in kept.items():
            server.restore(name, 0, value)
        if not while_open:
            store.backend.close()
            store = RecordStore(open_backend(url), 'paris')
    store.backend.close()


def test_p4_a_disk_that_was_put_back_while_the_host_was_down(
    tmp_path, monkeypatch
):
    """All that was on the disk is of one time: nothing there tells."""
    folder = tmp_path / 'data'
    store = opened(folder)
    write(store)
    first = store.incarnation
    store.backend.close()
    kept = contents(folder)
    store = opened(folder)
    for number in range(5):
        write(store, f'i{number}')
    store.backend.close()
    put_back_in_place(folder, kept)
    for path in os.scandir(fence.DEFAULT_DIRECTORY):
        os.unlink(path)
    monkeypatch.setattr(fence, 'boot_id', lambda: 'next-boot')
    again = opened(folder)
    assert again.incarnation != first
    assert again.vector() == {first: 1, again.incarnation: 1}
    second = again.incarnation
    again.backend.close()
    assert opened(folder).incarnation == second


def test_p4_a_host_that_came_up_again_writes_at_once(tmp_path, monkeypatch):
    """P3: without evidence that something is missing nobody waits."""
    store = opened(tmp_path)
    store.advance({'rennes.1': 4})
    write(store)
    store.backend.close()
    monkeypatch.setattr(fence, 'boot_id', lambda: 'next-boot')
    again = opened(tmp_path)
    assert again.incarnation != store.incarnation
    assert not again.stale_reason
    write(again)


def test_p4_two_processes_agree_on_what_was_found(tmp_path):
    store = opened(tmp_path)
    store.advance({'rennes.1': 4})
    write(store)
    other = opened(tmp_path)
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 0')
    third = opened(tmp_path)
    assert third.stale_reason
    for each in (store, other, third):
        with pytest.raises(errors.SiteStale, match='site resume'):
            write(each)
    assert len({each.incarnation for each in (store, other, third)}) == 1
    other.mark_caught_up()
    for each in (store, other, third):
        write(each)


def test_p4_data_put_back_under_a_running_process(tmp_path):
    """What it numbers then is noticed with the very first write."""
    store = opened(tmp_path)
    for number in range(9):
        write(store, f'i{number}')
    first = store.incarnation
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 4')
    write(store, 'new')
    assert store.incarnation != first
    (dot,) = store.get('image', 'new').fields['name']
    assert dot[0] == store.incarnation


@pytest.mark.parametrize('while_open', (True, False))
def test_p4_a_redis_that_was_put_back(tmp_path, while_open):
    """By a snapshot of its machine: the server's run id is the same."""
    url = metadata_backends.url('redis', tmp_path)
    store = RecordStore(open_backend(url), 'paris')
    store.advance({'rennes.1': 4})
    for number in range(9):
        write(store, f'i{number}')
    first = store.incarnation
    store.backend._runner.client.server().hset(
        f'{store.backend._base}:n', 'put', 4
    )
    if not while_open:
        store.backend.close()
        store = RecordStore(open_backend(url), 'paris')
        with pytest.raises(errors.SiteStale):
            write(store, 'new')
        store.force_writes()
    write(store, 'new')
    (dot,) = store.get('image', 'new').fields['name']
    assert dot[0] == store.incarnation != first
    assert store.stale_reason
    store.backend.close()


def test_p4_without_a_place_for_the_fence_each_start_takes_a_new_name(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(fence, 'DEFAULT_DIRECTORY', str(tmp_path / 'missing'))
    monkeypatch.setattr(fence, '_SHARED_MEMORY', str(tmp_path / 'none'))
    store = opened(tmp_path)
    write(store)
    assert 'fence_dir' in caplog.text
    assert opened(tmp_path).incarnation != store.incarnation


def test_p4_concurrent_writers_are_no_restore(tmp_path):
    """The fence takes no writer that is slow for one that went back."""
    import threading

    stores = [opened(tmp_path) for _ in range(3)]
    names = {store.incarnation for store in stores}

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
    assert names == {opened(tmp_path).incarnation}
    assert fence.Fence('x', f'{tmp_path}/m.db-number').number() == 360


def test_an_unpadded_or_damaged_fence_file_is_read(tmp_path):
    (tmp_path / 'n').write_text('1234.abcdef 97')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 97
    (tmp_path / 'n').write_bytes(b'\xff\0garbage')
    assert fence.Fence('x', f'{tmp_path}/n').number() == 0


# -- what peers have seen -----------------------------------------------------
def sites(*names):
    made = {name: RecordStore(MemoryBackend(), name) for name in names}
    for store in made.values():
        announce(store)
    return made


def announce(store):
    """Write the site's record, as its agent does."""
    store.update('site', store.site, lambda present: {'site': {}})


def meet(made, *names, rounds=2):
    for _ in range(rounds):
        for to in names or made:
            for source in names or made:
                if to != source:
                    pull(made[to], Wire(made[to], made[source]))


def gossip(made):
    for one in made:
        for other in made:
            if one != other:
                stability_rounds.exchange(
                    made[one], Wire(made[one], made[other])
                )


def roll_back(store, kept):
    """Put everything back, memory and fence too: nothing here can tell."""
    vars(store.backend).update(copy.deepcopy(kept))


def snapshot(store):
    return copy.deepcopy(
        {
            name: value
            for name, value in vars(store.backend).items()
            if name != '_lock'
        }
    )


def told(store):
    """Return what a client was told is stored; an id may have moved."""
    return {
        (record.creation.nonce, field)
        for record in store.list('image')
        for field in record.fields
    }


@pytest.mark.parametrize('gossiped', (True, False))
def test_p1_what_got_used_numbers_is_written_anew(rng, gossiped):
    """Generated: writes that peers saw, a rollback, other writes under the
    same numbers, to the same and to other records. Both stay."""
    for _ in range(20):
        made = sites(*SITES)
        paris = made['paris']
        for number in range(rng.randint(0, 5)):
            write(paris, f'old{number}', name='old')
        meet(made)
        if gossiped:
            gossip(made)
        for number in range(rng.randint(0, 3)):
            write(paris, f'mine{number}', name='mine')  # not gossiped yet
        kept = snapshot(paris)
        lost, used = rng.randint(2, 8), rng.randint(1, 8)
        for number in range(lost):
            write(
                paris,
                f'n{rng.randint(0, 3)}',
                **{f'prop:a{number}': {'value': 'before', 'removed': False}},
            )
        before = told(paris)
        meet(made, 'paris', 'rennes')
        roll_back(paris, kept)
        for number in range(min(used, lost - 1)):
            write(
                paris,
                f'n{rng.randint(0, 3)}',
                **{f'prop:b{number}': {'value': 'after', 'removed': False}},
            )
        after = told(paris)
        meet(made, rounds=3)
        for site in SITES:
            got = told(made[site])
            assert before | after <= got, (site, (before | after) - got)
        states = [
            {r.key: r for r in made[site].everything()} for site in SITES
        ]
        assert states[0] == states[1] == states[2]
        assert not paris.stale_reason


def test_p4_a_peer_that_only_asks_is_evidence_enough():
    """Gossip and vectors, whoever sends them, tell what was seen of us."""
    made = sites('paris', 'rennes')
    meet(made)
    gossip(made)
    kept = snapshot(made['paris'])
    write(made['paris'])
    meet(made)
    gossip(made)
    roll_back(made['paris'], kept)
    first = made['paris'].incarnation
    stability_rounds.exchange(
        made['rennes'], Wire(made['rennes'], made['paris'])
    )
    assert made['paris'].stale_reason and made['paris'].incarnation != first
    with pytest.raises(errors.SiteStale):
        write(made['paris'])
    pull(made['paris'], Wire(made['paris'], made['rennes']))
    assert not made['paris'].stale_reason
    assert resolved_values(made['paris'].get('image', 'i'))['name'] == 'x'


# -- syncing in ---------------------------------------------------------------
def forget(made):
    gossip(made)
    for store in made.values():
        tombstone_gc.collect(
            store, list(made), 0, tombstone_gc.TombstoneStats()
        )


def peer_sync(made, at, to):
    peer = Wire(made[at], made[to])
    peer.vector, peer.notify = None, lambda news: None
    return PeerSync(
        made[at],
        peer,
        1.0,
        PeerMaintenance(made[at], peer, 60, 3600),
        lambda sync: None,
    )


def test_p4_an_older_copy_answers_503_until_it_has_synced_in(tmp_path):
    """And what was deleted, and forgotten, meanwhile does not come back."""
    url = f'sqlite:///{tmp_path}/m.db'
    here = api.load(url, site='paris')
    made = {'paris': here.records, **sites('rennes')}
    gone, stays = image(1)['id'], image(2)['id']
    for number in (1, 2):
        here.image_create(ADMIN, image(number))
    meet(made)
    gossip(made)
    here.close()
    shutil.copy(tmp_path / 'm.db', tmp_path / 'backup')
    here = api.load(url, site='paris')
    made['paris'] = here.records
    write(made['paris'], 'later')
    uploads.delete(made['rennes'], gone)
    meet(made)
    forget(made)
    assert made['rennes'].get('image', gone) is None
    here.close()
    (tmp_path / 'm.db').write_bytes((tmp_path / 'backup').read_bytes())
    here = api.load(url, site='paris')
    made['paris'] = here.records
    with pytest.raises(webob.exc.HTTPServiceUnavailable) as caught:
        here.image_update(ADMIN, gone, {'name': 'patched'})
    assert caught.value.headers['Retry-After']
    assert 'glance-geo site resume' in str(caught.value.__cause__)
    assert here.image_get(ADMIN, stays)  # reads go on
    # A wrong request is told so, not to try again.
    with pytest.raises(Exception, match='No image found'):
        here.image_update(ADMIN, image(9)['id'], {'name': 'patched'})
    peer_sync(made, 'paris', 'rennes').run_once()
    assert made['paris'].get('image', gone) is None
    here.image_update(ADMIN, stays, {'name': 'patched'})
    assert made['paris'].get('image', 'later')
    meet(made)
    assert made['rennes'].get('image', gone) is None


def test_p4_a_write_that_came_in_between_revives_nothing(tmp_path):
    """The operator insists, or nothing showed it: markers are evidence."""
    made = sites('paris', 'rennes')
    write(made['paris'], 'i', name='x', owner='p')
    meet(made)
    gossip(made)
    kept = snapshot(made['paris'])
    write(made['paris'], 'later')
    meet(made)
    uploads.delete(made['rennes'], 'i')
    meet(made)
    forget(made)
    roll_back(made['paris'], kept)
    made['paris'].renew_incarnation()
    write(made['paris'], 'i', name='patched')
    meet(made)
    assert made['rennes'].get('image', 'i') is None
    peer_sync(made, 'paris', 'rennes').maintenance.audit()
    assert made['paris'].get('image', 'i') is None
    assert [kept.key for kept in made['paris'].list_quarantine()] == [
        'image/i'
    ]
    assert made['paris'].digests() == made['rennes'].digests()


def test_p3_an_operator_lets_a_site_write_that_reaches_nobody(tmp_path):
    store = opened(tmp_path)
    store.advance({'rennes.1': 4})
    write(store)
    with sqlite3.connect(tmp_path / 'm.db') as raw:
        raw.execute('UPDATE numbers SET put = 0')
    again = opened(tmp_path)
    with pytest.raises(errors.SiteStale):
        write(again)
    store.force_writes()  # another process: the command
    write(again)
    assert again.stale_reason
    # Until somebody is reached.
    again.mark_caught_up()
    assert not store.stale_reason
    write(store)


def test_p4_tombstones_wait_again_for_a_site_that_went_back():
    made = sites(*SITES)
    write(made['paris'], 'i')
    meet(made)
    gossip(made)
    kept = snapshot(made['nantes'])
    write(made['nantes'], 'mine')
    uploads.delete(made['paris'], 'i')
    meet(made)
    gossip(made)
    roll_back(made['nantes'], kept)
    # Nantes hears of it from one peer; the third learns it at second hand.
    stability_rounds.exchange(
        made['nantes'], Wire(made['nantes'], made['rennes'])
    )
    stability_rounds.exchange(
        made['nantes'], Wire(made['nantes'], made['rennes'])
    )
    stability_rounds.exchange(
        made['paris'], Wire(made['paris'], made['rennes'])
    )
    found = tombstone_gc.TombstoneStats()
    tombstone_gc.collect(made['paris'], SITES, 0, found)
    assert found.blocked_by == {'nantes': 1}
    meet(made)
    gossip(made)
    tombstone_gc.collect(made['paris'], SITES, 0, found)
    assert (found.waiting, found.collected) == (0, 1)
