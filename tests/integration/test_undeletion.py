# SPDX-License-Identifier: Apache-2.0
"""Agents keep the trash, and replicate an undeleted image again (P10)."""

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.replicas import lookup
from glance_geo.core.roles import Role
from glance_geo.operations import trash
from glance_geo.operations.site_revert import SiteRevert
from glance_geo.replication.cluster import membership
from tests.support import agents
from tests.support.agents import IMAGE, wait

authority = agents.authority  # a fixture

DAYS = 7
DATA = agents.data_of(2_000_000)
ROLES = {'paris': Role.CORE, 'rennes': Role.EDGE, 'lyon': Role.EDGE}


@pytest.fixture
def sites(tmp_path, authority):
    sites = {
        name: agents.Site(name, tmp_path, authority, role=role)
        for name, role in ROLES.items()
    }
    for site in sites.values():
        site.trash_days = DAYS
        site.serve()
    for site in sites.values():
        site.connect([peer for peer in sites.values() if peer is not site])
    for site in sites.values():
        site.run()
    yield sites
    for site in sites.values():
        site.stop()


def reported(site):
    """Return the sites that report a healthy replica."""
    record = site.records.get('image', IMAGE)
    nodes = membership.nodes_at(site.records.list('site'))
    return record and {
        timed.report.site
        for timed in lookup.read_reports(
            site.records, read_image_info(record, 0), nodes
        )
        if timed.report.is_healthy
    }


def wait_for_replicas(sites, expected, is_ready):
    for site in sites.values():
        site.agent.sync_service.written()
    for site in sites.values():
        wait(
            lambda site=site: (
                reported(site) == expected
                and read_image_info(site.records.get('image', IMAGE)).ready
                is is_ready
            )
        )
        site.agent.chunks.maintenance.collect()
        assert bool(site.store.refs.all()) == (site.name in expected)


@pytest.mark.parametrize(
    'home, policy, keepers',
    [
        ('paris', 'everywhere', {'paris'}),
        pytest.param(
            'lyon', 'everywhere', {'paris', 'rennes'}, marks=pytest.mark.system
        ),
        pytest.param('paris', 'spread', {*ROLES}, marks=pytest.mark.system),
    ],
)
def test_p10_a_reverted_deletion_is_replicated_again(
    sites, home, policy, keepers
):
    paris = sites['paris']
    manifest = sites[home].create(DATA, geo_policy=policy)
    wait_for_replicas(sites, {*sites}, True)
    since = paris.records.now_us()
    uploads.delete(sites['lyon'].records, IMAGE)
    wait_for_replicas(sites, keepers, False)
    (image,) = trash.list_images(paris.records, DAYS)
    assert (image.deleted_by, {*image.stored}) == ('lyon', keepers)
    wait(lambda: paris.agent.status().trash.stored_bytes >= len(DATA))

    SiteRevert(paris.records, 'lyon', since, DAYS, keeps_site=True).run()
    wait_for_replicas(sites, {*sites}, True)
    for site in sites.values():
        assert [r.id for r in site.records.walk('image.created_at')] == [IMAGE]
        assert agents.read(site, manifest) == DATA
    wait(lambda: not paris.agent.status().trash.stored_bytes)


@pytest.mark.system
def test_p10_a_deletion_concurrent_with_protection_is_undone(sites):
    paris, lyon = sites['paris'], sites['lyon']
    manifest = paris.create(DATA, geo_policy='everywhere')
    wait_for_replicas(sites, {*sites}, True)
    lyon.serving.stop()
    uploads.delete(lyon.records, IMAGE)
    wait(lambda: not lyon.store.refs.all())
    lyon.agent.chunks.maintenance.collect()
    paris.records.update('image', IMAGE, lambda _: {'protected': True})
    lyon.serve(lyon.port)
    wait_for_replicas(sites, {*sites}, True)
    assert agents.has_complete_replica(lyon, manifest)


@pytest.mark.parametrize(
    'home, purger',
    [
        ('lyon', 'paris'),
        pytest.param('rennes', 'rennes', marks=pytest.mark.system),
    ],
)
def test_p8_only_a_purge_frees_the_trash(sites, home, purger):
    site = sites[purger]
    manifest = sites[home].create(DATA)
    wait(lambda: all(map(reported, sites.values())))
    assert agents.read(site, manifest) == DATA
    pending = {'status': 'pending_delete', 'deleted': True, 'deleted_at': 1}
    sites['lyon'].records.update(
        'image', IMAGE, lambda _: {'deletion': pending}
    )
    wait(lambda: site.agent.status().trash.stored_bytes)
    assert not site.agent.chunks.evictor.evictable()
    trash.purge(site.records, IMAGE, DAYS)
    wait(lambda: not site.store.refs.all())
    wait(lambda: not site.agent.status().trash.stored_bytes)
