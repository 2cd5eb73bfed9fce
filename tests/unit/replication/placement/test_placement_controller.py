# SPDX-License-Identifier: Apache-2.0
"""Replica site selection, tested in simulated time without a network."""

import pytest
from geolab import uploads

from glance_geo.core import coordinates, decisions
from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.placement import plan, replica_set
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import validation
from glance_geo.core.replicas.model import PullStatus, Replica, ReplicaState
from glance_geo.operations import placement
from glance_geo.replication.placement import controller
from tests.support.agents.placement_nodes import DAY, MINUTE, PlacementNode
from tests.support.records.stored_records import memory_store

GIB = 1 << 30
NAMES = ('paris', 'rennes', 'nantes', 'lyon', 'brest')


def name_of(number):
    return f'00000000-0000-4000-8000-{number:012}'


class World:
    """Sites that share one record store but measure their own distances."""

    def __init__(self, **free):
        self.log = memory_store('paris')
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

    def decider(self, site, silent=(), **rtts):
        return PlacementNode(site, self.log, silent, **rtts)

    def locate(self, **places):
        """Publish network coordinates: milliseconds on a straight line."""
        for site, place in places.items():
            position = coordinates.encode_position(
                coordinates.Position(place / 1000, 0, 0.001)
            )
            self.change_site(site, position=position)

    def change_site(self, name, **fields):
        self.log.update('site', name, lambda _: fields)

    def delete(self, image):
        deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
        self.log.update('image', image, lambda _: deletion)

    def report_complete(self, image, site):
        node = f'{site}/{site}'
        (manifest,) = read_image_info(self.log.get('image', image)).manifests
        report = {
            'image': image,
            'site': site,
            'node': node,
            'manifest': manifest.hex(),
            'here': 4,
            'total': 4,
            'stored': GIB,
        }
        self.log.update(
            'holding', report_id(image, node), lambda _: {'holding': report}
        )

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

    def chosen(self, image):
        return decisions.replica_set_of(self.log.get('placement', image))


def test_p9_space_of_deleted_images_is_available_again():
    # Free space is advertised in steps, so small changes are invisible.
    world = World(paris=100 * GIB, rennes=8 * GIB)
    placer = world.decider('paris')
    for number in range(4):
        image = world.create(number, 3 * GIB)
        placer.follow()
        assert world.chosen(image).sites == ('paris', 'rennes')
        world.delete(image)
        placer.follow()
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
        paris.follow()
        selections.append(world.chosen(image).sites)
        rennes.follow()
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
        home = placer.peers['paris']
        home.is_gossip_peer, home.reachable = False, None
        home.tried = placer.clock.monotonic()  # No hourly probe is due.
        home.schedule_probe = lambda site=site: probed.append(site)
        assert not placer.follow()
    assert probed == [successor]
    assert world.decider(successor, {'paris'}).follow() == 1
    # Once a decision exists, no probe is needed.
    placer = world.decider(successor)
    placer.peers['paris'].is_gossip_peer = False
    placer.peers['paris'].tried = placer.clock.monotonic()
    placer.peers['paris'].schedule_probe = lambda: probed.append('again')
    assert not placer.follow()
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
    world.decider('paris').follow()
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
        placer.follow()
        selections.append(world.chosen(image).sites)
    assert len(measured) == 1
    # Each decision uses the current free space.
    assert selections.count(('nantes', 'paris')) == 1
    assert selections.count(('paris', 'rennes')) == 2
    world.log.update('site', 'nantes', lambda _: {'leaving': True})
    world.create(9, GIB)
    placer.follow()
    assert len(measured) == 2


@pytest.mark.parametrize('copies', ['9' * 5000, '2\n'])
def test_p9_decision_reason_is_always_valid(copies):
    # Glance's own SQL API lets users set any value.
    world = World(paris=100 * GIB, rennes=100 * GIB)
    image = world.create(1, GIB, geo_replicas=copies)
    world.decider('paris').follow()
    assert world.chosen(image)
    validation.check_record(world.log.get('placement', image))


def test_p8_briefly_full_site_is_selected_again_after_backoff():
    world = World(paris=100 * GIB, rennes=100 * GIB)
    placer, image = world.decider('paris'), world.create(1, GIB)
    placer.follow()
    pull = PullStatus(ReplicaState.DOES_NOT_FIT)
    for seconds in (30, 60, 120, 240, 480, 960, 1920, 3600, 3600):
        for _ in range(2):  # A repeated report does not extend the backoff.
            placer.controller.report_changed(
                Replica(image, 'rennes', 'rennes/rennes', '', pull=pull)
            )
        placer.follow(seconds - 1)
        placer.check_now()
        assert world.chosen(image).sites == ('paris',)
        placer.follow(1)
        placer.check_now()
        assert world.chosen(image).sites == ('paris', 'rennes')


# -- restarts ----------------------------------------------------------------
@pytest.fixture
def world():
    return World(**dict.fromkeys(NAMES, 100 * GIB))


@pytest.mark.parametrize('silent', [(), ('brest',), ('lyon',)])
def test_p5_restart_before_coordinates_exist_moves_no_replica(world, silent):
    images = [world.create(number, GIB) for number in range(8)]
    rtts = {'rennes': 0.03, 'nantes': 0.04, 'lyon': 0.2, 'brest': 0.05}
    assert world.decider('paris', **rtts).follow() == len(images)
    # The new process has other measurements, and none for one site.
    restarted = world.decider(
        'paris', silent, rennes=0.03, nantes=0.04, lyon=0.03
    )
    assert not restarted.follow(30 * MINUTE)


@pytest.mark.parametrize('reachable', [False, None])
def test_p5_replica_moves_to_a_nearer_site_only_if_it_responds(
    world, reachable
):
    world.locate(paris=0, rennes=5, nantes=10, brest=15, lyon=300)
    image = world.create(1, GIB)
    world.decider('paris').follow()
    assert world.chosen(image).sites == ('lyon', 'paris')
    world.locate(lyon=15, brest=300)
    restarted = world.decider('paris')
    brest = restarted.peers['brest']
    brest.reachable, brest.is_gossip_peer = reachable, False
    brest.tried = restarted.clock.monotonic()
    assert not restarted.follow(30 * MINUTE)
    assert brest.probe_due == (reachable is None)
    brest.reachable = True
    assert restarted.follow(11 * MINUTE) == 1
    assert world.chosen(image).sites == ('brest', 'paris')


@pytest.fixture
def other_zone(world):
    """Return a node, and an image that is assigned to lyon for its zone."""
    site = {'name': 'lyon', 'node': 'lyon/lyon', 'zone': 'moon', 'reads': 1}
    world.change_site('lyon', site={**site, 'free': 100 * GIB})
    placer, image = world.decider('paris'), world.create(1, GIB)
    world.report_complete(image, 'paris')
    placer.follow()
    assert 'lyon' in world.chosen(image).sites
    return placer, image


@pytest.mark.parametrize('days', [8, -31], ids=['expiry', 'clock correction'])
def test_p8_stalled_site_stays_excluded_after_a_restart(
    world, other_zone, days
):
    placer, image = other_zone
    assert not placer.follow(DAY - MINUTE)
    assert placer.follow(5 * MINUTE) == 1
    (replacement,) = {*world.chosen(image).sites} - {'paris'}
    assert replacement != 'lyon'
    world.report_complete(image, replacement)
    restarted = world.decider('paris')
    assert not restarted.follow(30 * MINUTE)
    restarted.clock.skew += days * DAY
    assert restarted.follow(11 * MINUTE) == 1
    assert 'lyon' in world.chosen(image).sites
    assert not world.log.local_state.get('stalled_sites')


def test_p8_dead_site_stays_replaced_after_a_restart(world, other_zone):
    placer, image = other_zone
    world.report_complete(image, 'lyon')
    placer.peers['lyon'].reachable = False
    assert not placer.follow(DAY - MINUTE)
    assert placer.follow(5 * MINUTE) == 1
    assert 'lyon' not in world.chosen(image).sites
    restarted = world.decider('paris')
    restarted.peers['lyon'].reachable = None
    assert not restarted.follow(30 * MINUTE)


# -- the loop ----------------------------------------------------------------
def test_only_the_leader_plans_and_a_new_leader_catches_up(world):
    placer, image = world.decider('paris'), world.create(1, GIB)
    placer.leads = False
    assert not placer.follow(5 * MINUTE)
    placer.leads = True
    assert placer.follow(MINUTE) == 1
    assert len(world.chosen(image).sites) == 2


def test_batches_share_the_free_space(monkeypatch):
    monkeypatch.setattr(controller, '_BATCH_SIZE', 2)
    world = World(paris=100 * GIB, rennes=3 * GIB)
    images = [world.create(number, GIB) for number in range(7)]
    assert world.decider('paris').follow() == 7
    assert sum('rennes' in world.chosen(each).sites for each in images) == 3


def test_p9_explanation_shows_the_executed_plan(world, monkeypatch):
    executed, plan_placement = {}, plan.plan_placement

    def record_plan(observation, now):
        actions = plan_placement(observation, now)
        for action in actions:
            if isinstance(action, plan.AssignSites):
                executed[action.image] = action.replica_set
        return actions

    monkeypatch.setattr(plan, 'plan_placement', record_plan)
    images = [
        world.create(count, GIB, geo_replicas=str(count))
        for count in range(1, 7)
    ]
    placer = world.decider('paris')
    for leaving in (False, True):
        world.change_site('lyon', leaving=leaving)
        assert placer.follow()
        assert leaving != any(
            'lyon' in world.chosen(each).sites for each in images
        )
        for image in images:
            explained = placement.explain(
                world.log, world.log.get('image', image), ()
            )
            assert {
                site: decision.reason
                for site, decision in explained.items()
                if decision.required
            } == dict.fromkeys(executed[image].sites, executed[image].reason)


def test_p9_state_ends_with_the_image_and_the_site(world, other_zone):
    placer, image = other_zone
    pull = PullStatus(ReplicaState.DOES_NOT_FIT)
    placer.controller.report_changed(
        Replica(image, 'lyon', 'lyon/lyon', '', pull=pull)
    )
    placer.follow(3 * MINUTE)
    assert placer.health.status().images == 1
    world.change_site('lyon', retired={'by': 'paris', 'at': 1})
    world.delete(image)
    placer.follow(10)
    assert placer.health.status().images == 0
    placer.follow(2 * MINUTE)
    state = placer.controller
    assert not (state._summaries or state._queue or placer.monitor._findings)
    assert not (state._exclusions._by_image or placer.health._stall_timers)
    assert 'lyon' not in state._reservations
    assert not any(each.by_image for each in state._reservations.values())


def test_p9_substitute_stops_reporting_when_the_home_is_back(world):
    image = world.create(1, GIB)
    site = replica_set.coordinator_site(image, 'paris', NAMES, {'paris'})
    substitute = world.decider(site, {'paris'})
    substitute.follow(2 * MINUTE)
    assert substitute.health.status().images == 1
    substitute.peers['paris'].reachable = True
    substitute.follow(2 * MINUTE)
    assert substitute.health.status().images == 0


def test_p9_substitute_reports_again_after_losing_the_majority(monkeypatch):
    world = World(paris=9 * GIB, rennes=9 * GIB, nantes=9 * GIB)
    image = world.create(1, GIB)
    site = replica_set.coordinator_site(image, 'paris', world.sites, {'paris'})
    (third,) = set(world.sites) - {'paris', site}
    substitute = world.decider(site, {'paris'})
    monkeypatch.setattr(
        substitute.peers, 'update_downtimes', lambda sites: {'paris': DAY}
    )
    for is_reachable in (True, False, True):
        substitute.peers[third].reachable = is_reachable
        substitute.follow(2 * MINUTE)
        assert substitute.health.status().images == int(is_reachable)
