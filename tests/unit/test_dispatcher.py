# SPDX-License-Identifier: Apache-2.0
"""P6: request scheduling while several images are downloaded."""

import contextlib
import itertools
import random

import pytest
from glance_geo.core.transfer.concurrency import MAX_REQUESTS
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.transfer.download import (
    MAX_SWARM_REQUESTS,
    Dispatcher,
    Download,
    DownloadKey,
    Waiter,
)

from glance_geo.core.images.manifest import name_of
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import Schedule

CHUNKS = {
    name_of(data): data for data in map(str.encode, map(str, range(3000)))
}
PLACES = {name: bitmaps.position_of(1, at) for at, name in enumerate(CHUNKS)}
NAMES = {place: name for name, place in PLACES.items()}


class Tables:
    """A manifest index for images that have the same chunks."""

    def names(self, positions):
        return [NAMES[place] for place in bitmaps.iter_positions(positions)]


class Node:
    """A node that downloads images from a provider with the given delay per
    chunk.
    """

    label = 'site paris'

    def __init__(self, runtime, delay):
        self.clock, self.delay = runtime.clock, delay
        self.open_requests = self.peak_requests = 0
        self.dispatcher = Dispatcher(
            runtime,
            lambda download, label, chunks: download.mark_stored(dict(chunks)),
        )

    @contextlib.contextmanager
    def chunks(self, image, manifest, names, priority=None):
        self.open_requests += 1
        self.peak_requests = max(self.peak_requests, self.open_requests)
        try:
            yield self.frames(names)
        finally:
            self.open_requests -= 1

    def frames(self, names):
        for name in names:
            self.clock.sleep(self.delay)
            yield CHUNKS[name]

    def add(self, image, source='paris/paris'):
        download = Download(
            self.clock,
            DownloadKey(image, image.encode(), image),
            Schedule(random.Random(1)),
            Tables(),
            None,
        )
        download.add_candidates([Candidate(source, self, SourceRank.COMPLETE)])
        return self.dispatcher.open(download.key, lambda _: download)

    def request(self, download, chunks, priority=Priority.READ):
        waiter = Waiter(
            dict(itertools.islice(PLACES.items(), chunks)), priority
        )
        self.dispatcher.add_waiter(download, waiter)
        self.dispatcher.schedule_waiter(download, waiter)
        return waiter


@pytest.mark.parametrize('priority', [Priority.READ, Priority.PLACEMENT])
def test_p6_running_transfer_shares_the_link_with_a_new_one(
    runtime, simulation, priority
):
    node = Node(runtime, 0.001)
    first, second = node.add('first'), node.add('second')
    all_of_it = node.request(first, len(PLACES), priority)
    # Wait for full speed.
    simulation.run(30, lambda: len(all_of_it.remaining) <= len(PLACES) * 0.9)
    some = node.request(second, 20)
    simulation.run(30, some.done.is_set)
    assert not some.remaining
    assert len(all_of_it.remaining) > len(PLACES) / 2
    simulation.run(30)
    assert not all_of_it.remaining


def test_downloads_from_ten_sites_use_a_bounded_number_of_threads(
    runtime, simulation
):
    node = Node(runtime, 0.01)
    waiters = [
        node.request(node.add(f'image{site}', f'site{site}/node'), 500)
        for site in range(10)
    ]
    simulation.run(60)
    assert not any(waiter.remaining for waiter in waiters)
    assert node.peak_requests > MAX_SWARM_REQUESTS
    assert node.peak_requests <= MAX_REQUESTS


def test_several_swarms_of_ten_sites_share_one_limit(runtime, simulation):
    node, waiters = Node(runtime, 0.01), []
    for image in range(5):
        download = node.add(f'image{image}')
        providers = download.schedule.providers
        for member in (f'site{site}/node' for site in range(9)):
            download.add_candidates([Candidate(member, node, None)])
            providers.register(member, SourceRank.PARTIAL)
            for position in PLACES.values():
                providers.record_announced(member, *position)
        waiters.append(node.request(download, 500))
    simulation.run(60)
    assert not any(waiter.remaining for waiter in waiters)
    assert node.peak_requests == MAX_SWARM_REQUESTS


def test_stalled_members_at_the_swarm_limit_do_not_block_the_origin(
    runtime, simulation
):
    node, cut_off, waiters = Node(runtime, 0.01), Node(runtime, 3600), []
    for image in range(3):
        download = node.add(f'image{image}')
        providers = download.schedule.providers
        for member in (f'site{site}/node' for site in range(8)):
            download.add_candidates([Candidate(member, cut_off, None)])
            providers.register(member, SourceRank.PARTIAL)
            for position in PLACES.values():
                providers.record_announced(member, *position)
        waiters.append(node.request(download, 500))
    for _ in range(20):
        simulation.run(1)
        node.dispatcher.poll(download, Waiter({}))  # as a waiting caller does
    assert cut_off.open_requests == MAX_SWARM_REQUESTS
    assert not any(waiter.remaining for waiter in waiters)


def test_abandoned_read_ahead_does_not_keep_a_download(runtime, simulation):
    """Nothing retries read-ahead that a throttled provider did not send."""
    node = Node(runtime, 0.01)
    download = node.add('image')
    node.request(download, 0)
    download.remove_waiter(*download._waiters)
    node.frames = lambda names: ()
    download.set_read_ahead('reader', PLACES)
    node.dispatcher.poll(download, Waiter({}))
    simulation.run(61)
    assert download.schedule.demand
    node.dispatcher.discard_idle(60)
    assert not node.dispatcher._downloads
