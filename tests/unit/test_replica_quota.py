# SPDX-License-Identifier: Apache-2.0
"""Replica quotas limit each project, and errors give the figures."""

from unittest import mock

import pytest
import webob.exc

from glance_geo.core import decisions
from glance_geo.core.errors import BackendUnavailable
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults, prefetch, quota
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.quota import DemandCounter, ReplicaQuotas
from glance_geo.core.records import validation
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import Unavailable
from glance_geo.db import api
from glance_geo.db.calls.placement import PlacementSettings
from glance_geo.replication.placement.health import find_under_replication
from tests.histories.world import user
from tests.support.callers import ADMIN
from tests.support.placement_nodes import MINUTE, PlacementNode
from tests.support.report_helpers import watch

GIB = 1 << 30
SITES = {'paris': 'eu', 'rennes': 'eu', 'lyon': 'eu', 'austin': 'us'}


def id_of(number):
    return f'00000000-0000-4000-8000-{number:012}'


class Cloud:
    """The data API of a site that knows several other sites."""

    def __init__(self, *lines, **quotas):
        self.api = api.load(
            'memory://',
            site='paris',
            placement_settings=PlacementSettings(
                [defaults.parse(line) for line in lines],
                ReplicaQuotas(**quotas),
            ),
        )
        for site, zone in SITES.items():
            self.api.records.update(
                'site',
                site,
                lambda _, entry=(site, zone): {
                    'site': {'name': entry[0], 'zone': entry[1]}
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
        """Update the image as Glance does after an upload."""
        self.api.image_update(ADMIN, image, {'status': 'saving'})
        self.api.image_update(ADMIN, image, {'status': 'active', 'size': size})

    def place(self, image, owner='one', **properties):
        self.api.image_update(
            user(owner), image, {'properties': properties}, purge_props=True
        )

    def decision(self, image, site):
        image_info = read_image_info(self.api.records.get('image', image))
        return decisions.decide(self.api.records, image_info, site)


@pytest.fixture
def cloud():
    return Cloud(default=10 * GIB)


def test_p9_quota_error_gives_the_figures(cloud):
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
    # Each project has its own quota, which also binds administrators.
    other_project_image = cloud.create(3, 'two')
    cloud.upload(other_project_image, 3 * GIB)
    cloud.place(other_project_image, 'two', geo_policy='everywhere')
    with pytest.raises(webob.exc.HTTPForbidden):
        cloud.api.image_update(
            ADMIN, other, {'properties': {'geo_policy': 'everywhere'}}
        )


def test_p9_over_quota_policy_is_suspended_with_a_reason(cloud):
    small, large = (
        cloud.create(n, geo_policy='everywhere', geo_zones='eu')
        for n in (1, 2)
    )
    cloud.upload(small, 4 * GIB)
    cloud.upload(large, 5 * GIB)
    assert cloud.decision(small, 'lyon').required
    result = cloud.decision(large, 'lyon')
    assert (result.required, result.allowed) == (False, True)
    assert result.reason == (
        "the project's replica quota of 10.0 GiB is exceeded: its other "
        'images use 8.0 GiB, and this image needs 10.0 GiB more; downloaded '
        'on demand'
    )
    assert cloud.decision(large, 'paris').required
    # Exceeding the quota does not lift zone or site restrictions.
    assert not cloud.decision(large, 'austin').allowed
    validation.check_record(cloud.api.records.get('image', large))
    # The quota is checked again; updates that need no more space are accepted.
    cloud.place(large, geo_policy='everywhere', geo_zones='eu', x='y')
    cloud.place(
        large, geo_policy='everywhere', geo_zones='eu', geo_fill='read'
    )
    assert not cloud.decision(large, 'lyon').required
    cloud.place(large, geo_policy='sites', geo_sites='lyon')
    assert not cloud.decision(large, 'lyon').required


def test_p8_over_quota_image_needs_only_one_replica(cloud):
    """Otherwise a replica cached at another site is never evicted."""
    image = cloud.create(1, geo_policy='replicas', geo_replicas='3')
    cloud.upload(image, 9 * GIB)
    assert not cloud.decision(image, 'lyon').required
    records = cloud.api.records
    image_info = read_image_info(records.get('image', image))
    assert (
        image_info.quota_denial
        and image_info.properties['geo_replicas'] == '3'
    )
    placement = decisions.Placement(records, image_info)
    assert placement.required_other_replicas('lyon', SITES) == 1
    nodes = {site: [f'{site}/{site}'] for site in SITES}
    result = find_under_replication(records, image_info, nodes, {}, 1)
    assert result is not None and (result.healthy, result.required) == (0, 1)
    assert result.sites.keys() == {'paris'}
    # An operator can still prefetch the image to a site.
    request = PrefetchRequest(1 << 52)
    field = PREFETCHES.field('lyon')
    records.update(
        'placement', image, lambda _: {field: prefetch.to_document(request)}
    )
    assert cloud.decision(image, 'lyon').reason == request.reason
    assert not cloud.decision(image, 'rennes').required


def test_image_created_with_data_is_not_rejected(cloud):
    """An example is an image that an operator restores from the trash."""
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


def test_default_placement_never_rejects_an_upload():
    cloud = Cloud('geo_policy=everywhere', default=GIB)
    image = cloud.create(1)
    cloud.upload(image, GIB)
    result = cloud.decision(image, 'lyon')
    assert not result.required
    assert result.reason.endswith('(geo_policy: default of site paris)')


def test_p9_replicas_are_granted_after_other_images_are_deleted(cloud):
    small, large = (cloud.create(n, geo_policy='everywhere') for n in (1, 2))
    cloud.upload(small, 2 * GIB)
    cloud.upload(large, 3 * GIB)
    quotas = ReplicaQuotas(10 * GIB)
    node = PlacementNode('paris', cloud.api.records, quotas=quotas)

    def follow():
        return node.follow(MINUTE)

    assert not follow()
    assert not cloud.decision(large, 'lyon').required
    cloud.api.image_destroy(ADMIN, small)
    assert follow() == 1
    assert cloud.decision(large, 'lyon').required
    assert not follow()


def test_quota_is_not_granted_before_all_images_were_seen(cloud):
    small, large = (cloud.create(n, geo_policy='everywhere') for n in (1, 2))
    cloud.upload(small, 2 * GIB)
    cloud.upload(large, 3 * GIB)
    quotas = ReplicaQuotas(10 * GIB)
    node = PlacementNode('paris', cloud.api.records, quotas=quotas)
    # After a restart, the watcher may need minutes to reach the other image.
    record = cloud.api.records.get('image', large)
    node.controller.image_changed(record, read_image_info(record))
    node.simulation.run(5 * MINUTE)
    assert not node.writes


def test_quota_is_not_granted_while_an_image_is_unavailable(cloud):
    small, large = (cloud.create(n, geo_policy='everywhere') for n in (1, 2))
    cloud.upload(small, 2 * GIB)
    cloud.upload(large, 3 * GIB)
    records = cloud.api.records
    node = PlacementNode('paris', records, quotas=ReplicaQuotas(10 * GIB))
    changes = [records.get('image', large), Unavailable(f'image/{small}', '')]
    with (
        mock.patch.object(records.replication, 'changes', lambda _: changes),
        mock.patch.object(records, 'states', side_effect=BackendUnavailable),
    ):
        watch(node.simulation.runtime(), records, node.controller).run_once()
    node.simulation.run(5 * MINUTE)
    assert not node.writes


def test_p9_one_site_checks_the_quota_for_a_retired_home(cloud):
    image = cloud.create(1, geo_policy='everywhere')
    cloud.upload(image, 4 * GIB)
    cloud.api.records.update(
        'site', 'paris', lambda _: {'retired': {'by': 'lyon'}}
    )
    update_counts = [
        PlacementNode(site, cloud.api.records).follow(MINUTE) for site in SITES
    ]
    assert sorted(update_counts) == [0, 0, 0, 1]


def test_p9_replicas_are_granted_after_the_quota_is_raised(cloud):
    images = [cloud.create(n, geo_policy='everywhere') for n in range(3)]
    for image in images:
        cloud.upload(image, 4 * GIB)
    quotas = ReplicaQuotas(24 * GIB)
    node = PlacementNode('paris', cloud.api.records, quotas=quotas)
    assert node.follow(MINUTE) == 2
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
def test_quota_counts_only_replicas_outside_the_home(properties, copies):
    result = quota.replica_demand(properties, 'paris', GIB)
    assert DemandCounter(SITES).bytes(result) == copies * GIB
    if result is not None:
        assert quota.from_term(quota.to_term(result, id_of(1))) == result


def test_p7_counting_many_distinct_zone_lists_is_bounded():
    counter = DemandCounter(SITES)
    result = {
        counter.bytes(quota.ReplicaDemand(1, 9, f'eu,{n}')) for n in range(99)
    }
    assert result == {2, 3}


def test_projects_have_limits_of_their_own():
    quotas = ReplicaQuotas(5, {'one': 0, 'two': 7})
    assert [
        quotas.for_project(project)
        for project in ('one', 'two', 'three', None)
    ] == [0, 7, 5, 0]
    assert ReplicaQuotas(0, {'one': 1}).is_enabled
    assert not ReplicaQuotas(0, {'one': 0}).is_enabled
