# SPDX-License-Identifier: Apache-2.0
"""Replica site selection, tested without a network."""

from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core import decisions
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import validation
from glance_geo.core.replicas.model import PullStatus, Replica, ReplicaState
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.placement import controller, exclusions
from glance_geo.replication.placement.controller import PlacementController
from tests.support.coordination import coordinator

GIB = 1 << 30


def name_of(number):
    return f'00000000-0000-4000-8000-{number:012}'


class World:
    """Sites that share one record store but measure their own distances."""

    def __init__(self, **free):
        self.log = RecordStore(MemoryBackend(), 'paris')
        self.sites = list(free)
        for site, free_bytes in free.items():
            site_info = {'name': site, 'node': f'{site}/{site}', 'zone': 'eu'}
            self.log.update(
                'site',
                site,
                lambda _, site_info=site_info, free_bytes=free_bytes: {
                    'site': {**site_info, 'reads': 1, 'free': free_bytes}
                },
            )

    def decider(self, site, silent=(), **distances):
        syncs = {
            other: SimpleNamespace(
                reachable=other not in silent,
                distance=distances.get(other),
                is_gossip_peer=True,
            )
            for other in self.sites
            if other != site
        }
        return PlacementController(coordinator(site, self.log, syncs))

    def create(self, number, size, **properties):
        image = name_of(number)
        uploads.record(
            self.log,
            'paris',
            image,
            number.to_bytes(32, 'big'),
            size,
            geo_policy='replicas',
            **properties,
        )
        return image

    def follow(self, *placers):
        """Pass all records to the controllers and count the new decisions."""
        records = list(self.log.replication.newer({}))
        for placer in placers:
            for record in records:
                if record.kind in ('site', 'placement'):
                    placer.record_changed(record)
            for record in records:
                if record.kind == 'image':
                    placer.image_changed(record, read_image_info(record))
        return sum(placer.run_once() for placer in placers)

    def chosen(self, image):
        return decisions.replica_set_of(self.log.get('placement', image))


def test_p9_space_of_deleted_images_is_available_again():
    # Free space is advertised in steps, so small changes are invisible.
    world = World(paris=100 * GIB, rennes=8 * GIB)
    placer = world.decider('paris')
    for number in range(4):
        image = world.create(number, 3 * GIB)
        world.follow(placer)
        assert world.chosen(image).sites == ('paris', 'rennes')
        deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
        world.log.update('image', image, lambda _, change=deletion: change)
        world.follow(placer)
        assert world.chosen(image) is None


def test_p9_substitute_coordinator_does_not_move_replicas_back_and_forth():
    names = ('paris', 'rennes', 'nantes', 'lyon', 'brest')
    world = World(**dict.fromkeys(names, 100 * GIB))
    image = next(
        image
        for image in (world.create(n, GIB) for n in range(99))
        if replica_set.coordinator_site(image, 'paris', names, {'paris'})
        == 'rennes'
    )
    # Only the link between these two sites is down. No coordinates are
    # published yet, so each site estimates the distance between two others as
    # the path through itself.
    paris = world.decider(
        'paris', {'rennes'}, rennes=0.1, nantes=0.01, lyon=0.05, brest=0.2
    )
    rennes = world.decider(
        'rennes', {'paris'}, paris=0.1, nantes=0.05, lyon=0.1, brest=0.05
    )
    selections = []
    for _ in range(4):
        world.follow(paris)
        selections.append(world.chosen(image).sites)
        world.follow(rennes)
        selections.append(world.chosen(image).sites)
    assert len({*selections}) == 1


def test_p9_next_coordinator_probes_the_home():
    names = ('paris', 'rennes', 'nantes', 'lyon')
    world = World(**dict.fromkeys(names, 100 * GIB))
    image = world.create(1, GIB)
    successor = replica_set.coordinator_site(image, 'paris', names, {'paris'})
    probed = []
    for site in names[1:]:
        placer = world.decider(site)
        # In a large cloud, a site gossips with only a few peers.
        home = placer._peers['paris']
        home.is_gossip_peer, home.reachable = False, None
        home.schedule_probe = lambda site=site: probed.append(site)
        assert not world.follow(placer)
    assert probed == [successor]
    assert world.follow(world.decider(successor, {'paris'})) == 1
    # Once a decision exists, no probe is needed.
    placer = world.decider(successor)
    placer._peers['paris'].is_gossip_peer = False
    placer._peers['paris'].schedule_probe = lambda: probed.append('again')
    assert not world.follow(placer)
    assert probed == [successor]


def test_p9_duplicate_site_counts_as_one_replica():
    names = ('paris', 'rennes', 'nantes', 'lyon')
    world = World(**dict.fromkeys(names, 100 * GIB))
    image = world.create(1, GIB, geo_replicas='3')
    lie = ReplicaSet(('paris', 'rennes', 'rennes'), 'so it is', 3)
    world.log.update(
        'placement',
        image,
        lambda _: {replica_set.FIELD: replica_set.to_document(lie)},
    )
    world.follow(world.decider('paris'))
    assert len({*world.chosen(image).sites}) == 3


def test_distances_are_computed_once_for_successive_images(monkeypatch):
    measured = []
    make = controller.Planner
    monkeypatch.setattr(
        controller,
        'Planner',
        lambda *arguments: measured.append(arguments) or make(*arguments),
    )
    world = World(paris=9 * GIB, rennes=9 * GIB, nantes=4 * GIB)
    placer = world.decider('paris', rennes=0.01, nantes=0.1)
    selections = []
    for number in range(3):
        image = world.create(number, 3 * GIB)
        world.follow(placer)
        selections.append(world.chosen(image).sites)
    assert len(measured) == 1
    # Each decision uses the current free space.
    assert selections.count(('nantes', 'paris')) == 1
    assert selections.count(('paris', 'rennes')) == 2
    world.log.update('site', 'nantes', lambda _: {'leaving': True})
    world.create(9, GIB)
    world.follow(placer)
    assert len(measured) == 2


@pytest.mark.parametrize('copies', ['9' * 5000, '2\n'])
def test_p9_decision_reason_is_always_valid(copies):
    # Glance's own SQL API lets users set any value.
    world = World(paris=100 * GIB, rennes=100 * GIB)
    image = world.create(1, GIB, geo_replicas=copies)
    world.follow(world.decider('paris'))
    assert world.chosen(image)
    validation.check_record(world.log.get('placement', image))


def test_p8_briefly_full_site_is_selected_again_after_backoff(monkeypatch):
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(exclusions, 'time', clock)
    world = World(paris=100 * GIB, rennes=100 * GIB)
    placer, image = world.decider('paris'), world.create(1, GIB)
    world.follow(placer)
    pull = PullStatus(ReplicaState.DOES_NOT_FIT)
    for seconds in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        for _ in range(2):  # A repeated report does not extend the backoff.
            placer.report_changed(
                Replica(image, 'rennes', 'rennes/rennes', '', pull=pull)
            )
        clock.now += seconds - 1
        world.follow(placer)
        assert world.chosen(image).sites == ('paris',)
        clock.now += 1
        world.follow(placer)
        assert world.chosen(image).sites == ('paris', 'rennes')
