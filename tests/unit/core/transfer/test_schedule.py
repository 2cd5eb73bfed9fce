# SPDX-License-Identifier: Apache-2.0
"""The block schedule, driven by random demands and sources (P2, P5, P6)."""

import collections
import dataclasses
import math
import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.schedule import (
    Demand,
    Download,
    Schedule,
    SourceRank,
)

FIRST = blocks.number_of(blocks.FIRST_CHUNK_LIST, 0)
# The documented limit on the connections to one node.
MAX_CONNECTIONS = 16
# The documented limit on the requests of a node.
MAX_REQUESTS = 52
# No request counts as late or stalled before this many seconds.
OVERDUE_SECONDS = 0.5
# Seconds after which a request fails.
TIMEOUT = 30
POLL_SECONDS = 0.25
# Seconds.
RTT = 0.05


def chunks_of(numbers, image='image', count=2):
    """Return the wanted chunks of some blocks of an image."""
    return {
        FIRST + number: {
            f'{image} {number} {n}'.encode() for n in range(count)
        }
        for number in numbers
    }


def names_in(wanted):
    return set().union(*wanted.values())


@dataclasses.dataclass
class Peer:
    """A simulated source.

    :ivar seconds: the duration of a request
    :ivar error: if set, every request fails with it
    :ivar is_partial: a response has only one chunk, as under a limit
    """

    seconds: float = 0.1
    rank: SourceRank | None = SourceRank.COMPLETE
    lacking: frozenset = frozenset()
    error: Exception | None = None
    is_partial: bool = False


class Node:
    """Runs a schedule as the dispatcher does, and checks every request."""

    def __init__(self, **peers):
        self.schedule, self.peers, self.now = Schedule(), peers, 0.0
        self.stored, self.history = set(), []
        self.peak_requests = 0
        self._downloads, self._due = {}, {}

    def demand(self, wanted, priority=Priority.READ, image='image', **fields):
        if image not in self._downloads:
            self._downloads[image] = Download(image, '')
            self._downloads[image].set_sources(
                (node, peer.rank, False) for node, peer in self.peers.items()
            )
        missing = {n: names - self.stored for n, names in wanted.items()}
        missing = {n: names for n, names in missing.items() if names}
        fields.setdefault('awaited', names_in(missing))
        demand = Demand(self._downloads[image], priority, missing, **fields)
        if missing:
            self.schedule.demands.append(demand)
        self._start()
        return demand

    def run(self, seconds=3600, until=None):
        """Let time pass, at most until all demands or one demand has ended."""
        deadline, demands = self.now + seconds, self.schedule.demands
        while self.now < deadline and (until in demands if until else demands):
            self.now = min([self.now + POLL_SECONDS, *self._due.values()])
            for request in [r for r, t in self._due.items() if t <= self.now]:
                del self._due[request]
                self._finish(request)
            self._start()

    def _start(self):
        for request in self.schedule.start_requests(self.now):
            assert request.names and request.names.isdisjoint(self.stored)
            for other in self._due:
                if not (
                    other.is_cancelled or other.names.isdisjoint(request.names)
                ):
                    assert self.now - other.started_at > OVERDUE_SECONDS
            request.is_sent = True
            self.history.append(request)
            seconds = self.peers[request.source.node].seconds
            self._due[request] = self.now + min(seconds, TIMEOUT)
        connections = collections.Counter(r.source.node for r in self._due)
        assert max(connections.values(), default=0) <= MAX_CONNECTIONS
        self.peak_requests = max(self.peak_requests, len(self._due))
        assert self.peak_requests <= MAX_REQUESTS

    def _finish(self, request):
        peer, delivered = self.peers[request.source.node], set()
        if peer.error is None:
            delivered = request.names - peer.lacking
            if peer.is_partial:
                delivered = set(sorted(delivered)[:1])
            lacking = request.names & peer.lacking
            self.schedule.record_response(
                request, lacking, len(delivered) << 20, self.now, RTT
            )
            self.stored |= delivered
            self.schedule.record_chunks(request.download, delivered, True)
        self.schedule.finish(request, delivered, peer.error, self.now)

    def requested(self):
        """Return how often each chunk was requested."""
        return collections.Counter(n for r in self.history for n in r.names)


def random_peer(rng, names):
    lacking = rng.sample(names, int(len(names) * rng.choice([0, 0, 0.1, 1])))
    return Peer(
        rng.choice([0.01, 0.3, 1.5, 8]),
        rng.choice([None, *SourceRank]),
        frozenset(lacking),
        rng.choice(
            [None] * 4
            + [errors.Unreachable('cut'), errors.ChunkCorrupt('bad')]
        ),
        rng.random() < 0.2,
    )


@given(st.integers(0, 2**32))
def test_p2_a_demand_fails_exactly_if_no_source_can_deliver(seed):
    rng, images = random.Random(seed), ('first', 'second')
    names = sorted(
        n for i in images for n in names_in(chunks_of(range(16), i))
    )
    count = rng.randint(0, 6)
    node = Node(**{f'site{n}': random_peer(rng, names) for n in range(count)})
    working = [peer for peer in node.peers.values() if peer.error is None]
    lost = set(names).intersection(*(peer.lacking for peer in working))
    demands = {}
    for _ in range(rng.randint(1, 8)):
        image, priority = rng.choice(images), rng.choice(list(Priority))
        wanted = chunks_of(rng.sample(range(16), rng.randint(1, 16)), image)
        is_urgent = priority is Priority.BOOT
        demand = node.demand(wanted, priority, image, is_urgent=is_urgent)
        demands[demand] = names_in(wanted)
        node.run(rng.choice([0, 0.1, 3]))
    node.run()
    assert not node.schedule.demands
    for demand, wanted in demands.items():
        assert bool(demand.unobtainable) == bool(wanted & lost)
        if demand.unobtainable:
            assert demand.unobtainable & lost
            assert demand.causes.keys() == node.peers.keys()
        else:
            assert wanted <= node.stored


@given(st.integers(0, 2**32))
def test_p5_timely_sources_send_each_chunk_once(seed):
    rng = random.Random(seed)
    node = Node(
        **{
            f'site{n}': Peer(rng.uniform(0.01, OVERDUE_SECONDS))
            for n in range(rng.randint(1, 6))
        }
    )
    for priority in rng.choices(list(Priority), k=8):
        wanted = chunks_of(rng.sample(range(40), 20))
        node.demand(wanted, priority, is_urgent=priority is Priority.BOOT)
        node.run(rng.choice([0, 0.1, 1]))
    node.run()
    assert node.requested() == dict.fromkeys(node.stored, 1)


def test_many_downloads_use_a_bounded_number_of_threads():
    node = Node(**{f'site{n}': Peer() for n in range(20)})
    for number in range(20):
        node.demand(chunks_of(range(8), number), image=number)
        download = node.schedule.demands[-1].download
        download.set_sources([(f'site{number}', SourceRank.COMPLETE, False)])
    assert 32 < node.peak_requests < MAX_REQUESTS
    # The remainder is reserved for ranges.
    node.demand(chunks_of([0]), Priority.BOOT, is_urgent=True)
    assert node.history[-1].priority is Priority.BOOT


@pytest.mark.parametrize('priority', [Priority.READ, Priority.PLACEMENT])
def test_p6_a_running_download_shares_the_link_with_a_new_one(priority):
    node = Node(paris=Peer())
    large = node.demand(chunks_of(range(200)), priority)
    node.run(0.5)
    before = len(large.wanted)
    node.run(until=node.demand(chunks_of(range(8), 'new'), priority, 'new'))
    assert before - len(large.wanted) <= 8 + MAX_CONNECTIONS


@pytest.mark.parametrize('seconds', [0.1, 5])
def test_p6_a_range_starts_at_once_on_a_busy_link(seconds):
    node = Node(paris=Peer(seconds))
    for priority in Priority.READ, Priority.PLACEMENT:
        node.demand(chunks_of(range(200), priority), priority, priority)
    node.run(10 * seconds / 3)
    node.demand(chunks_of([7]), Priority.BOOT, is_urgent=True)
    assert node.history[-1].priority is Priority.BOOT


def test_p6_a_reader_does_not_starve_background_work():
    node = Node(paris=Peer())
    read = node.demand(chunks_of(range(200)))
    pull = node.demand(chunks_of(range(5), 'p'), Priority.PLACEMENT, 'p')
    node.run(until=pull)
    assert 100 < len(read.wanted) < 190


def test_p6_read_ahead_does_not_delay_a_waiting_reader():
    node = Node(paris=Peer())
    node.demand(chunks_of(range(100)), awaited=set())
    node.run(until=node.demand(chunks_of([99])))
    assert len(node.history) < 15


def test_abandoned_read_ahead_ends():
    node = Node(paris=Peer(1))
    node.demand(chunks_of(range(100)), awaited=set(), expires_at=2)
    node.run()
    assert node.now < 3 and len(node.history) < 15


def test_p5_two_sources_halve_the_time():
    alone, both = Node(paris=Peer(1.5)), Node(paris=Peer(1.5), lyon=Peer(1.5))
    for node in alone, both:
        node.run(until=node.demand(chunks_of(range(60))))
    assert both.now <= 0.55 * alone.now
    assert set(both.requested().values()) == {1}


@pytest.mark.parametrize('priority', [Priority.READ, Priority.PLACEMENT])
@pytest.mark.parametrize('seconds', [20, math.inf])
def test_p6_a_source_that_slows_down_is_replaced(seconds, priority):
    node = Node(paris=Peer(0.01), lyon=Peer(0.2))
    demand = node.demand(chunks_of(range(200)), priority)
    node.run(0.05)
    node.peers['paris'].seconds = seconds
    node.run(until=demand)
    assert node.now < 15 and not demand.unobtainable
    assert node.requested().total() <= 1.05 * len(node.stored)
    assert all(request.is_cancelled for request in node.schedule.requests)


def test_p5_a_single_slow_source_is_asked_once():
    node = Node(paris=Peer(20))
    node.run(until=node.demand(chunks_of(range(10))))
    assert set(node.requested().values()) == {1}


def test_p5_other_sites_send_only_what_this_site_lacks():
    lacking = frozenset(names_in(chunks_of([3])))
    node = Node(
        paris=Peer(0.01), neighbour=Peer(0.1, SourceRank.SAME_SITE, lacking)
    )
    node.run(until=node.demand(chunks_of(range(20))))
    remote = [r.names for r in node.history if r.source.node == 'paris']
    assert remote == [lacking]


def test_p7_announcements_of_unwanted_blocks_are_not_kept():
    node = Node(paris=Peer())
    node.demand(chunks_of([0]))
    (request,) = node.history
    listed = range(FIRST, FIRST + 256)
    referred = dict.fromkeys(listed, 1)
    node.schedule.record_swarm(request, listed, referred, ['unknown'], 0)
    assert request.source.blocks == request.source.referred.keys() == {FIRST}
    assert request.download.sources.keys() == {'paris'}
    assert not request.download.receivers


@pytest.mark.parametrize(
    ('seconds', 'is_slow'), [(0.05, False), (2, True)], ids=['fast', 'slow']
)
def test_p5_only_a_slow_link_gets_a_long_decoder_queue(seconds, is_slow):
    node = Node(paris=Peer(seconds))
    node.run(until=node.demand(chunks_of(range(20))))
    node.demand(chunks_of(range(20, 100)))
    schedule = node.schedule
    # Small encoded blocks arrive, and none of them is decoded.
    for _ in range(20):
        for request in [r for r in schedule.requests if r.is_open]:
            schedule.record_response(request, set(), 1000, node.now, RTT)
        schedule.start_requests(node.now)
    queued = sum(request.has_slot for request in schedule.requests)
    assert queued == (MAX_CONNECTIONS if is_slow else 3)


def swarm_with_one_referred_block():
    """Return a node whose only block was sent to lyon, and its download."""
    node = Node(paris=Peer(), lyon=Peer(rank=None), brest=Peer(rank=None))
    download = node.demand(chunks_of([0])).download
    (request,) = node.history
    node.schedule.record_swarm(request, None, {FIRST: 1}, ['brest', 'lyon'], 0)
    node.schedule.record_response(request, set(), 0, 0)
    node.schedule.finish(request, set(), None, 0)
    return node, download


@pytest.mark.parametrize('has_failed', [False, True])
def test_p5_only_the_receiver_of_a_block_is_polled_unless_it_fails(has_failed):
    node, download = swarm_with_one_referred_block()
    if has_failed:
        download.sources['lyon'].back_off(0)
    (poll,) = node.schedule.start_requests(0)
    assert not poll.names
    assert poll.source.node == ('brest' if has_failed else 'lyon')


def test_p5_the_origin_is_spared_a_block_that_a_busy_member_has():
    node, download = swarm_with_one_referred_block()
    download.sources['lyon'].blocks = {FIRST}
    node.schedule.links['lyon'].window = 0
    other = Download('other', '')
    other.set_sources([('lyon', SourceRank.COMPLETE, False)])
    wanted = chunks_of([0], 'other')
    node.schedule.demands.insert(0, Demand(other, Priority.READ, wanted))
    download.turn = 10
    started = node.schedule.start_requests(60)
    assert [request.download for request in started] == [other]
