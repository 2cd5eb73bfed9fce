# SPDX-License-Identifier: Apache-2.0
"""Simulate a swarm of nodes that fetch one image at the same time.

The schedulers and seeding logs are real. The links and the clock are
simulated.
"""

import heapq
import itertools
import random
from collections import Counter, deque

from glance_geo.core.transfer.concurrency import Connections
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import SwarmInfo
from glance_geo.core.transfer.seeding_log import SeedingLog
from glance_geo.replication.transfer.download import (
    Download,
    DownloadKey,
    Waiter,
)

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.schedule import Schedule

# Number of chunks in each table of the manifest.
TABLE = 2000
WINDOW = 32
POLL_INTERVAL = 0.25
TIMEOUT = 10.0


class Clock:
    """A discrete-event clock."""

    def __init__(self):
        self.now = 0.0
        self._next = []
        self._number = itertools.count()

    def __call__(self):
        return self.now

    def monotonic(self):
        return self.now

    def at(self, when, do, *arguments):
        heapq.heappush(self._next, (when, next(self._number), do, arguments))

    def after(self, seconds, do, *arguments):
        self.at(self.now + seconds, do, *arguments)

    def run(self, is_over, limit):
        while self._next and self.now < limit and not is_over():
            self.now, _, do, arguments = heapq.heappop(self._next)
            do(*arguments)


class Tables:
    """A manifest index in which each chunk is named by its number."""

    def __init__(self, chunks):
        self.chunks = chunks

    def place(self, number):
        return bitmaps.position_of(1 + number // TABLE, number % TABLE)

    def may_have(self, part):
        number = bitmaps.table_of(part)
        return 0 < number <= 1 + (self.chunks - 1) // TABLE

    def names(self, positions):
        return [
            (bitmaps.table_of(part) - 1) * TABLE
            + bitmaps.table_index(part, bit)
            for part, bit in bitmaps.iter_positions(positions)
        ]


class Label:
    def __init__(self, label):
        self.label = label


class Node:
    """A node that serves chunks, and fetches them if it is a reader.

    :param up: chunks per second that it sends; ``down``: that it receives
    :param stalls: accept requests, but send nothing
    :param lies: send none of the chunks that it advertises
    :param blames: claim that all chunks were sent to other nodes
    """

    def __init__(
        self,
        crowd,
        name,
        up,
        down=None,
        stalls=False,
        lies=False,
        blames=False,
    ):
        self.crowd, self.name = crowd, f'{name}/{name}'
        self.up, self.down = up, down or up
        self.stalls, self.lies, self.blames = stalls, lies, blames
        self.has = set()
        self.sent = Counter()
        self.ledger = SeedingLog(self.name)
        self.free = 0.0
        self.answers = deque()
        self.is_sending = False
        self.connections = Connections()
        self.peak_requests = 0
        self.ended = None
        self.waiter = None
        self.asked = Counter()
        self.running = set()

    # -- serving ----------------------------------------------------------
    def take(self, reader, request, names):
        """Answer a request."""
        requested = dict(names.positions)
        granted, told = requested, None
        if names.seen is not None:
            available = {}
            for place, name in zip(
                bitmaps.iter_positions(requested), names, strict=True
            ):
                if name in self.has:
                    bitmaps.add(available, *place)
            granted, elsewhere = (
                bitmaps.first_positions(available.items(), names.limit),
                [],
            )
            if names.once:
                granted, elsewhere = self.ledger.allocate(
                    reader.name,
                    available,
                    names.limit,
                    names.excluded_nodes,
                    self.crowd.clock(),
                )

            def told():
                news, seen = self.ledger.entries_since(reader.name, names.seen)
                names.on_swarm_info(SwarmInfo([*elsewhere, *news], seen))

        if self.blames:
            others = [each for each in self.crowd.nodes if each != reader.name]

            def told():
                names.on_swarm_info(
                    SwarmInfo(
                        [
                            (other, *p)
                            for other in others
                            for p in requested.items()
                        ]
                    )
                )

        frames = deque(
            (place, name if granted.get(place[0], 0) & place[1] else None)
            for place, name in zip(
                bitmaps.iter_positions(requested), names, strict=True
            )
        )
        self.answers.append((reader, request, frames, told))
        if not self.is_sending:
            self.is_sending = True
            self.send()

    def send(self):
        """Send one chunk of the next response. Responses share the link."""
        clock = self.crowd.clock
        if self.stalls:
            return  # until the request times out
        # Nothing is sent over a connection that was closed.
        while self.answers and (
            self.answers[0][1] not in self.answers[0][0].running
        ):
            self.answers.popleft()
        if not self.answers:
            self.is_sending = False
            return
        reader, request, frames, told = self.answers.popleft()
        later, seconds = clock.now + self.crowd.delay, 0.0
        while frames:
            place, name = frames.popleft()
            if name is None or name not in self.has or self.lies:
                clock.at(later, reader.came, request, place, None)
                continue
            seconds = 1 / self.up
            self.sent[name] += 1
            clock.at(later + seconds, reader.receive, request, place, name)
            break
        if frames:
            self.answers.append((reader, request, frames, told))
        else:
            clock.at(later + seconds, reader.receive_end, request, told)
        clock.after(seconds, self.send)

    # -- fetching ---------------------------------------------------------
    def read(self, candidates):
        """Begin to read the image."""
        crowd = self.crowd
        self.transfer = Download(
            crowd.clock,
            DownloadKey('image', b'manifest', ''),
            Schedule(random.Random(f'{crowd.seed} {self.name}')),
            crowd.tables,
            None,
        )
        self.transfer.add_candidates(candidates)
        self.look()

    def look(self):
        if self.ended is None:
            self.go_on()
            self.crowd.clock.after(POLL_INTERVAL, self.look)

    def go_on(self):
        """Wait for the next missing chunks, and extend the read-ahead."""
        if self.waiter is not None:
            if not self.waiter.done.is_set():
                self.staff()
                return
            if self.waiter.error is not None:
                self.crowd.failures.append(self.waiter.error)
            self.transfer.remove_waiter(self.waiter)
        ahead = self.transfer.schedule.read_ahead_size()
        missing = itertools.islice(
            (n for n in range(self.crowd.tables.chunks) if n not in self.has),
            ahead,
        )
        places = {name: self.crowd.tables.place(name) for name in missing}
        if not places:
            self.ended = self.crowd.clock()
            return
        self.waiter = Waiter(dict(itertools.islice(places.items(), WINDOW)))
        self.transfer.add_waiter(self.waiter)
        self.transfer.request_chunks(self.waiter, self.waiter.remaining)
        self.transfer.set_read_ahead('reader', places)
        self.staff()

    def staff(self):
        clock, schedule = self.crowd.clock, self.transfer.schedule
        for node in schedule.providers.names:
            pace = self.connections.control(node)
            while self.connections.may_open(node) and (
                self.connections.count(node)
                < schedule.providers.connections(node, pace.connections)
            ):
                assignment = self.transfer.next_request(node, pace, clock())
                if assignment is None:
                    break
                _, request = assignment
                self.connections.open(node)
                self.asked[node] += 1
                names = self.transfer.build_request(
                    request,
                    lambda crowd, it=request: self.transfer.apply_swarm_info(
                        it, crowd
                    ),
                )
                clock.after(
                    self.crowd.delay,
                    self.crowd.nodes[node].take,
                    self,
                    request,
                    names,
                )
                self.running.add(request)
                self.peak_requests = max(self.peak_requests, len(self.running))
                clock.after(TIMEOUT, self.watch, request)

    def watch(self, request):
        """Time out a request that receives nothing."""
        if request in self.running:
            left = request.last_response_at + TIMEOUT - self.crowd.clock()
            if left > 0:
                self.crowd.clock.after(left, self.watch, request)
            else:
                self.over(request, None, errors.Unreachable('it is silent'))

    def receive(self, *chunk):
        """Queue a chunk on this node's downlink, which all senders share."""
        self.free = max(self.free, self.crowd.clock()) + 1 / self.down
        self.crowd.clock.at(self.free, self.came, *chunk)

    def receive_end(self, *end):
        clock = self.crowd.clock
        clock.at(max(self.free, clock()), self.over, *end)

    def came(self, request, place, name):
        now = self.crowd.clock()
        if request not in self.running:
            return
        if name is None:
            self.transfer.schedule.record_skipped(request, *place, now)
            return
        self.crowd.came[self.name] += 1
        self.connections.control(request.provider).record_bytes(
            1, self.connections.count(request.provider), now
        )
        is_over = self.transfer.schedule.record_received(request, *place, now)
        self.has.add(name)
        self.ledger.record_received(*place)
        self.transfer.mark_stored([name])
        if is_over:
            self.over(request, None)
        if self.waiter.done.is_set():
            self.go_on()

    def over(self, request, told, cause=None):
        now = self.crowd.clock()
        if request not in self.running:
            return
        self.running.remove(request)
        if told is not None:
            told()
        self.connections.close(
            request.provider, request.received, request.started_at, now
        )
        self.transfer.finish_request(request, now, cause)
        self.staff()


class Readers:
    """A swarm of readers and origins.

    :ivar came: number of chunks that each node received
    """

    def __init__(self, chunks, delay, seed=0):
        self.clock = Clock()
        self.tables = Tables(chunks)
        self.delay, self.seed = delay, seed
        self.nodes = {}
        self.came = Counter()
        self.failures = []

    def origin(self, name, up, lacks=(), **what):
        """Add a node that has all chunks except ``lacks``."""
        node = self.add(name, up, **what)
        node.has = set(range(self.tables.chunks)).difference(lacks)
        return node

    def add(self, name, up, down=None, **what):
        node = Node(self, name, up, down, **what)
        self.nodes[node.name] = node
        return node

    def run(self, origins, readers, limit=3600.0, also=()):
        """Run the readers; return the time at which the last one finished.

        :param origins: the nodes that appear to have complete replicas
        :param also: additional readers that need not finish
        """
        for reader in (*readers, *also):
            reader.read(
                [
                    Candidate(
                        other.name,
                        Label(other.name),
                        SourceRank.COMPLETE if other in origins else None,
                    )
                    for other in self.nodes.values()
                    if other is not reader
                ]
            )
        self.clock.run(lambda: all(reader.ended for reader in readers), limit)
        assert all(reader.ended for reader in readers), 'it does not end'
        return max(reader.ended for reader in readers)
