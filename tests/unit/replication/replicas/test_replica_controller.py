# SPDX-License-Identifier: Apache-2.0
"""The replica controller and its fetch queue, in simulated time."""

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.replicas import fetch_order
from glance_geo.core.replicas.fetch_order import Obstacle
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.replicas.plan import LocalReplica
from glance_geo.operations import prefetch
from glance_geo.replication.replicas.controller import (
    ReplicaBackend,
    ReplicaController,
)
from glance_geo.replication.runtime.backoff import Backoff
from tests.support.records.stored_records import memory_store

LARGE = fetch_order.LARGE_BYTES + 1
IMAGES = [f'11111111-2222-3333-4444-{n:012}' for n in range(8)]
A = IMAGES[0]
B = IMAGES[1]
C = IMAGES[2]


class Node(ReplicaBackend):
    """A backend whose fetches take ten seconds, with its controller.

    :ivar obstacles: image ID -> the obstacle or exception of its fetch
    :ivar sources: image ID -> the sites that have it; by default, paris
    :ivar lookup_seconds: image ID -> the time for finding its sources
    """

    def __init__(self, runtime):
        self.clock = runtime.clock
        self.records = memory_store('rennes')
        self.complete, self.attempts, self.forgotten = [], [], []
        self.obstacles, self.sources, self.lookup_seconds = {}, {}, {}
        self.throttled_sites, self.links = set(), {}
        self.controller = ReplicaController(
            runtime, 'replicas', 'rennes', self.records, self, Backoff(5.0)
        )
        self.fetches = self.controller.fetches
        self.controller.start()

    def create(self, image, size=1000, policy='everywhere', deadline=None):
        uploads.record(
            self.records, 'paris', image, b'\1' * 32, size, geo_policy=policy
        )
        if deadline is not None:
            prefetch.request_images(
                self.records,
                [self.records.get('image', image)],
                ['rennes'],
                PrefetchRequest(self.clock.time_us() * 2, deadline),
            )
        self.controller.reconcile_now(
            read_image_info(self.records.get('image', image))
        )

    def update(self, image, fields):
        self.records.update('image', image, lambda present: fields)
        self.controller.enqueue(image)

    def state(self, image):
        return self.fetches.status(image).state

    def observe(self, image_info):
        is_complete = image_info.image in self.complete
        return LocalReplica(() if is_complete else (image_info.image,))

    def release(self, image_info):
        pass

    def forget(self, image):
        self.forgotten.append(image)

    def throttled_links(self):
        return dict(self.links)

    def prepare(self, image_info, request):
        self.clock.sleep(self.lookup_seconds.get(image_info.image, 0))
        return self.sources.get(image_info.image, ['paris'])

    def fetch(self, image_info, request, is_cancelled):
        image = image_info.image
        self.attempts.append(image)
        obstacle = self.obstacles.get(image)
        if isinstance(obstacle, Exception):
            raise obstacle
        if obstacle is not None:
            return obstacle
        self.fetches.record_progress(image)
        for site in self.throttled_sites.intersection(
            self.sources.get(image, ['paris'])
        ):
            self.links[site] = image
        for _ in range(10):
            self.clock.sleep(1)
            if is_cancelled():
                return None
        self.complete.append(image)
        return None


@pytest.fixture
def node(runtime):
    return Node(runtime)


def test_a_converged_image_leaves_no_state(node, simulation):
    node.create(A)
    node.create(B, policy='on-demand')
    assert A in node.fetches and not node.attempts
    simulation.run(1)
    assert node.state(A) is ReplicaState.PULLING
    simulation.run(3600)
    assert node.attempts == node.complete == [A]
    assert not node.fetches and A not in node.controller.queue


def test_p9_a_failure_backs_off_and_stays_failed_until_data_arrives(
    node, simulation
):
    node.obstacles[A] = errors.ImageDataUnavailable('in detail', 'in brief')
    node.create(A)
    simulation.run(1)
    since = node.fetches.status(A).since
    simulation.run(1000)
    assert 7 <= len(node.attempts) <= 9
    report = node.fetches.pull_status(A)
    assert (report.state, report.since) == (ReplicaState.FAILED, since)
    assert report.error == 'in brief' and report.retry_seconds >= 320
    assert report.next_attempt > node.clock.time_us()
    # Reconciling again must not defeat the backoff.
    node.obstacles.clear()
    node.controller.enqueue(A)
    simulation.run(0.01)
    assert node.state(A) is ReplicaState.FAILED
    node.controller.retry_now()
    simulation.run(5)
    assert node.state(A) is ReplicaState.PULLING


def test_a_retry_during_an_attempt_is_not_lost(node, simulation):
    node.obstacles[A] = errors.ImageDataUnavailable('no source')
    node.lookup_seconds[A] = 1
    node.create(A)
    simulation.run(0.5)
    node.fetches.retry(A, immediately=True)
    simulation.run(2)
    assert node.attempts == [A, A]


def test_a_fetch_that_achieves_nothing_is_no_busy_loop(node, simulation):
    node.fetch = lambda *arguments: node.attempts.append(A)
    node.create(A)
    simulation.run(60)
    assert 3 <= len(node.attempts) <= 5


@pytest.mark.parametrize('when', ['queued', 'running', 'failed', 'paused'])
@pytest.mark.parametrize('how', ['deleted', 'not required', 'purged'])
def test_p9_the_state_of_a_fetch_ends_with_its_image(
    node, simulation, monkeypatch, when, how
):
    if when == 'queued':
        node.create(B, LARGE)
    node.obstacles[A] = {
        'failed': errors.ImageDataUnavailable('no source'),
        'paused': Obstacle(ReplicaState.PAUSED, 'paused'),
    }.get(when)
    node.create(A, LARGE)
    simulation.run(1)
    if how == 'deleted':
        node.update(A, {'deletion': {'status': 'deleted', 'deleted': True}})
    elif how == 'not required':
        node.update(
            A, {'prop:geo_policy': {'value': 'on-demand', 'removed': False}}
        )
    else:
        # Glance's SQL database drops a row without any notification.
        monkeypatch.setattr(node.records, 'states', lambda keys: iter(()))
        simulation.run(30)
        assert not node.fetches and A in node.forgotten
        return
    simulation.run(1.5)
    assert A not in node.fetches and A in node.forgotten
    assert not node.fetches.is_running(A) and A not in node.complete
    attempts = node.attempts.count(A)
    simulation.run(3600)
    assert node.attempts.count(A) == attempts


def test_a_pull_that_is_required_again_waits_for_its_cancelled_attempt(
    node, simulation
):
    node.create(A)
    simulation.run(0.1)
    for policy in ('on-demand', 'everywhere'):
        node.update(
            A, {'prop:geo_policy': {'value': policy, 'removed': False}}
        )
        simulation.run(0.1)
    assert node.attempts == [A]
    simulation.run(12)
    assert node.attempts == [A, A] and node.complete == [A]


def test_p9_a_resumed_pull_is_waiting_until_its_turn(node, simulation, caplog):
    for image in (A, B):
        node.obstacles[image] = Obstacle(ReplicaState.PAUSED, 'paused')
        node.create(image, LARGE)
    simulation.run(3600)
    assert node.state(A) is node.state(B) is ReplicaState.PAUSED
    assert node.fetches.pull_status(A).next_attempt is None
    assert not caplog.messages
    node.obstacles.clear()
    node.fetches.recheck_pauses()
    simulation.run(1)
    assert node.state(A) is ReplicaState.PULLING
    assert node.state(B) is ReplicaState.WAITING


@pytest.mark.parametrize('stalls', IMAGES[1:4])
def test_a_throttled_link_serves_the_earliest_deadline_first(
    node, simulation, stalls
):
    """The order holds even if the first image completes while another one is
    still looking for its sources.
    """
    node.throttled_sites = {'paris'}
    node.lookup_seconds[stalls] = 15
    for deadline in (3, 1, 0, 2):
        node.create(IMAGES[deadline], LARGE, 'on-demand', deadline + 1)
    simulation.run(200)
    assert node.attempts == node.complete == IMAGES[:4]


def test_p6_a_throttled_pull_does_not_delay_other_links(node, simulation):
    node.throttled_sites = {'paris'}
    node.sources[C] = ['nantes']
    for image in (A, B, C):
        node.create(image, LARGE)
    simulation.run(2)
    assert node.attempts == [A, C]
    report = node.fetches.pull_status(B)
    assert report.state is ReplicaState.WAITING
    assert report.error == f'waiting for image {A}'
    simulation.run(30)
    assert node.complete == [A, C, B]


def test_a_pull_that_waits_for_a_link_uses_a_new_source(node, simulation):
    node.throttled_sites = {'paris'}
    for image in (A, B):
        node.create(image, LARGE)
    simulation.run(2)
    node.sources[B] = ['nantes', 'paris']
    node.fetches.retry(B)
    simulation.run(1)
    assert node.attempts == [A, B]


def test_stopping_aborts_the_running_fetches(node, simulation):
    for image in IMAGES:
        node.create(image)
    simulation.run(1)
    node.controller.stop()
    assert not node.fetches.running()
    simulation.run(60)
    assert len(node.attempts) == fetch_order.PULL_SLOTS and not node.complete


def test_a_slow_scan_is_not_repeated_for_each_new_pull(
    node, simulation, monkeypatch
):
    node.create(A, LARGE)
    simulation.run(1)
    scans = []
    monotonic, next_fetches = node.clock.monotonic, fetch_order.next_fetches

    def scan_slowly(*arguments):
        scans.append(None)
        return next_fetches(*arguments)

    monkeypatch.setattr(fetch_order, 'next_fetches', scan_slowly)
    monkeypatch.setattr(
        node.clock, 'monotonic', lambda: monotonic() + 0.02 * len(scans)
    )
    for image in IMAGES[2:]:
        node.create(image, LARGE)
        simulation.run(0.01)
    assert len(scans) == 1
    node.create(B)
    simulation.run(0.5)
    assert node.attempts == [A, B]
