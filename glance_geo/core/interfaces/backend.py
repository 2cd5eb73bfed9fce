# SPDX-License-Identifier: Apache-2.0
"""The interface of metadata engines."""

from __future__ import annotations

import abc
import dataclasses
import enum
from collections.abc import Iterable, Iterator, Sequence
from typing import Any


class Trait(enum.Enum):
    """A promise that a metadata engine may make."""

    COMPARE_AND_SET = 'compare-and-set'
    SIBLINGS = 'siblings'
    DURABLE = 'durable'
    REPLICATES = 'replicates'
    CHANGE_FEED = 'change feed'
    SHARED = 'shared by nodes'


@dataclasses.dataclass(frozen=True)
class Entry:
    """The content of an engine at a key.

    :ivar values: one value, or several siblings to be merged
    :ivar stamp: the number given to the last numbered put of the key
    :ivar token: opaque; proves to ``put`` what was read
    """

    values: tuple[bytes, ...]
    stamp: int
    token: Any


UNREADABLE = b''
"""The value of an entry that is there and can't be read: no record decodes
from it, so that whoever reads it names it, and nobody takes it for absent."""


@dataclasses.dataclass(frozen=True)
class Term:
    """One position of a key in one index.

    :ivar stamped: the engine appends the put's number, as 16 hex digits
    :ivar descends: the index is scanned in reverse too; only engines whose
        product walks one way look at it
    """

    index: str
    value: bytes
    stamped: bool = False
    descends: bool = False


Position = tuple[bytes, str]
"""(term, key) in an index."""


@dataclasses.dataclass(frozen=True)
class Range:
    """A part of an index, ordered by term.

    :ivar start: the least term, inclusive; None: from the first
    :ivar stop: the first term past the range; None: to the last
    :ivar limit: at most so many positions; None: all
    """

    index: str
    start: bytes | None = None
    stop: bytes | None = None
    reverse: bool = False
    limit: int | None = None


@dataclasses.dataclass(frozen=True)
class PutResult:
    """Result of a put.

    :ivar number: the put's number, 0 if not numbered
    :ivar entry: what is at the key now, where that is not just the value
        that was put: siblings that another writer stored meanwhile
    """

    number: int = 0
    entry: Entry | None = None


Posting = tuple[str, bytes]
"""(index, term), of a key that is there."""


@dataclasses.dataclass(frozen=True)
class Repair:
    """A repair of the index, which brings it in line with an entry.

    :ivar entry: as it was read; None: there is none at the key
    :ivar postings: where it must be
    :ivar orphans: where it is, and must not be
    :ivar missing: those of ``postings`` where it is not
    :ivar terms: what ``postings`` was made of
    """

    key: str
    entry: Entry | None
    postings: frozenset[Posting]
    orphans: frozenset[Posting]
    missing: frozenset[Posting]
    terms: tuple[Term, ...] = ()


@dataclasses.dataclass
class IndexCheckResult:
    """Result of comparing the index with the entries.

    :ivar entries: how many were compared
    :ivar missing_entries: keys that the index did not have where it must; mended
    :ivar orphans: keys that it had where it must not; mended
    :ivar lost: keys of which the index is all that was left here
    """

    entries: int = 0
    missing_entries: list[str] = dataclasses.field(default_factory=list)
    orphans: list[str] = dataclasses.field(default_factory=list)
    lost: list[str] = dataclasses.field(default_factory=list)


class MetadataBackend(abc.ABC):
    """A key-value store with secondary indexes.

    Values and index terms are opaque bytes; terms order bytewise. Every
    method may be repeated; all but ``put`` are idempotent. Any method raises
    ``EngineUnavailable`` when the product behind it does not answer: of a put
    it is then unknown whether it was stored.

    Engines with ``COMPARE_AND_SET`` refuse a put whose token is stale, and
    number puts. Those with ``SIBLINGS`` take every put and keep what was
    written concurrently side by side; they number nothing, and their indexes
    may name a key under terms of any of its siblings: readers check.
    """

    traits: frozenset[Trait] = frozenset()
    data_location: str | None = None
    """Where the data is, the same for every process of the node and with no
    secret in it; None where nothing can be put back."""
    file: str | None = None
    """The path of the data, where it is one file."""

    def generation(self) -> str:
        """Return the name of the data's present generation.

        It differs after any event that may have taken back numbered puts: a
        restored backup, a failover.
        """
        return ''

    def renew_generation(self) -> None:  # noqa: B027, some have none
        """Begin another generation of the data: somebody found it restored."""

    def skip(self, number: int) -> None:  # noqa: B027, likewise
        """Number no later put with this number or a lower one.

        The data was put back: those numbers were given out. Repeatable.
        """

    @abc.abstractmethod
    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        """Return the entries of those of the keys that exist."""

    def get(self, key: str) -> Entry | None:
        """Return the entry of a key; None if there is none."""
        return self.get_many([key]).get(key)

    @abc.abstractmethod
    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        """Store a value and its index terms in one atomic step.

        :param token: of the entry that was read; None: the key must be new
        :param numbered: give this put the next number of the engine; puts
            become visible in the order of their numbers
        :param generation: refuse the put in another generation of the data
            than this
        :raises StaleToken: the key changed since it was read, or it is
            another generation
        """

    @abc.abstractmethod
    def delete(self, key: str, token: Any = None) -> None:
        """Remove the key and its terms; a missing key is no error.

        :param token: remove only what was read with this token
        :raises StaleToken: the key changed since it was read; an engine that
            keeps siblings keeps what was written since in place of this
        """

    @abc.abstractmethod
    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        """Return the positions in each range, and what is at the keys.

        One round trip, or calls that run beside each other.
        """

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        """Return the positions in each range with what is at their keys.

        One round trip, where the product can.
        """
        found, _ = self.scan_and_get(ranges)
        entries = self.get_many(
            list(
                dict.fromkeys(
                    key for positions in found for _, key in positions
                )
            )
        )
        return [
            [
                (term, key, entries[key])
                for term, key in positions
                if key in entries
            ]
            for positions in found
        ]

    def scan(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[Position]:
        """Return the positions in one range."""
        asked = Range(index, start, stop, reverse, limit)
        return self.scan_and_get([asked])[0][0]

    def fetch(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, str, Entry]]:
        """Return the positions in one range with what is at their keys."""
        return self.fetch_many([Range(index, start, stop, reverse, limit)])[0]

    @abc.abstractmethod
    def indexes(self, prefix: str) -> list[str]:
        """Return the names of the indexes in use that begin with a prefix.

        Engines with ``SIBLINGS`` do not know them, and return none.
        """

    # -- the index and the entries, held against each other ---------------
    @abc.abstractmethod
    def entries(self) -> Iterator[tuple[str, Entry]]:
        """Yield all that is stored, each key once, in no order.

        By the entries themselves: no index hides one. Of what is written
        meanwhile, any may be missed.
        """

    @abc.abstractmethod
    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        """Yield (index, term, key) of all that is in the indexes."""

    @staticmethod
    def postings_of(terms: Iterable[Term], stamp: int) -> frozenset[Posting]:
        """Return where an entry with these terms is to be found, as
        ``postings`` names it."""
        return frozenset(
            (
                term.index,
                term.value + (b'%016x' % stamp if term.stamped else b''),
            )
            for term in terms
        )

    @abc.abstractmethod
    def repair(self, repair: Repair) -> bool:
        """Bring the index in line with one entry, in one atomic step.

        :returns: whether it was done: not if the entry changed since
        """

    def propagate(self, keys: Sequence[str]) -> list[str]:
        """Bring what is at some keys to all copies of it, indexes too, where
        the product does so late after a failure. Repeatable.

        :returns: the keys of which some copy may still lack it
        """
        return []

    @abc.abstractmethod
    def last_number(self) -> int:
        """Return the number of the latest numbered put that is visible."""

    def wait(self, number: int, timeout: float) -> int:
        """Wait until a put after this one is visible (``CHANGE_FEED``).

        :param timeout: in seconds
        :returns: the number of the latest numbered put, which may be the
            same when the time is over
        """
        raise NotImplementedError

    @abc.abstractmethod
    def reset(self) -> None:
        """Remove everything (for tests and for a bootstrap)."""

    def close_idle(self) -> None:  # noqa: B027, engines that survive a fork
        """Close what a fork would break, as one that follows soon may: it is
        opened again when needed."""

    @abc.abstractmethod
    def close(self) -> None:
        """Release what the engine holds open; it can't be used again."""
