# SPDX-License-Identifier: Apache-2.0
"""An image with fewer healthy replicas than required is replicated again
automatically, and the under-replication is reported (P8, P9).
"""

import pytest
from geolab import uploads

from glance_geo.cmd import images
from glance_geo.core import health
from glance_geo.operations import images as operations
from glance_geo.replication.cluster import membership
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.placement import health as placement_health
from glance_geo.replication.rpc.local_messages import ImageQuery
from tests.support import agents
from tests.support.agents import IMAGE, data_of, has_complete_replica, wait
from tests.support.packs import flip_data
from tests.support.placement_sites import chosen, holders, plan_all, starting

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
OTHER = '11111111-2222-3333-4444-666666666666'
DATA = data_of(300_000)
DEAD_AFTER_SECONDS = 1.5


@pytest.fixture
def start(tmp_path, authority, monkeypatch):
    """Return a function that starts sites.

    :param zones: site name -> zone; these sites report unlimited free space
    """

    def prepare(site, zones):
        free = 1 << 60 if site.name in zones else 1 << 40
        site.reconfigure(
            zone=zones.get(site.name, 'eu'), free_bytes=lambda: free
        )
        site.agent.peer_table.dead_after = 0

    with starting(tmp_path, authority, monkeypatch, prepare) as start:
        yield start


def under_replicated(site):
    return site.agent.status().under_replicated


def under_replication_reason(site):
    """Return the reason why the image is under-replicated."""
    entry = under_replicated(site).oldest.get(IMAGE)
    return entry.reason if entry else ''


def test_p8_replicas_of_a_dead_site_are_recreated_elsewhere(start):
    sites = start()
    paris = sites[0]
    for site in sites:
        site.agent.peer_table.dead_after = DEAD_AFTER_SECONDS
        # On a busy machine, a transfer takes longer than the timeout.
        site.agent.storage.health.backlogs = lambda: []
    manifest = paris.create(DATA, geo_policy='replicas', geo_replicas='2')
    wait(lambda: len(holders(sites, manifest)) == 2)
    (lost,) = (
        site for site in sites[1:] if has_complete_replica(site, manifest)
    )
    remaining = [site for site in sites if site is not lost]
    lost.agent.syncs.stop()
    lost.serving.stop()
    wait(lambda: len(holders(remaining, manifest)) == 2)
    assert lost.name not in chosen(paris).sites
    assert not membership.retired(paris.records.get('site', lost.name))
    wait(lambda: not under_replicated(paris).images)

    # The site returns with a surplus replica. It may be chosen again, but no
    # data is transferred.
    replica_sites = holders(sites, manifest)
    lost.serve(lost.port)
    wait(lambda: lost.name not in paris.agent.storage.placement._dead_sites)
    for sync in lost.agent.syncs.values():
        sync.pull_soon()
        assert sync.attempt()
    plan_all(paris)
    assert {*chosen(paris).sites} < replica_sites
    assert holders(sites, manifest) == replica_sites


def test_p8_a_chosen_site_that_never_downloads_is_excluded(start):
    """The site reports the most free space, and a zone of its own."""
    sites = start(lyon='moon')
    paris, lyon = sites[0], sites[3]
    lyon.agent.chunks.controller.fetches.submit = lambda image, request: None
    manifest = paris.create(DATA, geo_policy='replicas', geo_replicas='2')
    wait(lambda: chosen(paris) and 'lyon' in chosen(paris).sites)
    wait(lambda: 'lyon: waiting' in under_replication_reason(paris))
    entry = under_replicated(paris).oldest[IMAGE]
    assert (entry.healthy_replicas, entry.required_replicas) == (1, 2)
    paris.agent.peer_table.dead_after = DEAD_AFTER_SECONDS
    wait(lambda: len(holders(sites, manifest)) == 2)
    assert 'lyon' not in chosen(paris).sites
    wait(lambda: not under_replicated(paris).images)
    # The site is now excluded for other images too.
    uploads.create(
        paris.records,
        paris.store,
        'paris',
        OTHER,
        data_of(200_000),
        geo_policy='replicas',
    )
    paris.agent.sync_service.written()
    wait(lambda: chosen(paris, OTHER))
    assert 'lyon' not in chosen(paris, OTHER).sites


def test_p2_disk_damage_is_detected_and_repaired(start):
    sites = start()
    paris = sites[0]
    manifest = paris.create(DATA, geo_policy='replicas', geo_replicas='2')
    wait(lambda: len(holders(sites, manifest)) == 2)
    for site in sites:
        if has_complete_replica(site, manifest):
            site.agent.chunks.collector.collect()
            flip_data(site.store.directory.packs, DATA, 200_000)
            assert site.store.scrub(1 << 30).damaged == 1
            assert not has_complete_replica(site, manifest)
            # ``Scrubber`` does the same.
            site.agent.chunks.maintenance.task.wake()
            wait(lambda s=site: has_complete_replica(s, manifest))
    wait(lambda: not paris.agent.status().store.damaged)


def test_p9_under_replication_is_visible_at_every_site(start, monkeypatch):
    sites = start()
    paris, rennes = sites[:2]
    rennes.agent.chunks.controller.fetches.submit = lambda image, request: None
    paris.create(DATA, geo_policy='sites', geo_sites='rennes')
    wait(lambda: under_replicated(paris).images == 1)
    for site in sites:
        wait(lambda s=site: s.records.get('image', IMAGE))
        collect = site.agent.storage.cluster_progress.collect_progress
        wait(
            lambda a=collect: '1 of 2' in (a(ImageQuery(IMAGE)).missing or '')
        )
        agent = agents.Commands(site)
        found = operations.find_status(
            site.records, agent, IMAGE, site.name, ()
        )
        first = next(images._format_notes(found))
        assert '1 of 2 replicas are healthy' in first
        assert first.endswith(': rennes: waiting')
    # Only one site reports the image, which is not overdue yet.
    assert [under_replicated(site).images for site in sites] == [1, 0, 0, 0]
    assert not under_replicated(paris).overdue
    monkeypatch.setattr(placement_health, '_OVERDUE_SECONDS', 0)
    status = paris.agent.status()
    (found,) = (
        problem
        for problem in health.find_problems(status)
        if IMAGE in problem.text
    )
    assert found.level is health.Level.WARNING
    assert '1 of 2 replicas, since' in found.text
    samples = {
        sample.name: sample.value
        for metric in StatusCollector(lambda: status).collect()
        for sample in metric.samples
    }
    assert samples['glance_geo_under_replicated_overdue_images'] == 1
    assert samples['glance_geo_unavailable_images'] == 0
