# SPDX-License-Identifier: Apache-2.0
"""``geo_policy=replicas``: one site decides who holds an image, all follow, and
everybody can see why (P9)."""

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
from tests.support.placement_sites import chosen, holders, starting

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def start(tmp_path, authority, monkeypatch):
    """Return what starts some sites, each with so much room."""

    def prepare(site, room):
        free = room.get(site.name, 1 << 40)
        site.agent.contacts.publisher.free = lambda: free

    with starting(tmp_path, authority, monkeypatch, prepare) as start:
        yield start


def test_p9_as_many_sites_hold_it_as_were_asked_for(start):
    sites = start()
    paris = sites[0]
    data = data_of(300_000)
    manifest = paris.create(data, geo_policy='replicas', geo_replicas='2')
    wait(lambda: len(holders(sites, manifest)) == 2)
    for site in sites:
        wait(lambda s=site: chosen(s) == chosen(paris))
    found = chosen(paris)
    assert holders(sites, manifest) == {*found.sites}
    assert found.reason.startswith('geo_replicas=2: the farthest site is ')
    # All can tell why, and others may read it.
    other = next(site for site in sites if site.name not in found.sites)
    told = {
        place.site: (place.placement, place.reason)
        for place in replica_status.list_replicas(
            other.records,
            read_image_info(other.records.get('image', IMAGE)),
            replica_status.members(other.records, ()),
        )
    }
    assert told[other.name] == (
        'allowed',
        f'{found.reason}; downloaded to this site when it is read',
    )
    assert {told[site] for site in found.sites} == {('required', found.reason)}
    assert read(other, manifest) == data
    # Copies that came so change no decision, and neither does time.
    before = paris.records.get('placement', IMAGE)
    for site in sites:
        site.agent.storage.placement._all_due = 0.0
        site.agent.storage.placement.run_once()
    assert paris.records.get('placement', IMAGE) == before


def test_p9_more_and_fewer_copies_and_none(start):
    sites = start()
    manifest = sites[0].create(
        data_of(300_000), geo_policy='replicas', geo_replicas='1'
    )
    wait(lambda: chosen(sites[0]))
    assert chosen(sites[0]).sites == ('paris',)
    # Anybody may ask for more; the home decides.
    sites[2].place(geo_replicas='3')
    wait(lambda: len(holders(sites, manifest)) == 3)
    sites[2].place(geo_policy='local')
    for site in sites:
        wait(lambda s=site: chosen(s) is None)


def test_p9_zones_and_room_are_kept(start):
    sites = start(rennes=0)
    manifest = sites[0].create(
        data_of(300_000),
        geo_policy='replicas',
        geo_replicas='4',
        geo_zones='paris,rennes,nantes',
    )
    wait(lambda: holders(sites, manifest) == {'paris', 'nantes'})
    found = chosen(sites[0])
    assert (found.sites, found.shortfall) == (('nantes', 'paris'), 2)
    assert '2 more not placed: no other eligible site' in found.reason
    wait(lambda: sites[3].records.get('image', IMAGE))
    assert not sites[3].store.replicas()


def test_p9_another_site_is_chosen_if_one_has_no_room_after_all(start):
    sites = start(nantes=1 << 27, lyon=0)  # so rennes is the first choice
    full = sites[1].agent.chunks.puller.capacity

    def check(bits, manifest, part):
        full.lacking[bits.image] = 1 << 60
        raise errors.InsufficientSpace('it takes more than there is')

    full.check = check
    manifest = sites[0].create(
        data_of(300_000), geo_policy='replicas', geo_replicas='2'
    )
    wait(lambda: holders(sites, manifest) == {'paris', 'nantes'})
    assert chosen(sites[0]).sites == ('nantes', 'paris')


def test_p9_a_copy_that_is_lost_with_its_site_is_replaced(start):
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
    paris.agent.exchange.written()
    left = [site for site in sites if site.name != lost]
    wait(lambda: len(holders(left, manifest)) == 2)
    assert lost not in chosen(paris).sites


def test_p9_another_site_decides_while_the_home_is_silent(start):
    sites = start()
    paris, *others = sites
    paris.agent.storage.placement.worker.stop()
    manifest = paris.create(
        data_of(300_000), geo_policy='replicas', geo_replicas='3'
    )
    for site in others:
        wait(lambda s=site: s.records.get('image', IMAGE))
    assert chosen(others[0]) is None
    paris.serving.stop()
    paris.serving = None
    for site in others:
        site.agent.exchange.written()
    wait(lambda: all(map(chosen, others)), 60)
    assert len(chosen(others[0]).sites) == 3
    assert not membership.retired(others[0].records.get('site', 'paris'))
    assert has_complete_replica(paris, manifest)


def test_sites_tell_their_room_in_steps(start):
    paris = start()[0]
    standing = paris.agent.contacts.publisher

    def told(free):
        standing.free = lambda: free
        standing.announce()
        return resolved_values(paris.records.get('site', 'paris'))['site'][
            'free'
        ]

    vector = paris.records.vector()
    assert told((1 << 40) - (1 << 36)) == 1 << 40
    assert paris.records.vector() == vector
    assert told(1 << 39) == 1 << 39
    assert told(1 << 20) == 0
