# SPDX-License-Identifier: Apache-2.0
"""Sites decide who holds an image, without a network between them."""

from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.core import decisions
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import State
from glance_geo.core.placement import replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import validation
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.placement import controller, exclusions
from glance_geo.replication.placement.controller import PlacementController
from tests.support.coordination import coordinator

GIB = 1 << 30


def name_of(number):
    return f'00000000-0000-4000-8000-{number:012}'


class World:
    """Sites that know the same, and are so far from each other as each of
    them measures."""

    def __init__(self, **free):
        self.log = RecordStore(MemoryBackend(), 'paris')
        self.sites = list(free)
        for site, its in free.items():
            said = {'name': site, 'node': f'{site}/{site}', 'zone': 'eu'}
            self.log.update(
                'site',
                site,
                lambda _, said=said, its=its: {
                    'site': {**said, 'reads': 1, 'free': its}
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

    def follow(self, *deciders):
        """Show them all that there is; return how many decisions are new."""
        records = list(self.log.newer({}))
        for decider in deciders:
            for record in records:
                if record.kind in ('site', 'placement'):
                    decider.record_changed(record)
            for record in records:
                if record.kind == 'image':
                    decider.image_changed(record, read_image_info(record))
        return sum(decider.run_once() for decider in deciders)

    def chosen(self, image):
        return decisions.replica_set_of(self.log.get('placement', image))


def test_p9_room_for_images_that_are_gone_is_there_again():
    # Sites tell their room in steps: what comes and goes does not show.
    world = World(paris=100 * GIB, rennes=8 * GIB)
    decider = world.decider('paris')
    for number in range(4):
        image = world.create(number, 3 * GIB)
        world.follow(decider)
        assert world.chosen(image).sites == ('paris', 'rennes')
        deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
        world.log.update('image', image, lambda _, its=deletion: its)
        world.follow(decider)
        assert world.chosen(image) is None


def test_p9_who_stands_in_for_the_home_does_not_move_copies_back_and_forth():
    names = ('paris', 'rennes', 'nantes', 'lyon', 'brest')
    world = World(**dict.fromkeys(names, 100 * GIB))
    image = next(
        image
        for image in (world.create(n, GIB) for n in range(99))
        if replica_set.coordinator_site(image, 'paris', names, {'paris'})
        == 'rennes'
    )
    # Only the link between these two is down. No position is told yet, so
    # each takes all others to be as far from each other as by way of itself.
    paris = world.decider(
        'paris', {'rennes'}, rennes=0.1, nantes=0.01, lyon=0.05, brest=0.2
    )
    rennes = world.decider(
        'rennes', {'paris'}, paris=0.1, nantes=0.05, lyon=0.1, brest=0.05
    )
    found = []
    for _ in range(4):
        world.follow(paris)
        found.append(world.chosen(image).sites)
        world.follow(rennes)
        found.append(world.chosen(image).sites)
    assert len({*found}) == 1


def test_p9_who_is_next_finds_out_that_the_home_is_silent():
    names = ('paris', 'rennes', 'nantes', 'lyon')
    world = World(**dict.fromkeys(names, 100 * GIB))
    image = world.create(1, GIB)
    heir = replica_set.coordinator_site(image, 'paris', names, {'paris'})
    asked = []
    for site in names[1:]:
        decider = world.decider(site)
        # Where there are many sites, most exchange with few of them.
        home = decider._syncs['paris']
        home.is_gossip_peer, home.reachable = False, None
        home.ask_soon = lambda site=site: asked.append(site)
        assert not world.follow(decider)
    assert asked == [heir]
    assert world.follow(world.decider(heir, {'paris'})) == 1
    # Once there is a decision, there is nothing to find out.
    decider = world.decider(heir)
    decider._syncs['paris'].is_gossip_peer = False
    decider._syncs['paris'].ask_soon = lambda: asked.append('again')
    assert not world.follow(decider)
    assert asked == [heir]


def test_p9_a_site_that_is_named_twice_is_one_copy():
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


def test_distances_are_worked_out_once_for_images_that_come_one_by_one(
    monkeypatch,
):
    measured = []
    make = controller.Planner
    monkeypatch.setattr(
        controller,
        'Planner',
        lambda *given: measured.append(given) or make(*given),
    )
    world = World(paris=9 * GIB, rennes=9 * GIB, nantes=4 * GIB)
    decider = world.decider('paris', rennes=0.01, nantes=0.1)
    found = []
    for number in range(3):
        image = world.create(number, 3 * GIB)
        world.follow(decider)
        found.append(world.chosen(image).sites)
    assert len(measured) == 1
    # The room is that of each moment.
    assert found.count(('nantes', 'paris')) == 1
    assert found.count(('paris', 'rennes')) == 2
    world.log.update('site', 'nantes', lambda _: {'leaving': True})
    world.create(9, GIB)
    world.follow(decider)
    assert len(measured) == 2


@pytest.mark.parametrize('copies', ['9' * 5000, '2\n'])
def test_p9_every_site_takes_the_reason_of_a_decision(copies):
    # Glance's own SQL API lets users set anything.
    world = World(paris=100 * GIB, rennes=100 * GIB)
    image = world.create(1, GIB, geo_replicas=copies)
    world.follow(world.decider('paris'))
    assert world.chosen(image)
    validation.check_record(world.log.get('placement', image))


def test_p8_a_site_that_had_no_room_for_a_moment_is_soon_chosen_again(
    monkeypatch,
):
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(exclusions, 'time', clock)
    world = World(paris=100 * GIB, rennes=100 * GIB)
    decider, image = world.decider('paris'), world.create(1, GIB)
    world.follow(decider)
    pull = {'state': State.DOES_NOT_FIT}
    for seconds in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        for _ in range(2):  # To hear it twice makes it no longer.
            decider.report_changed(
                {'image': image, 'site': 'rennes', 'pull': pull}
            )
        clock.now += seconds - 1
        world.follow(decider)
        assert world.chosen(image).sites == ('paris',)
        clock.now += 1
        world.follow(decider)
        assert world.chosen(image).sites == ('paris', 'rennes')
