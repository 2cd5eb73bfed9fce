# SPDX-License-Identifier: Apache-2.0
"""A new site that has not yet synced with a peer cannot know which IDs and
names are in use, so it loses every collision regardless of its clock.
"""

import itertools

import pytest

from glance_geo.core.records import clock, codec, collisions
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from tests.support.records import audits
from tests.support.records.deletions import DELETED, SITES, SyncedStores
from tests.support.records.markers import ID
from tests.support.records.sync import Peer, pull

BEHIND_MS = 1_000_000  # the clock came up in 1970
KEYS = {'image': ID, 'namespace': 'N'}


@pytest.fixture
def sites():
    return SyncedStores()


def new_site(name='lyon', wall=BEHIND_MS, **options):
    return RecordStore(
        MemoryBackend(),
        name,
        clock=HybridClock(lambda: wall),
        **{'has_peers': True, **options},
    )


def take(store, kind, owner='other'):
    store.create(
        kind,
        KEYS[kind],
        lambda present: {
            'name': 'taken',
            'owner': owner,
            'visibility': 'public',
            'deleted': False,
        },
    )


def exchange(stores):
    for _ in range(2):
        for to, source in itertools.permutations(stores, 2):
            pull(to, source)


def check_equal(stores):
    states = [
        {
            record.key: codec.encode(record.content)
            for record in store.everything()
        }
        for store in stores
    ]
    assert all(state == states[0] for state in states)


@pytest.mark.parametrize('forgotten', [False, True])
@pytest.mark.parametrize('deleted', [False, True])
@pytest.mark.parametrize('kind', collisions.USER_KEYED_KINDS)
def test_p7_new_site_cannot_take_an_existing_id(
    sites, kind, deleted, forgotten
):
    """This covers live records, deleted records and deletion markers."""
    case = {'image': 'an image', 'namespace': 'a namespace'}[kind]
    _, make, delete = DELETED[case]
    make(sites.api('paris'))
    sites.meet()
    if deleted:
        delete(sites.api('nantes'))
        sites.meet()
    if forgotten:
        sites.forget()
    lyon = new_site()
    take(lyon, kind)
    stores = [*sites.stores.values(), lyon]
    pull(sites['paris'], lyon)
    if kind == 'image' or not deleted:
        existing = sites['paris'].get(kind, KEYS[kind])
        assert existing is None or resolved_values(existing)['owner'] == 'p'
    exchange(stores)
    for to, source in itertools.permutations(stores, 2):
        audits.audit(to, Peer(source))
    check_equal(stores)
    for store in stores:
        (moved,) = [
            record
            for record in store.list(kind)
            if resolved_values(record).get('owner') == 'other'
        ]
        assert moved.extra[collisions.MOVED_FROM] == KEYS[kind]
        assert moved.id != KEYS[kind]


def test_creations_are_normal_after_the_first_sync(sites):
    lyon = new_site()
    pull(lyon, sites['paris'])
    take(lyon, 'image')
    assert lyon.get('image', ID).creation.hlc < collisions.ISOLATED_OFFSET
    # This also holds after its processes restart.
    again = RecordStore(lyon.backend, 'lyon', has_peers=True)
    again.create('image', 'other', lambda present: {'name': 'x'})
    assert (
        again.get('image', 'other').creation.hlc < collisions.ISOLATED_OFFSET
    )


def test_site_without_peers_is_not_treated_as_isolated():
    alone = new_site(has_peers=False)
    take(alone, 'image')
    creation = alone.get('image', ID).creation
    assert clock.milliseconds(creation.hlc) == BEHIND_MS


def test_p4_earlier_of_two_new_sites_keeps_the_id():
    stores = [
        new_site(name, wall)
        for name, wall in zip(SITES, (3000, 2000, 4000), strict=True)
    ]
    for store in stores:
        take(store, 'image', store.site)
    exchange(stores)
    check_equal(stores)
    assert resolved_values(stores[0].get('image', ID))['owner'] == SITES[1]


def test_renamed_record_keeps_its_creation_time():
    lyon, early = new_site(), new_site('paris', 5000, has_peers=False)
    take(lyon, 'image')
    take(early, 'image', 'p')
    pull(early, lyon)
    (moved,) = [record for record in early.list('image') if record.id != ID]
    assert (
        clock.milliseconds(collisions.creation_hlc(moved.creation))
        == BEHIND_MS
    )
    for siblings in moved.fields.values():
        assert all(
            clock.milliseconds(value.hlc) <= BEHIND_MS
            for value in siblings.values()
        )
