# SPDX-License-Identifier: Apache-2.0
"""Asking providers for what transfers want, over as many connections as pay:
each request in a thread of its own, and so many threads for all."""

import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer import bitmaps
from glance_geo.core.transfer.concurrency import ConcurrencyControl
from glance_geo.core.transfer.requests import ChunkRequest, SwarmInfo
from glance_geo.replication.transfer.failure_causes import FAILURES
from glance_geo.replication.transfer.pass_through import verified
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import Waiter

LOG = logging.getLogger(__name__)

# Requests at a time, each in a thread, however many images move.
_THREADS = 64

Keep = Callable[[Transfer, str, bytes, bytes], object]
"""Has (name, bytes) stored that a provider, named by its label, gave."""


class Streams:
    """Requests that are under way. Safe for several threads.

    :ivar lock: held by whoever uses a transfer
    """

    def __init__(self, keep: Keep):
        self._keep = keep
        self.lock = threading.Lock()
        self.transfers: dict[tuple[str, bytes], Transfer] = {}
        self._paces: dict[str, ConcurrencyControl] = {}
        self._busy: Counter[str] = Counter()

    def bring(self, transfer: Transfer, waiter: Waiter) -> None:
        """Have brought what somebody waits for; with the lock held. May be
        repeated.

        If no reader needs it, what another image's transfer brings is left to
        that.
        """
        places = {name: place for name, place in waiter.left.items() if place}
        others = [
            each
            for each in self.transfers.values()
            if not waiter.is_reader
            and each is not transfer
            and each.wanted.project == transfer.wanted.project
        ]
        waiter.elsewhere = {
            name
            for name in places
            if any(each.brings(name) for each in others)
        }
        for name in waiter.elsewhere:
            del places[name]
        transfer.want(waiter, places)
        self.staff()

    def staff(self) -> None:
        """Ask everybody who can be asked for something; with the lock held."""
        for transfer in self._in_turn():
            for node in transfer.schedule.providers.names:
                self._begin(transfer, node)

    def forget(self, seconds: float) -> None:
        """Forget transfers of which nobody wants anything for so long."""
        now = time.monotonic()
        for key, transfer in list(self.transfers.items()):
            if transfer.is_idle and now - transfer.used >= seconds:
                del self.transfers[key]

    def _in_turn(self) -> Iterator[Transfer]:
        """Yield the transfers; those that somebody reads first. What is read
        ahead of one reader can fill any link: of these, the one goes first
        for which least is asked now."""

        def turn(transfer: Transfer) -> tuple[bool, int]:
            schedule = transfer.schedule
            is_read = schedule.demand.has_readers
            return not is_read, schedule.count_requests() if is_read else 0

        yield from sorted(self.transfers.values(), key=turn)

    def _begin(self, transfer: Transfer, node: str) -> None:
        pace, schedule = (
            self._paces.setdefault(node, ConcurrencyControl()),
            transfer.schedule,
        )
        # How many pay, they do for all images; how many one may have at first,
        # and beside others that fetch it, is for that one to keep to.
        while (
            self._busy.total() < _THREADS
            and self._busy[node] < pace.connections
            and schedule.count_requests(node)
            < schedule.providers.connections(node, pace.connections)
        ):
            found = transfer.next(node, pace, time.monotonic())
            if found is None:
                return
            self._busy[node] += 1
            threading.Thread(
                target=self._run,
                args=(transfer, *found),
                name=f'fetch-{node}',
                daemon=True,
            ).start()

    def _run(
        self, transfer: Transfer, candidate: Candidate, request: ChunkRequest
    ) -> None:
        cause: Exception | None = None
        try:
            self._ask(transfer, candidate, request)
        except errors.PeerBusy as error:
            cause = self._refused(candidate.node, error)
        except errors.DeltaBaseMissing:
            with self.lock:
                transfer.lost_base(request)
        except FAILURES as error:
            cause = error
        except Exception as error:
            LOG.exception('Asking %s', candidate.provider.label)
            cause = error
        node, now = candidate.node, time.monotonic()
        with self.lock:
            self._busy[node] -= 1
            self._paces[node].record_request(
                request.received, now - request.started_at
            )
            transfer.ended(request, now, cause)
            self.staff()

    def _refused(self, node: str, error: Exception) -> Exception | None:
        """Ask over fewer connections, if there are several."""
        with self.lock:
            busy = self._busy[node]
            self._paces[node].record_rejection(busy)
        return error if busy == 1 else None

    def _ask(
        self, transfer: Transfer, candidate: Candidate, request: ChunkRequest
    ) -> None:
        """Ask for some chunks, and have stored what comes.

        :raises Unreachable, PeerRefused, PeerMisbehaved: it broke off
        """
        wanted, provider = transfer.wanted, candidate.provider
        pace = self._paces[candidate.node]

        def told(crowd: SwarmInfo) -> None:
            with self.lock:
                transfer.told(request, crowd)

        names, purpose = transfer.asked(request, told), request.purpose
        for (name, data), place in zip(
            verified(provider, wanted.image, wanted.manifest, names, purpose),
            bitmaps.iter_positions(request.positions),
            strict=False,
        ):
            now = time.monotonic()
            with self.lock:
                if not data:
                    transfer.schedule.record_skipped(request, *place, now)
                    continue
                pace.record_bytes(len(data), self._busy[candidate.node], now)
                is_over = transfer.schedule.record_received(
                    request, *place, now
                )
                transfer.storing(name)
            self._keep(transfer, provider.label, name, data)
            if is_over:
                return
