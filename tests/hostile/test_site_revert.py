# SPDX-License-Identifier: Apache-2.0
"""A stolen edge site can neither escape nor derail its revert (P10)."""

import pytest

from glance_geo.core.records import record, revert
from glance_geo.core.records.record import ValueRemoval
from glance_geo.db.api import DataAPI, NoAgent
from glance_geo.replication.cluster import recovery
from glance_geo.replication.placement import home
from glance_geo.replication.rpc.messages import PlacementRequest
from tests.support.callers import ADMIN
from tests.support.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    Thief,
    cloud,
    prop,
)

__all__ = ['cloud']


def api(cloud, site):
    return DataAPI(cloud[site], NoAgent())


def begin_theft(cloud):
    cloud.sync()
    return cloud['paris'].now_us()


def claim_rollback(store):
    old = store.replication.incarnation
    assert store.rollbacks.detect_rollback({old: 500}, 'paris')
    store.rollbacks.mark_caught_up()


@pytest.mark.parametrize('field', ['deletion'])
def test_p10_a_mistyped_field_does_not_stop_a_revert(cloud, field):
    since = begin_theft(cloud)
    cloud.write(STOLEN, 'A', {field: 1}, 'namespace')
    cloud.sync()
    assert not any(row.error for row in cloud.revert(since).run().records)


@pytest.mark.parametrize(
    'kind,field', [('site', 'data'), ('image', 'retired')]
)
def test_p10_mistyped_siblings_do_not_stop_a_revert(cloud, kind, field):
    id = STOLEN if kind == 'site' else cloud.create('paris')
    since, thief = begin_theft(cloud), Thief(cloud)
    state = thief.changed(cloud.signed(STOLEN, id, kind), {field: 1})
    (((name, n), value),) = state.fields[field].items()
    state.fields[field][name, n - 1] = value
    thief.send(thief.signed(state), 'paris')
    assert not any(row.error for row in cloud.revert(since).run().records)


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


def test_p10_a_late_change_does_not_restore_a_planted_image(cloud):
    since = begin_theft(cloud)
    image = cloud.create(STOLEN)
    cloud.sync()
    cloud.write(STOLEN, image, {'deletion': {'deleted': False}})
    cloud.send(STOLEN, 'nantes')
    cloud.revert(since).run()
    cloud.sync(*HONEST)
    recovery.Recovery(cloud['paris'], 'paris', 7).resume()
    assert revert.is_deleted(cloud['paris'].get('image', image))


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
    monkeypatch.setattr(
        cloud['paris'], 'now_us', lambda: since + 8 * 86_400_000_000
    )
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


def test_a_planted_resource_type_is_deleted(cloud):
    since = begin_theft(cloud)
    api(cloud, STOLEN).metadef_resource_type_create(
        ADMIN, {'name': 'Evil', 'protected': False}
    )
    cloud.sync()
    cloud.revert(since).run()
    assert api(cloud, 'paris').metadef_resource_type_get_all(ADMIN) == []


@pytest.mark.parametrize('site', ['paris', 'rennes'])
def test_p10_a_false_rollback_does_not_hide_a_forwarded_change(cloud, site):
    image = cloud.create(
        site,
        {'prop:geo_policy': prop('sites'), 'prop:geo_sites': prop(STOLEN)},
    )
    since = begin_theft(cloud)
    home.widen(
        cloud[site],
        site,
        PlacementRequest(image, {'prop:geo_policy': prop('everywhere')}),
        STOLEN,
    )
    cloud.sync()
    claim_rollback(cloud[site])
    cloud.sync()
    cloud.revert(since).run()
    assert cloud.values('paris', image)['prop:geo_policy'] == prop('sites')


def test_p10_a_false_rollback_does_not_make_a_revert_erase_data(cloud):
    image = cloud.create(
        'rennes',
        {'prop:geo_policy': prop('sites'), 'prop:geo_sites': prop(STOLEN)},
    )
    since = cloud['paris'].now_us()
    cloud.write(
        'rennes',
        image,
        {'prop:geo_policy': prop('everywhere'), 'requested_by': STOLEN},
    )
    claim_rollback(cloud['rennes'])
    cloud.sync()
    cloud.revert(since).run()
    assert 'data' in cloud.values('paris', image)
