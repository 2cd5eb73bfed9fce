# SPDX-License-Identifier: Apache-2.0
"""A project's images get as many copies as its operator allows, and whoever
asks for more is told, with the figures."""

import pytest
import webob.exc

from glance_geo.core import decisions
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults, prefetch, quota
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.quota import DemandCounter, ReplicaQuotas
from glance_geo.core.records import validation
from glance_geo.core.records.families import PREFETCHES
from glance_geo.db import api
from glance_geo.db.calls.placement import PlacementSettings
from glance_geo.replication.placement.quota import QuotaController
from glance_geo.replication.placement.under_replication import (
    find_under_replication,
)
from tests.histories.world import user
from tests.support.callers import ADMIN
from tests.support.coordination import coordinator

GIB = 1 << 30
SITES = {'paris': 'eu', 'rennes': 'eu', 'lyon': 'eu', 'austin': 'us'}


def id_of(number):
    return f'00000000-0000-4000-8000-{number:012}'


class Cloud:
    """The data API of a site that knows others."""

    def __init__(self, *lines, **allowances):
        self.api = api.load(
            'memory://',
            site='paris',
            placement_settings=PlacementSettings(
                [defaults.parse(line) for line in lines],
                ReplicaQuotas(**allowances),
            ),
        )
        for site, zone in SITES.items():
            self.api.records.update(
                'site',
                site,
                lambda _, its=(site, zone): {
                    'site': {'name': its[0], 'zone': its[1]}
                },
            )

    def create(self, number, owner='one', **properties):
        self.api.image_create(
            user(owner),
            {
                'id': id_of(number),
                'status': 'queued',
                'owner': owner,
                'properties': properties,
            },
        )
        return id_of(number)

    def upload(self, image, size):
        """Do what Glance does once it has an image's bits."""
        self.api.image_update(ADMIN, image, {'status': 'saving'})
        self.api.image_update(ADMIN, image, {'status': 'active', 'size': size})

    def place(self, image, owner='one', **properties):
        self.api.image_update(
            user(owner), image, {'properties': properties}, purge_props=True
        )

    def decision(self, image, site):
        bits = read_image_info(self.api.records.get('image', image))
        return decisions.decide(self.api.records, bits, site)


@pytest.fixture
def cloud():
    return Cloud(default=10 * GIB)


def test_p9_who_asks_for_too_much_is_told_the_figures(cloud):
    image, other = cloud.create(1), cloud.create(2)
    cloud.upload(image, 3 * GIB)
    cloud.upload(other, GIB)
    cloud.place(image, geo_policy='everywhere')
    with pytest.raises(webob.exc.HTTPForbidden) as refused:
        cloud.place(other, geo_policy='replicas', geo_replicas='3')
    assert refused.value.explanation == (
        f"Image {other}: the project's replica quota of 10.0 GiB is exceeded: "
        f'its other images use 9.0 GiB, and this image needs 2.0 GiB more. '
        f'Request fewer replicas'
    )
    cloud.place(other, geo_policy='replicas', geo_replicas='2')
    # Another project has its own, and an administrator no other.
    theirs = cloud.create(3, 'two')
    cloud.upload(theirs, 3 * GIB)
    cloud.place(theirs, 'two', geo_policy='everywhere')
    with pytest.raises(webob.exc.HTTPForbidden):
        cloud.api.image_update(
            ADMIN, other, {'properties': {'geo_policy': 'everywhere'}}
        )


def test_p9_what_turns_out_to_be_too_much_is_not_followed_and_says_so(cloud):
    small, large = (
        cloud.create(n, geo_policy='everywhere', geo_zones='eu')
        for n in (1, 2)
    )
    cloud.upload(small, 4 * GIB)
    cloud.upload(large, 5 * GIB)
    assert cloud.decision(small, 'lyon').required
    found = cloud.decision(large, 'lyon')
    assert (found.required, found.allowed) == (False, True)
    assert found.reason == (
        "the project's replica quota of 10.0 GiB is exceeded: its other "
        'images use 8.0 GiB, and this image needs 10.0 GiB more; downloaded '
        'on demand'
    )
    assert cloud.decision(large, 'paris').required
    # That opens no zone, nor a site that was not named.
    assert not cloud.decision(large, 'austin').allowed
    validation.check_record(cloud.api.records.get('image', large))
    # It is asked again, and what asks for no more is not refused.
    cloud.place(large, geo_policy='everywhere', geo_zones='eu', x='y')
    cloud.place(
        large, geo_policy='everywhere', geo_zones='eu', geo_fill='read'
    )
    assert not cloud.decision(large, 'lyon').required
    cloud.place(large, geo_policy='sites', geo_sites='lyon')
    assert not cloud.decision(large, 'lyon').required


def test_p8_what_gets_no_copies_lacks_none_and_need_not_stay_elsewhere(cloud):
    """Or a copy that came to another site by a read could never go there."""
    image = cloud.create(1, geo_policy='replicas', geo_replicas='3')
    cloud.upload(image, 9 * GIB)
    assert not cloud.decision(image, 'lyon').required
    records = cloud.api.records
    bits = read_image_info(records.get('image', image))
    assert bits.quota_denial and bits.properties['geo_replicas'] == '3'
    placement = decisions.Placement(records, bits)
    assert placement.required_other_replicas('lyon', SITES) == 1
    nodes = {site: [f'{site}/{site}'] for site in SITES}
    found = find_under_replication(records, bits, nodes, {}, 1)
    assert found is not None and (found.copies, found.wanted) == (0, 1)
    assert found.sites.keys() == {'paris'}
    # An operator can have it at a site for some days all the same.
    request = PrefetchRequest(1 << 52)
    field = PREFETCHES.field('lyon')
    records.update(
        'placement', image, lambda _: {field: prefetch.to_document(request)}
    )
    assert cloud.decision(image, 'lyon').reason == request.reason
    assert not cloud.decision(image, 'rennes').required


def test_an_image_that_comes_with_its_bits_is_not_refused(cloud):
    """As what an operator gives back from the trash."""
    cloud.api.image_create(
        ADMIN,
        {
            'id': id_of(1),
            'status': 'active',
            'owner': 'one',
            'size': 9 * GIB,
            'properties': {'geo_policy': 'everywhere'},
        },
    )
    assert not cloud.decision(id_of(1), 'lyon').required


def test_a_default_never_has_an_upload_refused():
    cloud = Cloud('geo_policy=everywhere', default=GIB)
    image = cloud.create(1)
    cloud.upload(image, GIB)
    found = cloud.decision(image, 'lyon')
    assert not found.required
    assert found.reason.endswith('(geo_policy: default of site paris)')


def test_p9_they_get_their_copies_once_others_went(cloud):
    small, large = (cloud.create(n, geo_policy='everywhere') for n in (1, 2))
    cloud.upload(small, 2 * GIB)
    cloud.upload(large, 3 * GIB)
    allower = QuotaController(coordinator('paris', cloud.api.records))
    allower.quotas = ReplicaQuotas(10 * GIB)

    def follow():
        for record in cloud.api.records.list('image'):
            allower.image_changed(record, read_image_info(record))
        return allower.run_once()

    assert not follow()
    assert not cloud.decision(large, 'lyon').required
    cloud.api.image_destroy(ADMIN, small)
    assert follow() == 1
    assert cloud.decision(large, 'lyon').required
    assert not follow()


def test_p9_one_site_looks_at_what_a_retired_home_left(cloud):
    image = cloud.create(1, geo_policy='everywhere')
    cloud.upload(image, 4 * GIB)
    cloud.api.records.update(
        'site', 'paris', lambda _: {'retired': {'by': 'lyon'}}
    )
    done = []
    for site in SITES:
        allower = QuotaController(coordinator(site, cloud.api.records))
        for record in cloud.api.records.list('image'):
            allower.image_changed(record, read_image_info(record))
        done.append(allower.run_once())
    assert sorted(done) == [0, 0, 0, 1]


def test_p9_they_get_their_copies_once_the_operator_allows_more(cloud):
    images = [cloud.create(n, geo_policy='everywhere') for n in range(3)]
    for image in images:
        cloud.upload(image, 4 * GIB)
    allower = QuotaController(coordinator('paris', cloud.api.records))
    allower.quotas = ReplicaQuotas(24 * GIB)
    for record in cloud.api.records.list('image'):
        allower.image_changed(record, read_image_info(record))
    assert allower.run_once() == 2
    assert sum(cloud.decision(image, 'lyon').required for image in images) == 2


@pytest.mark.parametrize(
    'properties, copies',
    [
        ({}, 0),
        ({'geo_policy': 'local'}, 0),
        ({'geo_policy': 'everywhere'}, 3),
        ({'geo_policy': 'everywhere', 'geo_zones': 'eu'}, 2),
        ({'geo_policy': 'everywhere', 'geo_zones': 'x' * 200}, 3),
        ({'geo_policy': 'replicas'}, 1),
        ({'geo_policy': 'replicas', 'geo_replicas': '64'}, 3),
        ({'geo_policy': 'replicas', 'geo_replicas': 'x'}, 0),
        ({'geo_policy': 'sites', 'geo_sites': 'lyon,paris,lyon'}, 1),
        ({'geo_policy': 'sites'}, 0),
    ],
)
def test_copies_count_where_the_image_is_not_at_home(properties, copies):
    found = quota.replica_demand(properties, 'paris', GIB)
    assert DemandCounter(SITES).bytes(found) == copies * GIB
    if found is not None:
        assert quota.from_term(quota.to_term(found, id_of(1))) == found


def test_p7_lists_of_zones_that_are_all_different_are_soon_counted():
    counted = DemandCounter(SITES)
    found = {
        counted.bytes(quota.ReplicaDemand(1, 9, f'eu,{n}')) for n in range(99)
    }
    assert found == {2, 3}


def test_projects_have_limits_of_their_own():
    allowances = ReplicaQuotas(5, {'one': 0, 'two': 7})
    assert [
        allowances.for_project(it) for it in ('one', 'two', 'three', None)
    ] == [0, 7, 5, 0]
    assert ReplicaQuotas(0, {'one': 1}).is_enabled
    assert not ReplicaQuotas(0, {'one': 0}).is_enabled
