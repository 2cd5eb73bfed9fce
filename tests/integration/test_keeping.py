# SPDX-License-Identifier: Apache-2.0
"""Copies are kept: where fewer good ones are left than were asked for, others
are made without anybody asking, and it is said what is missing (P8, P9)."""

from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.cmd import images
from glance_geo.core import health
from glance_geo.operations import images as operations
from glance_geo.replication.cluster import membership
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.placement import health as placement_health
from tests.support import agents
from tests.support.agents import IMAGE, data_of, has_complete_replica, wait
from tests.support.packs import flip_data
from tests.support.placement_sites import chosen, holders, starting

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
OTHER = '11111111-2222-3333-4444-666666666666'
DATA = data_of(300_000)
PATIENCE = 1.5


@pytest.fixture
def start(tmp_path, authority, monkeypatch):
    """Return what starts some sites.

    :param zones: those that some of them say they are in, and they have room
        without end
    """
    monkeypatch.setattr(placement_health, '_CHECK_SECONDS', 0.2)

    def prepare(site, zones):
        standing = site.agent.contacts.publisher
        standing.zone = zones.get(site.name, 'eu')
        free = 1 << 60 if site.name in zones else 1 << 40
        standing.free = lambda: free
        site.agent.sync_service.dead_sites.dead_after = 0

    with starting(tmp_path, authority, monkeypatch, prepare) as start:
        yield start


def missing(site):
    return site.agent.status()['under_replicated']


def why(site):
    """Return why the image lacks copies."""
    return missing(site)['oldest'].get(IMAGE, {}).get('reason', '')


def test_p8_copies_of_a_site_that_stays_silent_are_made_elsewhere(start):
    sites = start()
    paris = sites[0]
    for site in sites:
        site.agent.sync_service.dead_sites.dead_after = PATIENCE
        # On a busy machine a copy takes longer than that.
        site.agent.storage.health._release_entry = lambda image, site: None
    manifest = paris.create(DATA, geo_policy='replicas', geo_replicas='2')
    wait(lambda: len(holders(sites, manifest)) == 2)
    (lost,) = (
        site for site in sites[1:] if has_complete_replica(site, manifest)
    )
    left = [site for site in sites if site is not lost]
    lost.agent.syncs.stop()
    lost.serving.stop()
    wait(lambda: len(holders(left, manifest)) == 2)
    assert lost.name not in chosen(paris).sites
    assert not membership.retired(paris.records.get('site', lost.name))
    wait(lambda: not missing(paris)['images'])

    # It comes back with one copy too many, and nothing is sent for that: it is
    # chosen again at most.
    having = holders(sites, manifest)
    lost.serve(lost.port)
    wait(lambda: lost.name not in paris.agent.storage.placement.dead_sites)
    paris.agent.storage.placement._replan_all()
    for sync in lost.agent.syncs.values():
        sync.pull_soon()
        assert sync.attempt()
    wait(lambda: not paris.agent.storage.placement._due)
    assert {*chosen(paris).sites} < having
    assert holders(sites, manifest) == having


def test_p8_who_takes_all_and_brings_nothing_is_given_up(start):
    """It says that it has more room than all others, in a zone of its own."""
    sites = start(lyon='moon')
    paris, lyon = sites[0], sites[3]
    lyon.agent.chunks.puller.enqueue = lambda *image, **more: None
    manifest = paris.create(DATA, geo_policy='replicas', geo_replicas='2')
    wait(lambda: chosen(paris) and 'lyon' in chosen(paris).sites)
    wait(lambda: 'lyon: waiting' in why(paris))
    found = missing(paris)['oldest'][IMAGE]
    assert (found['healthy_replicas'], found['required_replicas']) == (1, 2)
    paris.agent.sync_service.dead_sites.dead_after = PATIENCE
    wait(lambda: len(holders(sites, manifest)) == 2)
    assert 'lyon' not in chosen(paris).sites
    wait(lambda: not missing(paris)['images'])
    # Nor does it get any other image now.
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


def test_p2_what_a_disk_damaged_is_found_and_comes_again(start):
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
            # As ``Scrubber`` has it done.
            site.agent.chunks.maintenance.worker.wake()
            wait(lambda s=site: has_complete_replica(s, manifest))
    wait(lambda: not paris.agent.status()['store']['damaged'])


def test_p9_what_lacks_copies_is_told_everywhere(start, monkeypatch):
    sites = start()
    paris, rennes = sites[:2]
    rennes.agent.chunks.puller.enqueue = lambda *image, **more: None
    paris.create(DATA, geo_policy='sites', geo_sites='rennes')
    wait(lambda: missing(paris)['images'] == 1)
    for site in sites:
        wait(lambda s=site: s.records.get('image', IMAGE))
        asked = site.agent.storage.cluster_progress.collect_progress
        wait(
            lambda a=asked: '1 of 2' in (a({'image': IMAGE})['missing'] or '')
        )
        agent = SimpleNamespace(call=lambda path, its, a=asked: a(its))
        found = operations.find_status(
            site.records, agent, IMAGE, site.name, ()
        )
        first = next(images._format_notes(found))
        assert '1 of 2 replicas are healthy' in first
        assert first.endswith(': rennes: waiting')
    # One site alone reports it, and not what is on its way.
    assert [missing(site)['images'] for site in sites] == [1, 0, 0, 0]
    assert not missing(paris)['overdue']
    monkeypatch.setattr(placement_health, '_LONG_SECONDS', 0)
    status = paris.agent.status()
    (found,) = (
        each for each in health.find_problems(status) if IMAGE in each.text
    )
    assert found.level is health.Level.WARNING
    assert '1 of 2 replicas, since' in found.text
    told = {
        sample.name: sample.value
        for metric in StatusCollector(lambda: status).collect()
        for sample in metric.samples
    }
    assert told['glance_geo_under_replicated_overdue_images'] == 1
    assert told['glance_geo_unavailable_images'] == 0
