# SPDX-License-Identifier: Apache-2.0
"""Two different writes have the same dot, as after a failover under release
0.10.0. Both survive (P4), and a stolen site gains nothing from that (P10).
"""

import copy
import itertools

import pytest

from glance_geo.core.records import codec, record, resolution, versions
from glance_geo.core.records.record import REVOKED, Sibling
from glance_geo.core.roles import Role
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

__all__ = ['cloud']


def fork(cloud, site, image, lost, *later):
    """Make a write, roll the site back unnoticed, and make further writes.

    :returns: the signed record before the rollback, and at the end
    """
    backend = cloud[site].backend
    saved = {k: v for k, v in vars(backend).items() if k != '_lock'}
    saved = copy.deepcopy(saved)
    cloud.write(site, image, lost)
    first = cloud.signed(site, image)
    vars(backend).update(saved)
    for changes in later:
        cloud.write(site, image, changes)
    return first, cloud.signed(site, image)


def deliver(cloud, target, *records):
    cloud.deliver('lille', target, map(codec.encode, records))


def conflicts(cloud, site, image):
    found = resolution.conflicts(cloud[site].get('image', image))
    return {name: {v['value'] for v in found[name]} for name in found}


@pytest.mark.parametrize('origin', ['paris', 'rennes'])
@pytest.mark.parametrize('holder', ['lille', 'nantes'])
@pytest.mark.parametrize('writer', ['paris', 'rennes'])
@pytest.mark.parametrize('more', [[], [{'min_ram': 1}]])
def test_p4_both_writes_survive(cloud, origin, holder, writer, more):
    image = cloud.create(origin)
    cloud.sync()
    lost, later = fork(
        cloud,
        writer,
        image,
        {'name': 'lost', 'min_disk': 1, 'tag:new': [2, 0]},
        {'name': 'later', 'prop:kernel_id': prop('later')},
        *more,
    )
    deliver(cloud, holder, lost)
    if holder == 'nantes' and writer == 'rennes':
        cloud.send(holder, 'paris')  # An edge site cannot wait for this one.
    deliver(cloud, holder, later)
    cloud.converge()
    for site in cloud:
        values = cloud.values(site, image)
        assert conflicts(cloud, site, image) == {'name': {'lost', 'later'}}
        assert values['min_disk'] == 1 and 'tag:new' in values
        assert values['prop:kernel_id'] == prop('later')
    cloud.write(holder, image, {'name': 'resolved'})
    for site in cloud:
        deliver(cloud, site, lost, later)
    cloud.converge()
    assert not conflicts(cloud, writer, image)


@pytest.mark.parametrize('writer', ['paris', 'rennes'])
def test_p4_the_order_and_repetition_of_deliveries_do_not_matter(
    cloud, writer
):
    image = cloud.create('paris')
    cloud.sync()
    pair = fork(cloud, writer, image, {'name': 'lost'}, {'min_disk': 1})
    cloud.write('nantes', image, {'min_ram': 1})
    records = [*pair, cloud.signed('nantes', image)]
    lille, results = cloud['lille'], []
    entry = lille.get('image', image)
    for order in itertools.permutations(records):
        lille.backend.delete(entry.key)
        deliver(cloud, 'lille', *order, *order)
        results.append(cloud.values('lille', image))
    assert all(result == results[0] for result in results)
    assert (results[0]['name'], results[0]['min_disk']) == ('lost', 1)


def test_p4_two_core_sites_recover_the_same_values(cloud):
    image = cloud.create('paris')
    cloud.sync()
    pair = fork(cloud, 'rennes', image, {'name': 'a'}, {'name': 'b'})
    deliver(cloud, 'paris', *pair)
    deliver(cloud, 'lille', *reversed(pair))
    cloud.converge()
    assert len(cloud['nantes'].get('image', image).fields['name']) == 2


def test_p4_a_merge_by_release_0_10_is_recovered(cloud):
    """That release keeps both versions, but not both values."""
    image = cloud.create('paris')
    cloud.sync()
    a, b = fork(cloud, 'paris', image, {'name': 'new'}, {'protected': True})
    united = versions.unite(a.versions, b.versions)
    deliver(cloud, 'lille', versions.derive(a, united).record)
    cloud.converge()
    values = cloud.values('rennes', image)
    assert (values['name'], values['protected']) == ('new', True)


@pytest.mark.parametrize('writer', ['paris', 'rennes'])
def test_p4_a_site_local_location_survives(cloud, writer):
    image = cloud.create('paris')
    cloud.sync()
    local = {'loc:2': location('file:///images/2', writer), 'min_ram': 1}
    deliver(cloud, 'lille', *fork(cloud, writer, image, local, {'name': 'b'}))
    cloud.converge()
    assert local.items() <= cloud.values('nantes', image).items()


def test_p1_two_uploads_with_one_dot_become_two_images(cloud):
    image = cloud.create('paris', {'data': {**data('a'), 'status': 'queued'}})
    cloud.write('paris', image, {'loc:1': record.REMOVED})
    cloud.sync()
    uploads = (
        {
            'data': data(digit),
            f'loc:{ord(digit)}': location(f'geo://{digit * 8}'),
        }
        for digit in 'bc'
    )
    deliver(cloud, 'lille', *fork(cloud, 'paris', image, *uploads))
    cloud.converge()
    assert sorted(
        cloud.values('rennes', each.id)['data']['checksum'][0]
        for each in cloud['rennes'].list('image')
    ) == ['b', 'c']
    assert cloud.values('rennes', image)['data'] == data('b')


def test_p4_an_audit_shows_the_conflict_with_its_site(make_cloud):
    paris, rennes = cloud = make_cloud('paris', 'rennes', edge=['rennes'])
    image = paris.images.create(name='old')
    cloud.sync()
    rennes.images.update(image, name='lost')
    cloud.sync()
    stored = rennes.records.get('image', image)
    for name in ('name', 'updated_at'):
        ((dot, value),) = stored.fields[name].items()
        later = 'later' if name == 'name' else value.data
        stored.fields[name] = {dot: Sibling(value.hlc + 1, later)}
    stored.versions = paris.records.get('image', image).versions[:1]
    backend = rennes.records.backend
    backend.put(
        stored.key,
        codec.encode(stored),
        backend.get(stored.key).token,
        rennes.records.terms(stored),
    )
    rennes.attempt('audit')
    assert rennes.images.show(image).name == 'later'
    paris.run('audit')
    cloud.sleep(300)
    for node in cloud:
        rows = node.run('conflicts', 'list')
        assert {(row['site'], row['value']) for row in rows} == {
            ('rennes', 'lost'),
            ('rennes', 'later'),
        }
        assert not node.status().quarantined


# -- a stolen edge site -------------------------------------------------------
def twins(cloud, image, changes):
    """Return two records in which the thief has used one dot twice."""
    base = cloud.signed('paris', image)
    return [
        thief.signed(thief.changed(base, {'min_ram': number, **more}))
        for number, more in enumerate([{}, changes])
        for thief in [Thief(cloud)]
    ]


def send(cloud, forged, *targets):
    proven = versions.derive(forged, forged.versions).record
    Thief(cloud).send(proven, *targets)


@pytest.mark.hostile
@pytest.mark.parametrize('origin', ['paris', STOLEN])
def test_p10_the_dot_of_another_site_cannot_be_reused(cloud, origin):
    image, thief = cloud.create(origin), Thief(cloud)
    cloud.sync()
    cloud.write('paris', image, {'name': 'honest'})
    cloud.sync()
    state = thief.changed(cloud.signed('paris', image), {'min_ram': 1})
    (dot,) = state.fields['name']
    state.fields['name'] = {dot: Sibling(1 << 60, 'forged')}
    for forged in thief.forgeries(state):
        thief.send(forged)
    cloud.converge(*HONEST)
    (value,) = cloud['rennes'].get('image', image).fields['name'].values()
    assert value.data == 'honest'


@pytest.mark.hostile
def test_p10_a_demoted_site_cannot_reuse_a_dot_with_its_core_key(cloud):
    """Its version looks older than the one that the other sites have."""
    thief = Thief(cloud, cloud.issue(STOLEN, Role.CORE, 'kept'))
    image, paris = cloud.create('paris'), cloud['paris']
    state = cloud.signed('paris', image).content.copy()
    cloud.write('paris', image, {'min_ram': 1})
    paris.update('site', STOLEN, lambda _: {}, extra={REVOKED: paris.now_us()})
    cloud.sync()
    (dot,) = state.fields['name']
    state.fields['name'] = {dot: Sibling(1 << 60, 'forged')}
    thief.send(thief.signed(state))
    cloud.converge(*HONEST)
    assert cloud.values('rennes', image)['name'] == 'debian'


@pytest.mark.hostile
def test_p10_a_reused_dot_permits_no_forbidden_change(cloud):
    image = cloud.create('paris')
    cloud.sync()
    harmless, harmful = twins(
        cloud, image, {'data': data('b'), 'home': STOLEN}
    )
    send(cloud, harmless)
    cloud['paris'].countersign_pending()
    cloud.write('paris', image, {'min_disk': 1})
    send(cloud, harmful)
    cloud.converge(*HONEST)
    fields = cloud['rennes'].get('image', image).fields
    assert [len(fields[n]) for n in ('min_ram', 'data', 'home')] == [2, 1, 1]
    assert cloud.values('rennes', image)['data'] == data('a')


@pytest.mark.hostile
@pytest.mark.parametrize('is_concurrent', [False, True])
def test_p10_a_reused_dot_revives_no_overwritten_value(cloud, is_concurrent):
    """An older or concurrent core version still has the thief's value."""
    image = cloud.create('paris')
    cloud.sync()
    twin, first = twins(cloud, image, {'name': 'evil'})
    send(cloud, first)
    cloud.write('lille', image, {'min_disk': 1})
    old = cloud.signed('lille', image)
    if not is_concurrent:
        cloud.sync(*HONEST)
    cloud.write('paris', image, {'name': 'good', 'protected': True})
    cloud.sync(*HONEST)
    twin.versions = (*old.versions, twin.versions[-1])
    send(cloud, twin)
    cloud.converge(*HONEST)
    assert len(cloud['rennes'].get('image', image).fields['name']) == 1


@pytest.mark.hostile
@pytest.mark.parametrize('at', ['paris', 'lille'])
@pytest.mark.parametrize('changes', [{'name': 'x'}, {'deletion': DELETION}])
def test_p10_a_revert_undoes_writes_with_reused_dots(cloud, at, changes):
    image = cloud.create('paris')
    cloud.sync()
    before, since = cloud.values('paris', image), cloud['paris'].now_us()
    for forged in twins(cloud, image, changes):
        send(cloud, forged, 'paris')
    cloud.converge(*HONEST)
    assert changes.items() <= cloud.values(at, image).items()
    cloud.revert(since, at).run()
    cloud.converge(*HONEST)
    after = cloud.values('rennes', image)
    assert {name: after[name] for name in before} == before
    assert 'min_ram' not in after
    assert not after.get('deletion', {}).get('deleted')


@pytest.mark.hostile
def test_p10_a_reused_dot_holds_up_no_record_at_an_edge_site(cloud):
    image = cloud.create('paris')
    cloud.sync()
    for forged, target in zip(
        twins(cloud, image, {}), ('paris', 'rennes'), strict=True
    ):
        send(cloud, forged, target)
    cloud.write('paris', image, {'deactivated': True})
    cloud.send('paris', 'rennes')
    assert cloud.values('rennes', image)['deactivated']
