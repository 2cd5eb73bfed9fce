# SPDX-License-Identifier: Apache-2.0
"""How much is asked of a provider at once, and over how many connections.

A request takes about as long however fast the link is, so that a slow provider
has little on its way, and a fast one is not asked all the time. One connection
can't fill every link: where packets are lost, each gets a share that does not
depend on the others, and more of them get more. So their number is doubled for
as long as that pays.
"""

# A longer answer compresses better. Where several give an image, a shorter
# one keeps a slow one of them from holding up the rest; whether others fetch
# it too is in the first answer.
_SECONDS, _SECONDS_SHARED = 3.0, 2.0
_LEAST, _LEAST_SHARED = 48, 8
_MOST = 1024
_STEP = 4

_CONNECTIONS = 8
_CONNECTIONS_MOST = 48
# From so many bytes a second on it is the agent that is slow, and what seems a
# gain is chance; but each connection takes three megabytes at both ends.
_FAST = 20e6
_CONNECTIONS_FAST = 16
# How long their number is tried, and how long it then stays.
_TRIED_SECONDS = 3.0
_KEPT_SECONDS = 60.0
# Those that do not pay are left one by one: the others need a while until they
# carry what one of them did.
_LEFT_SECONDS = 5.0
# What twice as many have to bring.
_GAIN = 1.2


class ConcurrencyControl:
    """Of one provider, whatever is fetched from it. Times are in seconds.

    :ivar connections: how many there may be
    """

    def __init__(self) -> None:
        self.connections = self._paying = _CONNECTIONS
        self._leaves = 0.0
        self._speed: float | None = None
        self._came = 0
        self._most = _CONNECTIONS_MOST
        self._began = self._until = 0.0
        self._bytes = self._half = 0
        self._before: tuple[int, float] | None = None

    def size(self, is_sole: bool) -> int:
        """Return how many chunks to ask for at once.

        :param is_sole: nobody else gives them
        """
        if self._speed is None:
            return _LEAST_SHARED
        least, seconds = (
            (_LEAST, _SECONDS) if is_sole else (_LEAST_SHARED, _SECONDS_SHARED)
        )
        # Step by step: others may begin to fetch the image at this moment.
        return min(
            max(least, min(_MOST, round(self._speed * seconds))),
            max(_LEAST_SHARED, _STEP * self._came),
        )

    def took(self, chunks: int, seconds: float) -> None:
        """A request brought some chunks."""
        if chunks:
            self._came = chunks
            speed = chunks / max(seconds, 1e-3)
            self._speed = (
                speed if self._speed is None else (self._speed + speed) / 2
            )

    def refused(self, connections: int) -> None:
        """The provider does not take so many connections."""
        self._most = max(1, connections - 1)
        self.connections = self._paying = self._most
        self._before = None

    def came(self, size: int, connections: int, now: float) -> None:
        """Some bytes came, while so many connections were in use."""
        if self.connections > self._paying and now >= self._leaves:
            self.connections -= 1
            self._leaves = now + _LEFT_SECONDS
            # A trial before the last has left would keep those that are left.
            self._until = now + _KEPT_SECONDS
        if connections < self.connections or now < self._until:
            # It is not the number of connections that holds it up.
            self._began, self._bytes = now, 0
            return
        self._bytes += size
        took = now - self._began
        if took < _TRIED_SECONDS / 2:
            self._half = self._bytes
        elif took >= _TRIED_SECONDS:
            # A connection is slow at first, and more comes by itself then.
            if self._bytes < (1 + _GAIN) * self._half:
                self._decide(self._bytes / took, now)
            self._began, self._bytes = now, 0

    def _decide(self, rate: float, now: float) -> None:
        count, before = self._before or (0, 0.0)
        most = (
            min(self._most, _CONNECTIONS_FAST) if rate > _FAST else self._most
        )
        if count and rate < before * _GAIN ** (self.connections / count - 1):
            self._paying = count
        elif self.connections < most:
            self._before = self.connections, rate
            self.connections = min(most, 2 * self.connections)
            self._paying = self.connections
            if self._speed is not None:
                self._speed /= 2  # on a link that is full, each has half now
            return
        self._before = None
        self._until = now + _KEPT_SECONDS
