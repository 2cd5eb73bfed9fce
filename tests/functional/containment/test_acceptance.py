# SPDX-License-Identifier: Apache-2.0
"""An honest write takes effect or shows as a conflict, on every path (P4)."""

import itertools

import pytest

from glance_geo.core.records import codec, uploads, versions
from glance_geo.core.records.record import REMOVED, REVOKED
from glance_geo.core.roles import Role
from glance_geo.operations import conflicts
from glance_geo.replication.cluster import retirement
from tests.support.records.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    Thief,
    cloud,
    data,
    location,
    prop,
)
from tests.support.records.stored_records import memory_store

pytestmark = pytest.mark.hostile

__all__ = ['cloud']

QUEUED = {'data': {'status': 'queued'}, 'loc:1': REMOVED}


def upload(digit):
    return {'data': data(digit), f'loc:{digit}': location(f'geo://{digit}')}


def assert_nothing_rejected(cloud, *sites):
    assert not [
        entry.reason
        for site in sites or cloud
        for entry in cloud.quarantined(site)
        if entry.peer
    ]


@pytest.mark.parametrize('is_demoted', [False, True])
def test_p4_the_last_writes_of_a_core_site_arrive_by_way_of_an_edge(
    cloud, is_demoted
):
    renamed, deleted = cloud.create('paris'), cloud.create('rennes')
    cloud.sync()
    cloud.write('lille', renamed, {'name': 'last'})
    cloud.write('lille', deleted, {'deletion': DELETION})
    cloud.send('lille', 'rennes')
    paris = cloud['paris']
    if is_demoted:
        demotion = {REVOKED: paris.now_us()}
        paris.update(
            'site', 'lille', lambda _: {'role': 'edge'}, None, demotion
        )
    else:
        retirement.retire(paris, 'lille', 'paris', force=True)
    cloud.write('rennes', renamed, {'owner': 'later'})
    cloud.converge('paris', 'rennes')
    cloud.converge('paris', 'rennes', 'nantes')
    values = cloud.values('nantes', renamed)
    assert (values['name'], values['owner']) == ('last', 'later')
    assert cloud.values('nantes', deleted)['deletion'] == DELETION
    assert_nothing_rejected(cloud)


@pytest.mark.parametrize('restored', ['paris', 'rennes'])
@pytest.mark.parametrize('uploader', [None, 'lille', 'nantes'])
def test_p4_a_second_upload_becomes_another_image(cloud, restored, uploader):
    image = cloud.create(restored, QUEUED)
    cloud.sync()
    backup = [codec.encode(stored) for stored in cloud[restored].everything()]
    uploader = uploader or restored
    cloud.write(restored, image, {'home': uploader})
    cloud.sync()
    cloud.write(uploader, image, upload('2'))
    cloud.sync()
    keys = cloud[restored].keys
    cloud[restored] = memory_store(restored, keys=keys)
    for encoded in backup:
        cloud[restored].merge(codec.decode(encoded))
    cloud.write(restored, image, upload('3'))
    cloud.converge()
    values = cloud.values(STOLEN, image)
    assert values['data'] == data('2')
    assert 'loc:2' in values and 'loc:3' not in values
    (conflict,) = conflicts.open_conflicts(cloud[STOLEN])
    assert (conflict.state, conflict.value) == ('displaced', image)
    second = cloud.values(STOLEN, conflict.id)
    assert second.items() >= upload('3').items()
    assert second['visibility'] == 'private'
    assert_nothing_rejected(cloud)


@pytest.mark.parametrize('origin', ['paris', 'nantes'])
@pytest.mark.parametrize('first_to_merge', ['rennes', 'paris'])
@pytest.mark.parametrize(
    'field, value, shown',
    [
        ('name', 'late', 'late'),
        ('prop:new', prop('late'), 'late'),
        ('tag:stable', REMOVED, None),
    ],
)
def test_p4_an_edit_concurrent_with_a_protection_is_a_conflict(
    cloud, origin, first_to_merge, field, value, shown
):
    image = cloud.create(origin)
    cloud.sync()
    before = cloud.values('paris', image)
    cloud.write('rennes', image, {field: value})
    cloud.write(origin, image, {'protected': True})
    cloud.send(origin, first_to_merge)
    cloud.send('rennes', 'paris')
    cloud.converge()
    assert cloud.values('rennes', image) == before | {'protected': True}
    (undone,) = conflicts.undone_changes(cloud['rennes'])
    assert (undone.id, undone.value) == (image, shown)
    assert_nothing_rejected(cloud)
    # The edit does not return, not even in part.
    cloud.write(origin, image, {'protected': False})
    cloud.converge()
    assert cloud.values('lille', image) == before


def test_p4_an_edit_before_a_protection_stays(cloud):
    image = cloud.create('nantes', QUEUED)
    cloud.send('nantes', 'rennes')
    cloud.write('rennes', image, {'name': 'in time'})
    cloud.send('rennes', 'nantes')
    cloud.write('nantes', image, {'protected': True})
    cloud.converge()
    assert cloud.values('paris', image)['name'] == 'in time'


def test_p4_edge_sites_get_the_same_record_in_every_order(cloud):
    """This holds without a core site, and also for dishonest versions."""
    image, thief = cloud.create(STOLEN), Thief(cloud)
    first = cloud.signed(STOLEN, image)
    cloud.send(STOLEN, 'rennes')
    cloud.write('rennes', image, {'name': 'renamed', 'protected': True})
    messages = [
        first,
        cloud.signed('rennes', image),
        *(
            thief.signed(thief.changed(first.content, changes))
            for changes in ({'data': data('b')}, {'home': 'nantes'})
        ),
    ]
    results, keys = [], cloud.issue('brest', Role.EDGE)
    for order in itertools.permutations(messages):
        store = memory_store('brest', keys=keys)
        for message in order:
            store.receive(message, STOLEN)
        results.append(store.get('image', image))
    assert all(result == results[0] for result in results)


def test_p4_changes_of_an_edge_home_under_release_0_9_are_kept(cloud):
    """That release gave an edge home the rights of an owner."""
    local = {'prop:geo_policy': prop('local'), 'home': STOLEN}
    image, thief = cloud.create('paris', local), Thief(cloud)
    cloud.sync()
    widened = {'prop:geo_policy': prop('everywhere')}
    stored = thief.signed(
        thief.changed(cloud.signed('paris', image), widened), for_home=True
    )
    assert versions.derive(stored, stored.versions).denials
    for site in cloud:
        cloud[site].merge(stored)
    cloud.write('rennes', image, {'name': 'after the upgrade'})
    cloud.converge(*HONEST)
    values = cloud.values('nantes', image)
    assert values.items() >= {**widened, 'name': 'after the upgrade'}.items()
    assert_nothing_rejected(cloud)


@pytest.mark.parametrize('earlier', [REMOVED, uploads.REVERTED_LOCATION])
def test_p4_a_second_upload_is_a_conflict_after_its_site_is_lost(
    cloud, earlier
):
    image = cloud.create('paris', QUEUED | {'loc:1': earlier})
    cloud.sync()
    cloud.write('paris', image, upload('2'))
    cloud.write('lille', image, upload('3'))
    cloud.send('lille', 'rennes')
    cloud.converge('paris', 'rennes', 'nantes')
    assert cloud.values('nantes', image)['data'] == data('2')
    (conflict,) = conflicts.open_conflicts(cloud['nantes'])
    assert cloud.values('nantes', conflict.id)['data'] == data('3')


def test_p4_a_first_upload_stays_without_a_countersignature(cloud):
    image = cloud.create('paris', QUEUED)
    cloud.sync()
    cloud.write('paris', image, {'home': 'rennes'})
    cloud.send('paris', 'rennes')
    cloud.write('rennes', image, upload('2') | {'owner': 'ops'})
    # This core site is like one that was restored from an older backup.
    cloud.write('lille', image, upload('3'))
    for source, target in (('lille', 'rennes'), ('rennes', 'lille')):
        cloud.send(source, target)
        assert cloud.values(target, image)['data'] == data('2')
    cloud.converge()
    values = cloud.values(STOLEN, image)
    assert (values['data'], values['owner']) == (data('2'), 'ops')
    assert 'loc:3' not in values
    (conflict,) = conflicts.open_conflicts(cloud[STOLEN])
    assert cloud.values(STOLEN, conflict.id)['data'] == data('3')
    assert_nothing_rejected(cloud)
