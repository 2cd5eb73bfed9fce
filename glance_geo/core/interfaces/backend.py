# SPDX-License-Identifier: Apache-2.0
"""The interface that every metadata backend implements.

Records are stored in SQLite, Redis, Riak or CockroachDB. To keep the layers
above independent of the database, each is presented as a key-value store with
ordered secondary indexes, and declares its guarantees as ``Trait`` values.
"""

from __future__ import annotations

import abc
import dataclasses
import enum
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from glance_geo.core.errors import BackendUnavailable


class Trait(enum.Enum):
    """An optional capability or guarantee of a metadata backend."""

    COMPARE_AND_SET = 'compare-and-set'
    SIBLINGS = 'siblings'
    DURABLE = 'durable'
    REPLICATES = 'replicates'
    CHANGE_FEED = 'change feed'
    SHARED = 'shared by nodes'


@dataclasses.dataclass(frozen=True)
class Entry:
    """The data that a metadata backend stores under one key.

    :ivar values: one value, or several concurrent values (siblings) that the
        reader must merge
    :ivar stamp: sequence number of the latest write to this key for which the
        caller requested one
    :ivar token: opaque version token; pass it to ``put`` or ``delete`` to
        detect concurrent changes
    """

    values: tuple[bytes, ...]
    stamp: int
    token: Any


UNREADABLE = b''
"""Placeholder for the value of an entry that exists but cannot be read.

It does not decode as a record, so readers report the entry as corrupt instead
of treating it as absent.
"""


@dataclasses.dataclass(frozen=True)
class Term:
    """A term under which a key is listed in a secondary index.

    :ivar index: name of the index
    :ivar value: the term; terms sort bytewise
    :ivar stamped: the backend appends the put's sequence number to the term,
        as 16 hex digits
    :ivar descends: the index is also scanned in reverse order; this matters
        only to databases that scan in one direction
    """

    index: str
    value: bytes
    stamped: bool = False
    descends: bool = False


Position = tuple[bytes, str]
"""A position in an index, as (term, key)."""


@dataclasses.dataclass(frozen=True)
class Range:
    """A range of terms to scan in a secondary index.

    :ivar start: lowest term, inclusive; None starts at the first term
    :ivar stop: upper bound, exclusive; None continues to the last term
    :ivar reverse: scan in descending order
    :ivar limit: maximum number of results; None for no limit
    """

    index: str
    start: bytes | None = None
    stop: bytes | None = None
    reverse: bool = False
    limit: int | None = None


@dataclasses.dataclass(frozen=True)
class PutResult:
    """The result of a write to the metadata backend.

    :ivar number: the sequence number that the backend assigned to the write,
        or 0 if it assigned none
    :ivar entry: the key's new content if a concurrent writer has added
        conflicting values (siblings); None if the key holds only the value
        that was written
    """

    number: int = 0
    entry: Entry | None = None


Posting = tuple[str, bytes]
"""An index entry of a key, as (index name, term)."""


@dataclasses.dataclass(frozen=True)
class Repair:
    """The changes that make the secondary indexes match one stored key.

    Each index entry (posting) of the key is given as (index name, indexed
    value).

    :ivar entry: the key's data as it was read, or None if the key does not
        exist
    :ivar postings: all index entries that the key must have
    :ivar orphans: index entries that exist and must be removed
    :ivar missing: those of ``postings`` that must be added
    :ivar terms: the index terms from which ``postings`` was computed
    """

    key: str
    entry: Entry | None
    postings: frozenset[Posting]
    orphans: frozenset[Posting]
    missing: frozenset[Posting]
    terms: tuple[Term, ...] = ()


@dataclasses.dataclass
class IndexCheckResult:
    """The result of comparing a backend's indexes with its stored entries.

    :ivar entries: number of entries that were checked
    :ivar missing_entries: keys that were missing from an index and were added
    :ivar orphans: keys that were wrongly listed in an index and were removed
    :ivar lost: keys that were indexed, but whose stored entry has been lost
    """

    entries: int = 0
    missing_entries: list[str] = dataclasses.field(default_factory=list)
    orphans: list[str] = dataclasses.field(default_factory=list)
    lost: list[str] = dataclasses.field(default_factory=list)


class MetadataBackend(abc.ABC):
    """A key-value store with secondary indexes, which holds a site's metadata.

    Values and index terms are opaque bytes, and terms sort bytewise. Every
    method is safe to retry, and all except ``put`` are idempotent. Any method
    raises ``BackendUnavailable`` if the database does not respond; a put may
    or may not have been stored in that case.

    A backend with the trait ``COMPARE_AND_SET`` rejects a put whose token is
    stale, and can assign sequence numbers to puts. A backend with ``SIBLINGS``
    accepts every put and keeps concurrent values side by side. It assigns no
    sequence numbers, and its indexes may list a key under the terms of any
    sibling, so readers must verify index results.
    """

    traits: frozenset[Trait] = frozenset()
    data_location: str | None = None
    """Identifies the database. It is the same in every process of the node and
    contains no secret. None if the data cannot be restored from an older copy.
    """
    file: str | None = None
    """Path of the database, if it is a single file."""

    def generation(self) -> str:
        """Return an identifier that reveals rollbacks of the database.

        The identifier changes after any event that may have undone writes to
        which the backend had assigned sequence numbers, such as a restore from
        backup or a failover. At the latest, it changes when ``put`` is called
        with it, and that call is rejected.
        """
        return ''

    def renew_generation(self) -> None:  # noqa: B027, some have none
        """Record that the database was restored from an older copy.

        This changes the identifier that ``generation()`` returns, which tells
        other users of the database that writes may have been undone.
        """

    def skip(self, number: int) -> None:  # noqa: B027, likewise
        """Advance the backend's write sequence counter past ``number``.

        This prevents the reuse of sequence numbers that were assigned before
        the database was restored from an older copy. The call is idempotent.
        """

    @abc.abstractmethod
    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        """Return the stored entries of the given keys, omitting keys that do
        not exist.
        """

    def get(self, key: str) -> Entry | None:
        """Return the entry stored under a key, or None if the key does not
        exist.
        """
        return self.get_many([key]).get(key)

    def get_confirmed(self, keys: Sequence[str]) -> dict[str, Entry]:
        """Read like ``get_many``, for a caller that acts on a key's absence.

        :raises BackendUnavailable: no server that stores a key is reachable,
            even if the backend's options would let another server respond
        """
        return self.get_many(keys)

    def get_available(
        self, keys: Sequence[str], allow_stale: bool = False
    ) -> tuple[dict[str, Entry], dict[str, BackendUnavailable]]:
        """Read keys, and report unavailable keys instead of raising an error.

        :param allow_stale: accept a possibly outdated entry if the database
            cannot confirm that the entry is current
        :returns: the entries of the available keys that exist, and the error
            for each unavailable key
        """
        try:
            return self.get_many(keys), {}
        except BackendUnavailable as error:
            return {}, dict.fromkeys(keys, error)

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
        """Store a value and its index terms atomically.

        :param token: version token of the entry that was read, or None if the
            key must not exist yet
        :param terms: all index terms under which the key is to be listed
        :param numbered: assign the backend's next sequence number to this put;
            numbered puts become visible in the order of their numbers
        :param generation: if set, reject the put unless ``generation()`` still
            has this value
        :raises StaleToken: the key has changed since it was read, or the
            generation differs
        """

    @abc.abstractmethod
    def delete(self, key: str, token: Any = None) -> None:
        """Remove a key and its index terms. A missing key is not an error.

        :param token: if set, remove only the version that was read with this
            token
        :raises StaleToken: the key has changed since it was read; a backend
            with siblings keeps the newer values instead of raising
        """

    @abc.abstractmethod
    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        """Scan index ranges and read keys in one round trip, or concurrently.

        :returns: a list of (term, key) pairs for each range, and the entries
            of those of ``keys`` that exist
        """

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        """Scan index ranges and read the entry of every key in them.

        Uses one round trip if the database supports that.

        :returns: a list of (term, key, entry) for each range
        """
        scans, _ = self.scan_and_get(ranges)
        entries = self.get_many(
            list(
                dict.fromkeys(
                    key for positions in scans for _, key in positions
                )
            )
        )
        return [
            [
                (term, key, entries[key])
                for term, key in positions
                if key in entries
            ]
            for positions in scans
        ]

    def scan(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[Position]:
        """Return the (term, key) pairs in a range of an index.

        :param start: lowest term, inclusive
        :param stop: upper bound of the terms, exclusive
        """
        index_range = Range(index, start, stop, reverse, limit)
        return self.scan_and_get([index_range])[0][0]

    def fetch(
        self,
        index: str,
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, str, Entry]]:
        """Return (term, key, stored entry) for each key in a range of an
        index.

        :param start: lowest term, inclusive
        :param stop: upper bound of the terms, exclusive
        """
        return self.fetch_many([Range(index, start, stop, reverse, limit)])[0]

    @abc.abstractmethod
    def indexes(self, prefix: str) -> list[str]:
        """Return the names of the indexes in use that start with ``prefix``.

        Backends with the trait ``SIBLINGS`` cannot list their indexes and
        return an empty list.
        """

    # -- index consistency ------------------------------------------------
    @abc.abstractmethod
    def entries(self) -> Iterator[tuple[str, Entry]]:
        """Yield every stored (key, entry) once, in no particular order.

        The scan does not use an index, so it also finds entries that are
        missing from the indexes. It may miss concurrent writes, but no
        earlier one, even if some replicas of the database are outdated.

        :raises BackendUnavailable: the result could be incomplete
        """

    @abc.abstractmethod
    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        """Yield every entry of every index, as (index name, term, key)."""

    @staticmethod
    def postings_of(terms: Iterable[Term], stamp: int) -> frozenset[Posting]:
        """Compute the secondary index entries that a stored key must have.

        :param terms: the index terms under which the key is listed
        :param stamp: sequence number of the key's write, which is appended to
            the terms that have the ``stamped`` flag
        :returns: (index name, term as stored in the index) pairs
        """
        return frozenset(
            (
                term.index,
                term.value + (b'%016x' % stamp if term.stamped else b''),
            )
            for term in terms
        )

    @abc.abstractmethod
    def repair(self, repair: Repair) -> bool:
        """Atomically correct the index entries of one key.

        :returns: False, without any change, if the key's entry has changed
            since it was read
        """

    def propagate(self, keys: Sequence[str]) -> list[str]:
        """Push the entries and index terms of some keys to all database
        replicas.

        This is for databases that are slow to do so themselves after a
        failure. The call is idempotent.

        :returns: the keys that may still be missing from a replica
        """
        return []

    @abc.abstractmethod
    def last_number(self) -> int:
        """Return the highest write sequence number that is visible to readers.

        The backend assigns increasing sequence numbers to the writes that
        request one.
        """

    def wait(self, number: int, timeout: float) -> int:
        """Block until a put with a sequence number above ``number`` is
        visible.

        Requires the trait ``CHANGE_FEED``.

        :param timeout: maximum wait in seconds
        :returns: the latest sequence number, which may equal ``number`` after
            a timeout
        """
        raise NotImplementedError

    @abc.abstractmethod
    def reset(self) -> None:
        """Delete all stored data. Used by tests and when a site is
        bootstrapped.
        """

    def check_disk(self) -> None:  # noqa: B027, servers have no local disk
        """Check that the database's file is still in place and writable.

        :raises BackendUnavailable: it is not, or its disk is almost full
        """

    def close_idle(self) -> None:  # noqa: B027, engines that survive a fork
        """Close idle connections that would not survive a fork of the process.

        They are reopened on demand.
        """

    @abc.abstractmethod
    def close(self) -> None:
        """Close all connections. The backend cannot be used afterwards."""
