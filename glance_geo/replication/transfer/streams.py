# SPDX-License-Identifier: Apache-2.0
"""Run the chunk requests of all transfers, each in its own thread.

The number of connections to each provider adapts to its link, and the total
number of threads is limited.
"""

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
from glance_geo.replication.transfer.pass_through import fetch_verified
from glance_geo.replication.transfer.transfer import Transfer
from glance_geo.replication.transfer.waiters import Waiter

LOG = logging.getLogger(__name__)

# Maximum number of concurrent requests for all images together.
_THREADS = 64

StoreChunk = Callable[[Transfer, str, bytes, bytes], object]
"""Stores a received chunk, given (transfer, provider label, name, data)."""


class Streams:
    """Starts and runs the chunk requests of all image downloads. Thread-safe.

    :param store_chunk: called for each received and verified chunk
    :ivar lock: must be held to use a ``Transfer``
    :ivar transfers: the downloads, by (image ID, manifest hash)
    """

    def __init__(self, store_chunk: StoreChunk):
        self._store_chunk = store_chunk
        self.lock = threading.Lock()
        self.transfers: dict[tuple[str, bytes], Transfer] = {}
        self._concurrency: dict[str, ConcurrencyControl] = {}
        self._busy: Counter[str] = Counter()

    def schedule_waiter(self, transfer: Transfer, waiter: Waiter) -> None:
        """Start downloading the chunks for which a caller is still waiting.

        For a background caller, chunks that another image's transfer is
        already downloading are not requested again. Idempotent. ``lock`` must
        be held.

        :param transfer: the download of the image that contains the chunks
        :param waiter: the caller's priority and remaining chunks
        """
        positions = {
            name: position
            for name, position in waiter.remaining.items()
            if position
        }
        other_transfers = [
            other
            for other in self.transfers.values()
            if not waiter.is_reader
            and other is not transfer
            and other.key.project == transfer.key.project
        ]
        waiter.elsewhere = {
            name
            for name in positions
            if any(other.is_pending(name) for other in other_transfers)
        }
        for name in waiter.elsewhere:
            del positions[name]
        transfer.request_chunks(waiter, positions)
        self.dispatch()

    def dispatch(self) -> None:
        """Start as many chunk requests as the connection limits allow.

        The caller must hold ``lock``.
        """
        for transfer in self._in_service_order():
            for node in transfer.schedule.providers.names:
                self._start_requests(transfer, node)

    def discard_idle(self, seconds: float) -> None:
        """Discard the transfers that have been idle for at least
        ``seconds``.
        """
        now = time.monotonic()
        for key, transfer in list(self.transfers.items()):
            if transfer.is_idle and now - transfer.used >= seconds:
                del self.transfers[key]

    def _in_service_order(self) -> Iterator[Transfer]:
        """Yield the transfers in order of service, those with readers first.

        One reader's read-ahead can saturate a link, so among the transfers
        with readers, the one with the fewest open requests is first.
        """

        def turn(transfer: Transfer) -> tuple[bool, int]:
            schedule = transfer.schedule
            is_read = schedule.demand.has_readers
            return not is_read, schedule.count_requests() if is_read else 0

        yield from sorted(self.transfers.values(), key=turn)

    def _start_requests(self, transfer: Transfer, node: str) -> None:
        concurrency, schedule = (
            self._concurrency.setdefault(node, ConcurrencyControl()),
            transfer.schedule,
        )
        # The concurrency limit covers all images. Each schedule has its own
        # lower limit at the start of a download and in a swarm.
        while (
            self._busy.total() < _THREADS
            and self._busy[node] < concurrency.connections
            and schedule.count_requests(node)
            < schedule.providers.connections(node, concurrency.connections)
        ):
            assignment = transfer.next_request(
                node, concurrency, time.monotonic()
            )
            if assignment is None:
                return
            self._busy[node] += 1
            threading.Thread(
                target=self._run,
                args=(transfer, *assignment),
                name=f'fetch-{node}',
                daemon=True,
            ).start()

    def _run(
        self, transfer: Transfer, candidate: Candidate, request: ChunkRequest
    ) -> None:
        cause: Exception | None = None
        try:
            self._send_request(transfer, candidate, request)
        except errors.PeerBusy as error:
            cause = self._handle_busy(candidate.node, error)
        except errors.DeltaBaseMissing:
            with self.lock:
                transfer.disable_deltas(request)
        except FAILURES as error:
            cause = error
        except Exception as error:
            LOG.exception(
                'Unexpected error in a chunk request to %s',
                candidate.provider.label,
            )
            cause = error
        node, now = candidate.node, time.monotonic()
        with self.lock:
            self._busy[node] -= 1
            self._concurrency[node].record_request(
                request.received, now - request.started_at
            )
            transfer.finish_request(request, now, cause)
            self.dispatch()

    def _handle_busy(self, node: str, error: Exception) -> Exception | None:
        """Use fewer connections to a busy node; return the error if there was
        only one.
        """
        with self.lock:
            busy = self._busy[node]
            self._concurrency[node].record_rejection(busy)
        return error if busy == 1 else None

    def _send_request(
        self, transfer: Transfer, candidate: Candidate, request: ChunkRequest
    ) -> None:
        """Send one request, and pass the received chunks to the writer.

        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed
        """
        key, provider = transfer.key, candidate.provider
        concurrency = self._concurrency[candidate.node]

        def on_swarm_info(swarm_info: SwarmInfo) -> None:
            with self.lock:
                transfer.apply_swarm_info(request, swarm_info)

        names, priority = (
            transfer.build_request(request, on_swarm_info),
            request.priority,
        )
        for (name, data), position in zip(
            fetch_verified(provider, key.image, key.manifest, names, priority),
            bitmaps.iter_positions(request.positions),
            strict=False,
        ):
            now = time.monotonic()
            with self.lock:
                if not data:
                    transfer.schedule.record_skipped(request, *position, now)
                    continue
                concurrency.record_bytes(
                    len(data), self._busy[candidate.node], now
                )
                should_abort = transfer.schedule.record_received(
                    request, *position, now
                )
                transfer.mark_received(name)
            self._store_chunk(transfer, provider.label, name, data)
            if should_abort:
                return
