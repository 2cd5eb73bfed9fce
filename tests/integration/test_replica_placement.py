# SPDX-License-Identifier: Apache-2.0
"""``geo_policy=replicas``: one site chooses the replica set, all sites apply
it, and every site can show the reason (P9).
"""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas import replica_status
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.placement_sites import chosen, holders, plan_all, starting

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def start(tmp_path, authority, monkeypatch):
    """Return a function that starts sites with the given free space."""

    def prepare(site, free_space):
        free = free_space.get(site.name, 1 << 40)
        site.reconfigure(free_bytes=lambda: free)

    with starting(tmp_path, authority, monkeypatch, prepare) as start:
        yield start


def test_p9_the_requested_number_of_replicas_is_placed(start):
    sites = start()
    paris = sites[0]
    data = data_of(300_000)
    manifest = paris.create(data, geo_policy='replicas', geo_replicas='2')
    wait(lambda: len(holders(sites, manifest)) == 2)
    for site in sites:
        wait(lambda s=site: chosen(s) == chosen(paris))
    replica_set = chosen(paris)
    assert holders(sites, manifest) == {*replica_set.sites}
    assert replica_set.reason.startswith(
        'geo_replicas=2: the farthest site is '
    )
    # Every site can show the reason, and other sites can read the image.
    other = next(site for site in sites if site.name not in replica_set.sites)
    statuses = {
        replica.site: (replica.placement, replica.reason)
        for replica in replica_status.list_replicas(
            other.records,
            read_image_info(other.records.get('image', IMAGE)),
            replica_status.members(other.records, ()),
        )
    }
    assert statuses[other.name] == (
        'allowed',
        f'{replica_set.reason}; downloaded to this site when it is read',
    )
    assert {statuses[site] for site in replica_set.sites} == {
        ('required', replica_set.reason)
    }
    assert read(other, manifest) == data
    # Neither cached replicas nor a periodic check change the replica set.
    before = paris.records.get('placement', IMAGE)
    for site in sites:
        plan_all(site)
    assert paris.records.get('placement', IMAGE) == before


def test_p9_the_replica_set_follows_policy_changes(start):
    sites = start()
    manifest = sites[0].create(
        data_of(300_000), geo_policy='replicas', geo_replicas='1'
    )
    wait(lambda: chosen(sites[0]))
    assert chosen(sites[0]).sites == ('paris',)
    # Any site can request more replicas. The home chooses the sites.
    sites[2].place(geo_replicas='3')
    wait(lambda: len(holders(sites, manifest)) == 3)
    sites[2].place(geo_policy='local')
    for site in sites:
        wait(lambda s=site: chosen(s) is None)


def test_p9_placement_respects_zones_and_free_space(start):
    sites = start(rennes=0)
    manifest = sites[0].create(
        data_of(300_000),
        geo_policy='replicas',
        geo_replicas='4',
        geo_zones='paris,rennes,nantes',
    )
    wait(lambda: holders(sites, manifest) == {'paris', 'nantes'})
    replica_set = chosen(sites[0])
    assert (replica_set.sites, replica_set.shortfall) == (
        ('nantes', 'paris'),
        2,
    )
    assert '2 more not placed: no other eligible site' in replica_set.reason
    wait(lambda: sites[3].records.get('image', IMAGE))
    assert not sites[3].store.replicas()


def test_p9_another_site_is_chosen_if_the_image_does_not_fit(start):
    sites = start(nantes=1 << 27, lyon=0)  # so rennes is the first choice
    full = sites[1].agent.chunks.capacity

    def check(image_info, manifest, part):
        full.space_needed[image_info.image] = 1 << 60
        raise errors.InsufficientSpace('it takes more than there is')

    full.check = check
    manifest = sites[0].create(
        data_of(300_000), geo_policy='replicas', geo_replicas='2'
    )
    wait(lambda: holders(sites, manifest) == {'paris', 'nantes'})
    assert chosen(sites[0]).sites == ('nantes', 'paris')


def test_p9_a_replica_at_a_retired_site_is_replaced(start):
    sites = start()
    paris = sites[0]
    manifest = paris.create(
        data_of(300_000), geo_policy='replicas', geo_replicas='2'
    )
    wait(lambda: len(holders(sites, manifest)) == 2)
    (lost,) = {*chosen(paris).sites} - {'paris'}
    paris.records.update(
        'site', lost, lambda present: {'retired': {'by': 'paris', 'at': 1}}
    )
    paris.agent.sync_service.written()
    remaining = [site for site in sites if site.name != lost]
    wait(lambda: len(holders(remaining, manifest)) == 2)
    assert lost not in chosen(paris).sites


def test_p9_another_site_coordinates_while_the_home_is_down(start):
    sites = start()
    paris, *others = sites
    paris.agent.storage.placement.task.stop()
    manifest = paris.create(
        data_of(300_000), geo_policy='replicas', geo_replicas='3'
    )
    for site in others:
        wait(lambda s=site: s.records.get('image', IMAGE))
    assert chosen(others[0]) is None
    paris.serving.stop()
    paris.serving = None
    for site in others:
        site.agent.sync_service.written()
    wait(lambda: all(map(chosen, others)), 60)
    assert len(chosen(others[0]).sites) == 3
    assert not membership.retired(others[0].records.get('site', 'paris'))
    assert has_complete_replica(paris, manifest)


def test_sites_report_free_space_in_steps(start):
    paris = start()[0]
    publisher = paris.agent.contacts.publisher

    def told(free):
        paris.reconfigure(free_bytes=lambda: free)
        publisher.announce()
        return resolved_values(paris.records.get('site', 'paris'))['site'][
            'free'
        ]

    vector = paris.records.replication.vector()
    assert told((1 << 40) - (1 << 36)) == 1 << 40
    assert paris.records.replication.vector() == vector
    assert told(1 << 39) == 1 << 39
    assert told(1 << 20) == 0
