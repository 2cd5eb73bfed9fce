# SPDX-License-Identifier: Apache-2.0
"""A stolen edge site can neither escape nor derail its revert (P10)."""

import pytest

from glance_geo.core import errors
from glance_geo.core.records import record, revert
from glance_geo.core.records.record import REMOVED, ValueRemoval
from glance_geo.core.roles import Role
from glance_geo.db.api import DataAPI, NoAgent
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership, recovery
from glance_geo.replication.placement import home
from glance_geo.replication.rpc.messages import PlacementRequest
from tests.support.records.callers import ADMIN
from tests.support.records.observed_time import observe
from tests.support.records.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    Thief,
    cloud,
    data,
    prop,
)

pytestmark = pytest.mark.hostile

__all__ = ['cloud']

DAY_US = 86_400_000_000


def begin_theft(cloud):
    cloud.sync()
    return cloud['paris'].now_us()


def test_p10_mistyped_fields_do_not_stop_a_revert(cloud):
    image = cloud.create('paris')
    since, thief = begin_theft(cloud), Thief(cloud)
    cloud.write(STOLEN, 'A', {'deletion': 1}, 'namespace')
    api = DataAPI(cloud[STOLEN], NoAgent())
    api.metadef_resource_type_create(ADMIN, {'name': 'B', 'protected': False})
    cloud.sync()
    for kind, id, field in (
        ('site', STOLEN, 'data'),
        ('image', image, 'retired'),
    ):
        state = thief.changed(cloud.signed(STOLEN, id, kind), {field: 1})
        (((name, n), value),) = state.fields[field].items()
        state.fields[field][name, n - 1] = value
        thief.send(thief.signed(state), 'paris')
    assert not any(row.error for row in cloud.revert(since).run().records)
    api = DataAPI(cloud['paris'], NoAgent())
    assert api.metadef_resource_type_get_all(ADMIN) == []


def test_p10_a_write_cannot_be_anonymous(cloud):
    image = cloud.create('paris')
    since, thief = begin_theft(cloud), Thief(cloud)
    thief.send(
        thief.signed(
            record.write(
                cloud.signed('paris', image), STOLEN, 1, {'name': 'evil'}, 1
            )
        )
    )
    cloud.revert(since).run()
    assert cloud.values('paris', image)['name'] == 'debian'


@pytest.mark.parametrize('restarts', [False, True])
@pytest.mark.parametrize('step_us', [0, -1_000_000])
def test_p10_changes_keep_their_order_if_the_clock_does_not_advance(
    cloud, monkeypatch, step_us, restarts
):
    image = cloud.create('paris')
    since = begin_theft(cloud)
    for number in range(6):
        if restarts:
            old = cloud['paris']
            cloud['paris'] = RecordStore(old.backend, 'paris', keys=old.keys)
        now_us = since + 10_000_000 + number * step_us
        monkeypatch.setattr(cloud['paris'], 'now_us', lambda at=now_us: at)
        cloud.write(STOLEN, image, {'name': f'evil {number}'})
        cloud.sync()
    cloud.revert(since).run()
    assert cloud.values('paris', image)['name'] == 'debian'


def test_a_deletion_by_another_site_is_kept(cloud):
    image = cloud.create('paris')
    since = begin_theft(cloud)
    cloud.write(STOLEN, image, {'deletion': {'deleted': False}})
    cloud.sync()
    cloud.write('paris', image, {'deletion': DELETION})
    cloud.revert(since).run()
    assert revert.is_deleted(cloud['paris'].get('image', image))


def test_p10_an_earlier_write_does_not_shorten_the_trash_period(
    cloud, monkeypatch
):
    image = cloud.create('paris')
    since = begin_theft(cloud)
    cloud.write(STOLEN, image, {'deletion': {'deleted': False}})
    cloud.sync()
    observe(cloud['paris'], 8)
    cloud.write(STOLEN, image, {'deletion': DELETION})
    cloud.sync()
    assert [r.outcome for r in cloud.revert(since).run().records] == [
        'restored'
    ]


def test_p10_a_removed_sibling_is_restored(cloud):
    image = cloud.create('paris')
    cloud.sync()
    cloud.write('lille', image, {'visibility': 'public'})
    dots = cloud.write('paris', image, {'visibility': 'private'}).fields[
        'visibility'
    ]
    since = begin_theft(cloud)
    cloud.write(STOLEN, image, {'visibility': ValueRemoval(frozenset(dots))})
    cloud.sync()
    cloud.revert(since).run()
    assert cloud.values('paris', image)['visibility'] == 'private'


def test_p7_a_revert_keeps_a_restriction_if_the_original_is_unknown(cloud):
    since = begin_theft(cloud)
    image = cloud.create('rennes', {'prop:geo_zones': prop('eu-*')})
    cloud.send('rennes', STOLEN)
    cloud.write(
        STOLEN, image, {'prop:geo_zones': prop('eu-west'), 'owner': 'evil'}
    )
    cloud.send(STOLEN, 'rennes')  # countersigns automatically
    cloud.send('rennes', 'paris')
    cloud.revert(since).run()
    values = cloud.values('paris', image)
    assert (values.get('prop:geo_zones'), values.get('owner')) == (
        prop('eu-west'),
        'evil',
    )


def test_p10_a_revert_keeps_earlier_and_other_sites_writes(cloud):
    image = cloud.create('rennes')
    cloud.sync()
    cloud.write(STOLEN, image, {'name': 'before the theft'})
    cloud.sync()
    before, since = cloud.values('paris', image), cloud['paris'].now_us()
    evil = {'name': 'evil', 'owner': 'evil', 'tag:stable': REMOVED, 'x': 1}
    cloud.write(STOLEN, image, evil)
    planted = cloud.create(STOLEN)
    cloud.sync(STOLEN, 'rennes')
    cloud.write('rennes', image, {'owner': 'ops'})
    cloud.sync()
    preview = cloud.revert(since).preview()
    assert cloud.values('paris', image)['name'] == 'evil'
    report = cloud.revert(since).run()
    for result in (preview, report):
        outcomes = sorted(row.outcome for row in result.records)
        assert outcomes == ['deleted', 'reverted']
    cloud.converge(*HONEST)
    assert cloud.values('nantes', image) == {**before, 'owner': 'ops'}
    assert cloud.values('nantes', planted)['deletion']['deleted']
    assert membership.revoked(cloud['nantes'].get('site', STOLEN))
    assert not cloud.revert(since).run().records


def test_p10_late_changes_are_reverted_until_readmission(cloud):
    image = cloud.create('paris')
    cloud.sync()
    before, paris = cloud.values('paris', image), cloud['paris']
    leader = recovery.Recovery(paris, 'paris')
    since, planted = paris.now_us(), cloud.create(STOLEN)
    cloud.sync()
    cloud.write(STOLEN, image, {'deletion': DELETION})
    cloud.write(STOLEN, planted, {'deletion': {'deleted': False}})
    cloud.send(STOLEN, 'nantes')
    cloud.revert(since).run()
    cloud.sync(*HONEST)
    leader.resume()
    cloud.converge(*HONEST)
    assert cloud.values('nantes', image) == before
    assert revert.is_deleted(paris.get('image', planted))
    membership.admit(paris, STOLEN, 'paris')
    membership.reinstate(paris, STOLEN)
    cloud.sync()
    cloud.write(STOLEN, image, {'name': 'readmitted'})
    cloud.sync()
    leader.resume()
    assert cloud.values('paris', image)['name'] == 'readmitted'


@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p10_forwarded_widening_is_limited_and_reverted(cloud, site):
    sites = {'prop:geo_policy': prop('sites'), 'prop:geo_sites': prop(STOLEN)}
    image = cloud.create(site, sites)
    cloud.sync()
    before, since = cloud.values(site, image), cloud['paris'].now_us()
    request = PlacementRequest(image, {'prop:geo_policy': prop('everywhere')})
    for refused, caller in (
        (request, 'nantes'),
        (PlacementRequest(image, {'data': data('b')}), STOLEN),
        (PlacementRequest(image, {'prop:geo_policy': 1}), STOLEN),
    ):
        with pytest.raises(errors.PeerRefused):
            home.widen(cloud[site], site, refused, caller)
    home.widen(cloud[site], site, request, STOLEN)
    cloud.sync()
    # After a false rollback, the home reissues its writes. That hides nothing.
    rollbacks = cloud[site].rollbacks
    assert rollbacks.detect_rollback(
        {cloud[site].replication.incarnation: 500}, 'paris'
    )
    rollbacks.mark_caught_up()
    cloud.sync()
    assert cloud.values('nantes', image).items() >= request.changes.items()
    cloud.revert(since).run()
    cloud.converge(*HONEST)
    assert cloud.values('nantes', image) == before


def test_p10_an_upload_to_a_queued_image_is_reverted(cloud):
    image = cloud.create(
        'paris', {'data': {'status': 'queued'}, 'loc:1': REMOVED}
    )
    before, since = cloud.values('paris', image), cloud['paris'].now_us()
    home.hand_over(cloud['paris'], 'paris', image, STOLEN, Role.EDGE)
    cloud.sync()
    cloud.write(STOLEN, image, {'data': data('b')})
    cloud.sync()
    cloud.revert(since).run()
    assert cloud.values('paris', image) == before


def test_a_revert_names_the_images_that_left_the_trash(cloud, monkeypatch):
    image, paris = cloud.create('paris'), cloud['paris']
    cloud.sync()
    since = paris.now_us()
    cloud.write(STOLEN, image, {'deletion': DELETION})
    cloud.sync()
    assert not paris.audit.check_index().orphans
    observe(paris, 8)
    (result,) = cloud.revert(since).preview().records
    assert 'from a backup' in result.error
    monkeypatch.setattr(paris, 'now_us', lambda: since + 31 * DAY_US)
    recovery.Recovery(paris, 'paris').resume()
    assert cloud.revert(since).preview().records
    observe(paris, 23)
    recovery.Recovery(paris, 'paris').resume()
    report = cloud.revert(since).preview()
    assert report.expired_before and not report.records


def test_only_a_core_site_reverts(cloud):
    with pytest.raises(errors.ConfigurationInvalid, match='at a core site'):
        cloud.revert(0, at='rennes')


def test_p10_a_false_rollback_does_not_make_a_revert_erase_data(cloud):
    since, rennes = begin_theft(cloud), cloud['rennes']
    image = cloud.create('rennes', {'prop:geo_policy': prop('local')})
    widening = {'prop:geo_policy': prop('everywhere'), 'requested_by': STOLEN}
    cloud.write('rennes', image, widening)
    rennes.rollbacks.detect_rollback(
        {rennes.replication.incarnation: 500}, 'paris'
    )
    rennes.rollbacks.mark_caught_up()
    cloud.sync()
    cloud.revert(since).run()
    assert 'data' in cloud.values('paris', image)


def test_p10_a_revert_does_not_bring_back_a_forbidden_change(cloud):
    image = cloud.create('paris')
    since = begin_theft(cloud)
    cloud.write('rennes', image, {'name': 'too late'})
    cloud.send('rennes', STOLEN)
    cloud.write(STOLEN, image, {'owner': 'evil'})
    cloud.write('paris', image, {'protected': True})
    before = cloud.values('paris', image)
    cloud.send(STOLEN, 'paris')
    cloud.revert(since).run()
    assert cloud.values('paris', image) == before


def test_p7_a_revert_does_not_clear_a_flag_whose_original_is_unknown(cloud):
    since = begin_theft(cloud)
    image = cloud.create('rennes', {'deactivated': True})
    cloud.send('rennes', STOLEN)
    cloud.write(STOLEN, image, {'deactivated': True, 'protected': True})
    cloud.send(STOLEN, 'rennes')  # countersigns automatically
    cloud.send('rennes', 'paris')
    cloud.revert(since).run()
    assert cloud.values('paris', image).get('deactivated')
