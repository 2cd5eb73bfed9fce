# SPDX-License-Identifier: Apache-2.0
"""What a provider is asked for, and what it tells beside the chunks."""

import dataclasses
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple, Protocol, overload

from glance_geo.core.transfer.bitmaps import ChunkBitmaps
from glance_geo.core.transfer.priority import Priority

MOST = 4096
"""How many chunks a request may name."""
# What a request brings in so many seconds tells how fast it is.
_TELLING_SECONDS = 1.0


class DeltaBase(Protocol):
    """An image of which whoever asks has all: chunks that are like some of its
    own may come as the difference from them."""

    @property
    def image(self) -> str: ...

    @property
    def manifest(self) -> bytes: ...

    def read(self, table: int, index: int) -> bytes:
        """Return a chunk by its place in the manifest.

        :raises ChunkMissing: it is not here any more
        :raises IndexError: there is no such place
        """


class SwarmInfo(NamedTuple):
    """What a provider tells of others that fetch an image at the moment.

    :ivar given: (node, part, mask): chunks that it gave to others
    :ivar seen: how much of that the caller has been told by now
    """

    given: Sequence[tuple[str, int, int]] = ()
    seen: int = 0


@dataclasses.dataclass(frozen=True)
class PositionedNames(Sequence[bytes]):
    """Names of chunks that also says where in the manifest they are. Whoever
    is asked may use either.

    :ivar places: see ``core.transfer.bitmaps``; in the order of the names
    :ivar most: how many of the chunks are to be given at most
    :ivar without: nodes at which they are not to be had
    :ivar once: what others were given is not to be given again
    :ivar seen: see ``SwarmInfo``; None: nobody wants to know what others were
        given
    :ivar told: to be called with what the provider tells, if it does
    :ivar bases: returns images that are here, like this one, and at the
        provider too; best first
    :ivar held_back: to be called if the budget of whoever asks does not let
        all of it come at once
    """

    names: Sequence[bytes]
    places: Mapping[int, int]
    most: int
    without: Collection[str]
    once: bool
    seen: int | None
    told: Callable[[SwarmInfo], None]
    bases: Callable[[], Sequence[DeltaBase]] = tuple
    held_back: Callable[[], None] = lambda: None

    def __len__(self) -> int:
        return len(self.names)

    @overload
    def __getitem__(self, at: int) -> bytes: ...

    @overload
    def __getitem__(self, at: slice) -> Sequence[bytes]: ...

    def __getitem__(self, at: int | slice) -> bytes | Sequence[bytes]:
        return self.names[at]


@dataclasses.dataclass(frozen=True)
class FirstRequest:
    """What a read of a range needs to begin: the manifest, the segment there,
    and some of its chunks.

    :ivar start: of the range, in bytes; ``stop``: its end
    :ivar most: how many chunks
    :ivar told: to be called with how many other nodes fetch the image, if the
        provider tells
    """

    image: str
    manifest: bytes
    start: int
    stop: int
    most: int
    purpose: Priority
    told: Callable[[int], None]


@dataclasses.dataclass(eq=False)
class ChunkRequest:
    """What is asked of one provider at once.

    :ivar most: how many of the chunks are to come
    :ivar without: nodes that are known to have some of them, and do not give
        them
    :ivar left: what may still come
    :ivar passed: what does not come
    :ivar heard: when something came last
    :ivar purpose: of the most urgent of those who lacked something when it was
        asked
    :ivar hedged: what was asked for again, of somebody else or over another
        connection
    :ivar was_silent: for a while nothing was expected of it, and others were
        asked for the same
    :ivar is_overtaken: a much faster provider was asked for some of it
    :ivar is_held_back: it is slow by this node's own budget, and ends by
        itself once it has brought its turn's worth
    """

    provider: str
    parts: ChunkBitmaps
    most: int
    without: frozenset[str]
    began: float
    heard: float
    left: ChunkBitmaps
    purpose: Priority
    passed: ChunkBitmaps = dataclasses.field(default_factory=dict)
    came: int = 0
    hedged: ChunkBitmaps = dataclasses.field(default_factory=dict)
    was_silent: bool = False
    is_overtaken: bool = False
    is_held_back: bool = False

    def hold_back(self) -> None:
        self.is_held_back = True

    def speed(self, usual: float, now: float) -> float:
        """Return how many chunks a second it brings, as far as can be told.

        :param usual: chunks a second of its provider: what is believed until
            it brought some, or should have
        """
        return (self.came + usual * _TELLING_SECONDS) / (
            now - self.began + _TELLING_SECONDS
        )
