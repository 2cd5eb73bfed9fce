# SPDX-License-Identifier: Apache-2.0
"""What comes of each image, from whom and for whom: counted once, for those
who look at it now, and for the log.

The log has a line when a fetch begins, and one when it is over.
"""

import contextlib
import dataclasses
import logging
import threading
import time
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Iterator

from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.stats import RateMeter, TransferStats

LOG = logging.getLogger(__name__)

_REMEMBERED = 1000
# Who gave nothing for so long gives nothing now, unless he is being asked:
# chunks may be seconds apart by a slow link.
_OVER_SECONDS = 3.0

# A read asks for a part at a time: it is over once it has not for so long. Who
# reads a little now and then, as a guest does, has a line ever more seldom.
_FETCH_SECONDS = 30.0
_LONGEST_SECONDS = 3600.0
# When he begins again, that is said only if it takes so long.
_AGAIN_SECONDS = 3.0

_READER = 'a reader'
_FOR = {
    Priority.BOOT: _READER,
    Priority.READ: _READER,
    Priority.PREFETCH: 'later readers',
    Priority.PLACEMENT: 'placement',
    Priority.REPAIR: 'a repair',
}
"""For whom an image is fetched, as the log has it."""


class _Source:
    """Somebody who gives some of an image.

    :ivar asked: how many requests to him are open
    """

    def __init__(self) -> None:
        self.meter = RateMeter()
        self.asked = 0
        self.last = 0.0

    def gives(self, now: float) -> bool:
        return self.asked > 0 or now - self.last < _OVER_SECONDS


class _Image:
    """What came of one image's bits.

    :ivar moved: bytes on links
    :ivar own: of the image itself
    """

    def __init__(self) -> None:
        self.moved = 0
        self.own = RateMeter()
        self.sources: defaultdict[str, _Source] = defaultdict(_Source)


@dataclasses.dataclass
class _Fetch:
    """What came of one image for some purpose, until nothing does for a while.

    :ivar over: how many seconds that is
    :ivar told: whether the log says that it began
    :ivar asked: how many requests are open
    :ivar moved: bytes on links
    :ivar sources: who gave something, in order
    """

    began: float
    last: float
    over: float = _FETCH_SECONDS
    told: bool = False
    asked: int = 0
    moved: int = 0
    sources: dict[str, None] = dataclasses.field(default_factory=dict)

    def __str__(self) -> str:
        return (
            f'{self.moved} bytes came from {", ".join(self.sources)} in '
            f'{self.last - self.began:.1f} s'
        )

    def is_news(self) -> bool:
        """Say whether the log is to say now that it began."""
        if self.told or (
            self.over > _FETCH_SECONDS
            and self.last - self.began < _AGAIN_SECONDS
        ):
            return False
        self.told = True
        return True


class Movements:
    """What came of the images that moved last. Safe for several threads.

    :param clock: in seconds
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic):
        self._clock = clock
        self._lock = threading.Lock()
        self._images: OrderedDict[bytes, _Image] = OrderedDict()
        # (image, for whom) -> what comes.
        self._fetches: dict[tuple[str, str], _Fetch] = {}
        # When fetches ended that may begin again, and their pause by then.
        self._ended: dict[tuple[str, str], tuple[float, float]] = {}

    @contextlib.contextmanager
    def asking(
        self, image: str, manifest: bytes, source: str, purpose: Priority
    ) -> Iterator[Callable[[int, int], None]]:
        """Note that somebody is asked for some of an image; gives what is to
        be told (bytes on the link, bytes of the image) of all that comes."""
        whom = _FOR[purpose]
        with self._lock:
            found = self._image(manifest)
            its = found.sources[source]
            fetch = self._fetches.get((image, whom)) or self._begin(
                image, whom
            )
            its.asked += 1
            fetch.asked += 1

        def came(size: int, own: int) -> None:
            now = self._clock()
            with self._lock:
                found.moved += size
                fetch.moved += size
                # Who says that he has nothing gives nothing.
                if not own:
                    return
                found.own.add(own, now)
                its.meter.add(size, now)
                its.last = fetch.last = now
                fetch.sources[source] = None
                is_news = fetch.is_news()
            if is_news:
                LOG.info(
                    'Image %s is being fetched for %s, from %s',
                    image,
                    whom,
                    source,
                )

        try:
            yield came
        finally:
            with self._lock:
                its.asked -= 1
                fetch.asked -= 1

    def _image(self, manifest: bytes) -> _Image:
        found = self._images.setdefault(manifest, _Image())
        self._images.move_to_end(manifest)
        while len(self._images) > _REMEMBERED:
            self._images.popitem(last=False)
        return found

    def of(self, manifest: bytes) -> TransferStats | None:
        """Return what came of an image; None: nothing that is known."""
        now = self._clock()
        with self._lock:
            found = self._images.get(manifest)
            if found is None:
                return None
            rates = {
                source: its.meter.rate(now)
                for source, its in found.sources.items()
                if its.gives(now)
            }
            return TransferStats(
                found.moved,
                found.own.steady_rate(now),
                {source: rate for source, rate in rates.items() if rate},
            )

    # -- for the log ------------------------------------------------------
    def _begin(self, image: str, whom: str) -> _Fetch:
        now = self._clock()
        ended, over = self._ended.pop((image, whom), (now, 0.0))
        if now - ended > _LONGEST_SECONDS:
            over = 0.0
        fetch = self._fetches[image, whom] = _Fetch(
            now, now, min(max(_FETCH_SECONDS, 2 * over), _LONGEST_SECONDS)
        )
        return fetch

    def end(self, image: str, purpose: Priority) -> str:
        """Forget a fetch that is over; return what came, '' if nothing did."""
        return self._end(image, _FOR[purpose])

    def _end(self, image: str, whom: str) -> str:
        with self._lock:
            fetch = self._fetches.pop((image, whom), None)
        return str(fetch) if fetch is not None and fetch.sources else ''

    def log_ended(self, force: bool = False) -> None:
        """Log the fetches that are over.

        :param force: whatever has come, at the end of the process
        """
        now = self._clock()
        with self._lock:
            over = [
                key
                for key, fetch in self._fetches.items()
                if force
                or (not fetch.asked and now - fetch.last >= fetch.over)
            ]
            for key in over:
                self._ended[key] = now, self._fetches[key].over
            while len(self._ended) > _REMEMBERED:
                del self._ended[next(iter(self._ended))]
        for image, whom in over:
            if told := self._end(image, whom):
                LOG.info('Image %s was fetched for %s: %s', image, whom, told)
