# SPDX-License-Identifier: Apache-2.0
"""Collect statistics of downloads and reads, for status reports and the log.

One message is logged when a download starts, and one when it has ended.
"""

import contextlib
import dataclasses
import logging
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator

import cachetools

from glance_geo.core.rates import RateMeter
from glance_geo.core.status import ReadsStatus
from glance_geo.core.transfer.blocks import EncodingName, ImageData
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.stats import TransferStats, decode_read_report
from glance_geo.replication.runtime.clock import Clock

LOG = logging.getLogger(__name__)

_MAX_IMAGES = 1000
# A source with no open request is inactive after this long without data. With
# an open request it stays active: on a slow link, chunks can be seconds apart.
_SOURCE_IDLE_SECONDS = 3.0

# A read consists of many requests, and counts as ended after this idle time.
# The time doubles for a client that reads a little at intervals, such as a
# running instance, so that it is logged less and less often.
_MIN_IDLE_SECONDS = 30.0
_MAX_IDLE_SECONDS = 3600.0
# A repeated download is logged as started only once it has lasted this long.
_REPEAT_LOG_SECONDS = 3.0

_READER = 'a reader'
_PURPOSE_LABELS = {
    Priority.BOOT: _READER,
    Priority.READ: _READER,
    Priority.PREFETCH: 'later readers',
    Priority.PLACEMENT: 'placement',
    Priority.REPAIR: 'a repair',
}
"""The purpose of a download, as shown in log messages."""


class _Source:
    """Statistics of one source of an image.

    :ivar open_requests: number of requests in flight to the source
    """

    def __init__(self) -> None:
        self.meter = RateMeter()
        self.open_requests = 0
        self.last = 0.0

    def is_active(self, now: float) -> bool:
        return self.open_requests > 0 or now - self.last < _SOURCE_IDLE_SECONDS


class _Image:
    """Download statistics of one image.

    :ivar wire_bytes: bytes received over the network
    :ivar data_meter: rate of uncompressed image data
    :ivar encodings: bytes of image data by the encoding in which they arrived
    """

    def __init__(self) -> None:
        self.wire_bytes = 0
        self.encodings: Counter[str] = Counter()
        self.data_meter = RateMeter()
        self.sources: defaultdict[str, _Source] = defaultdict(_Source)


@dataclasses.dataclass
class _Fetch:
    """One download of an image for one purpose, which ends after an idle
    period.

    :ivar idle_timeout: length of that period in seconds
    :ivar is_logged: True once the start of the download has been logged
    :ivar open_requests: number of requests in flight
    :ivar wire_bytes: bytes received over the network
    :ivar sources: the sources that sent data, in order
    """

    started_at: float
    last: float
    idle_timeout: float = _MIN_IDLE_SECONDS
    is_logged: bool = False
    open_requests: int = 0
    wire_bytes: int = 0
    sources: dict[str, None] = dataclasses.field(default_factory=dict)

    def __str__(self) -> str:
        return (
            f'{self.wire_bytes} bytes received from '
            f'{", ".join(self.sources)} in {self.last - self.started_at:.1f} '
            's'
        )

    def should_log_start(self) -> bool:
        """Return True, at most once, when the start of the download should be
        logged.
        """
        if self.is_logged or (
            self.idle_timeout > _MIN_IDLE_SECONDS
            and self.last - self.started_at < _REPEAT_LOG_SECONDS
        ):
            return False
        self.is_logged = True
        return True


@dataclasses.dataclass(slots=True)
class _Read:
    """The client reads of one image that needed chunks from other nodes.

    :ivar open_requests: number of requests from glance-api in progress
    :ivar is_full_read: whether any read was for the entire image
    :ivar last: monotonic time at which the last request ended
    """

    open_requests: int = 0
    is_full_read: bool = False
    last: float = 0.0


class TransferTracker:
    """Keeps the statistics of a node's downloads and reads. Thread-safe.

    The statistics of an image are kept for an hour after its last request, for
    at most 1000 images.
    """

    def __init__(self, clock: Clock):
        self._clock = clock
        self._lock = threading.Lock()
        self._images = cachetools.TTLCache[ImageData, _Image](
            _MAX_IMAGES, _MAX_IDLE_SECONDS, clock.monotonic
        )
        # The active downloads, by (image, purpose).
        self._fetches: dict[tuple[str, str], _Fetch] = {}
        # The idle timeout of ended downloads that may start again.
        self._ended: cachetools.TTLCache[tuple[str, str], float] = (
            cachetools.TTLCache(
                _MAX_IMAGES, _MAX_IDLE_SECONDS, clock.monotonic
            )
        )
        # By (image, manifest), until ``pop_finished_read`` removes them.
        self._reads: dict[tuple[str, bytes], _Read] = {}
        self._waiting_reads = 0
        self._read_waits: Counter[Priority] = Counter()
        self._read_wait_seconds = dict.fromkeys(Priority, 0.0)
        self._local_chunks = self._missing_chunks = 0

    @contextlib.contextmanager
    def track_request(
        self, image: str, manifest: bytes, source: str, priority: Priority
    ) -> Iterator[Callable[[int, int, EncodingName | None], None]]:
        """Track the enclosed block as a request to ``source`` for chunks of an
        image.

        The context value is a callback. Call it with (bytes on the network,
        bytes of uncompressed image data, encoding) whenever data arrives.
        """
        key, label = ImageData(image, manifest), _PURPOSE_LABELS[priority]
        with self._lock:
            # Storing the entry again postpones its expiry.
            stats = self._images.get(key) or _Image()
            self._images[key] = stats
            source_stats = stats.sources[source]
            fetch = self._fetches.get((image, label)) or self._begin(
                image, label
            )
            source_stats.open_requests += 1
            fetch.open_requests += 1

        def on_received(
            size: int, data_bytes: int, encoding: EncodingName | None = None
        ) -> None:
            now = self._clock.monotonic()
            with self._lock:
                stats.wire_bytes += size
                fetch.wire_bytes += size
                # A response without chunks does not make its sender a source.
                if not data_bytes:
                    return
                if encoding is not None:
                    stats.encodings[encoding.value] += data_bytes
                stats.data_meter.add(data_bytes, now)
                source_stats.meter.add(size, now)
                source_stats.last = fetch.last = now
                fetch.sources[source] = None
                should_log = fetch.should_log_start()
            if should_log:
                LOG.info(
                    'Image %s is being fetched for %s, from %s',
                    image,
                    label,
                    source,
                )

        try:
            yield on_received
        finally:
            with self._lock:
                source_stats.open_requests -= 1
                fetch.open_requests -= 1

    def get_stats(self, image: str, manifest: bytes) -> TransferStats | None:
        """Return the download statistics of an image, or None.

        :param image: the image ID in the location of the data
        """
        now = self._clock.monotonic()
        with self._lock:
            stats = self._images.get(ImageData(image, manifest))
            if stats is None:
                return None
            rates = {
                source: source_stats.meter.rate(now)
                for source, source_stats in stats.sources.items()
                if source_stats.is_active(now)
            }
            return TransferStats(
                stats.wire_bytes,
                stats.data_meter.steady_rate(now),
                {source: rate for source, rate in rates.items() if rate},
                max(
                    stats.encodings,
                    key=stats.encodings.__getitem__,
                    default=None,
                ),
            )

    # -- reads ------------------------------------------------------------
    @contextlib.contextmanager
    def track_read(
        self, image: str, manifest: bytes, priority: Priority, is_waiting: bool
    ) -> Iterator[None]:
        """Track the enclosed block as one request of a local reader.

        :param is_waiting: whether the reader waits for chunks; the wait is
            then counted and timed
        """
        started_at = self._clock.monotonic()
        read = _Read()
        with self._lock:
            # Background readers, such as repairs, must not trigger a fill.
            if priority <= Priority.READ:
                read = self._reads.setdefault((image, manifest), read)
            read.open_requests += 1
            read.is_full_read |= priority is Priority.READ
            if is_waiting:
                self._waiting_reads += 1
        try:
            yield
        finally:
            with self._lock:
                read.open_requests -= 1
                read.last = self._clock.monotonic()
                if is_waiting:
                    self._waiting_reads -= 1
                    self._read_waits[priority] += 1
                    self._read_wait_seconds[priority] += read.last - started_at

    def pop_finished_read(
        self, idle_seconds: float
    ) -> tuple[str, bytes, bool] | None:
        """Remove and return one image that clients have stopped reading.

        :param idle_seconds: minimum time since the image's last request
        :returns: (image ID, manifest, whether any read was for the entire
            image), or None if there is no such image
        """
        before = self._clock.monotonic() - idle_seconds
        with self._lock:
            for key, read in self._reads.items():
                if not read.open_requests and read.last < before:
                    del self._reads[key]
                    return *key, read.is_full_read
        return None

    def record_read_report(self, datagram: bytes) -> bool:
        """Add one image read by glance-api to the read statistics.

        :param datagram: a message from glance-api with the number of chunks
            that were already on this node, and the number that were missing
        :returns: False if the datagram is not such a message
        """
        counts = decode_read_report(datagram)
        if counts is None:
            return False
        local, missing = counts
        with self._lock:
            self._local_chunks += local
            self._missing_chunks += missing
        return True

    def read_state(self) -> ReadsStatus:
        """Return the read statistics for the status report.

        They comprise the number of reads that are waiting now, and totals
        since the agent started: the number and seconds of waits by priority,
        and the numbers of local and missing chunks.
        """
        with self._lock:
            return ReadsStatus(
                waiting=self._waiting_reads,
                waits={
                    priority.label: count
                    for priority, count in self._read_waits.items()
                },
                waited_seconds={
                    priority.label: round(self._read_wait_seconds[priority], 3)
                    for priority in self._read_waits
                },
                chunks_local=self._local_chunks,
                chunks_missing=self._missing_chunks,
            )

    # -- logging ----------------------------------------------------------
    def _begin(self, image: str, label: str) -> _Fetch:
        now = self._clock.monotonic()
        idle_timeout = self._ended.pop((image, label), 0.0)
        fetch = self._fetches[image, label] = _Fetch(
            now,
            now,
            min(max(_MIN_IDLE_SECONDS, 2 * idle_timeout), _MAX_IDLE_SECONDS),
        )
        return fetch

    def end(self, image: str, priority: Priority) -> str:
        """Stop tracking a finished download, and return a summary for the log.

        :returns: text with the bytes, sources and duration; '' if nothing was
            received
        """
        return self._end(image, _PURPOSE_LABELS[priority])

    def _end(self, image: str, label: str) -> str:
        with self._lock:
            fetch = self._fetches.pop((image, label), None)
        return str(fetch) if fetch is not None and fetch.sources else ''

    def log_ended(self, force: bool = False) -> None:
        """Log a summary of each download that has been idle long enough to
        have ended.

        :param force: also log the active downloads, as at shutdown
        """
        now = self._clock.monotonic()
        with self._lock:
            finished = [
                key
                for key, fetch in self._fetches.items()
                if force
                or (
                    not fetch.open_requests
                    and now - fetch.last >= fetch.idle_timeout
                )
            ]
            for key in finished:
                self._ended[key] = self._fetches[key].idle_timeout
            self._ended.expire()
            self._images.expire()
        for image, label in finished:
            if summary := self._end(image, label):
                LOG.info(
                    'Image %s was fetched for %s: %s', image, label, summary
                )
