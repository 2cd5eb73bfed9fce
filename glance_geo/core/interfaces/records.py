# SPDX-License-Identifier: Apache-2.0
"""The records of a site, as its agent sees them.

Each interface is what one kind of work needs; ``SiteRecords`` is all of them.
What a method does not say: it may be repeated, and it raises
``EngineUnavailable`` when the engine behind the records does not answer.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Protocol

from glance_geo.core.interfaces.backend import IndexCheckResult
from glance_geo.core.records import replica_index
from glance_geo.core.records.digests import RecordDigest
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.quarantine import QuarantineEntry
from glance_geo.core.records.record import (
    Context,
    Creation,
    Record,
    Unreadable,
)
from glance_geo.core.records.stability_rounds import Round


class RecordReader(Protocol):
    """Reading records. Deleted ones are there too, as tombstones."""

    def get(self, kind: str, id: str) -> Record | None:
        """Return a record; None if there is none.

        :raises RecordCorrupt, RecordTooNew: it can't be read
        """

    def list(self, kind: str) -> Iterator[Record]:
        """Yield the readable records of a kind."""

    def list_strict(self, kind: str) -> Iterator[Record]:
        """Yield the records of a kind, for decisions that rest on having
        all: also what the index lost.

        :raises RecordCorrupt, RecordTooNew: one can't be read
        """

    def sites(self) -> Iterator[Record]:
        """Yield the records of all sites, like ``listed`` but for less.

        :raises RecordCorrupt, RecordTooNew: one can't be read
        """

    def images_of(self, id: str) -> Sequence[Record]:
        """Return the images whose locations may name an image id: itself,
        and those that had to leave it.

        :raises RecordCorrupt, RecordTooNew: one can't be read, and nothing
            that it may list can go
        """

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        """Yield the records at some keys; an ``Unreadable`` for each that
        can't be read."""

    def seen_at(self, key: str) -> Context:
        """Return the writes that are in a record here; none, if it is not
        here or can't be read."""


class RecordWriter(RecordReader, Protocol):
    """Writing records, one in one atomic step."""

    def update(
        self,
        kind: str,
        id: str,
        change: Callable[[Any], Mapping[str, Any] | None],
        *,
        extra: Mapping[str, Any] | None = ...,
    ) -> Any:
        """Change a record. Repeating it is for ``change`` to make harmless:
        after ``EngineUnavailable`` it may have been stored.

        :param change: gets the record (None: there is none) and returns the
            field changes, or None to write nothing; called again when
            somebody else wrote in between
        :param extra: entries beside its fields; they join those that it has
        :returns: the record as it is now; None if there is none still
        :raises RecordTooLarge: it would become so
        :raises IdTaken: an image, or a task, had the id once
        :raises SiteBehind: the site syncs in before it writes
        """

    def merge(self, incoming: Record) -> bool:
        """Merge in a record that another site sent.

        :returns: whether anything here changed
        :raises RecordInvalid: it can't be united with what is here
        """


class RecordReplication(Protocol):
    """Exchanging writes between sites.

    A vector says, for each incarnation, up to which number all its writes
    are there.
    """

    @property
    def incarnation(self) -> str:
        """The name under which this site's writes are numbered now."""

    @property
    def replicates(self) -> bool:
        """Whether the engine itself brings records to the other sites."""

    def vector(self) -> Context:
        """Return the vector of the writes that are here."""

    def advance(self, seen: Mapping[str, int]) -> None:
        """Note that everything up to here was absorbed."""

    def newer(self, than: Mapping[str, int]) -> Iterator[Record | Unreadable]:
        """Yield the records with writes that a vector has not seen, in the
        order of the writes, and word of those that can't be read."""

    def newer_page(
        self, than: Mapping[str, int], limit: int, marked: bytes | None = ...
    ) -> RecordPage:
        """Begin a page of what is newer than a vector.

        :param limit: of records, about
        :param marked: where to go on among the markers, which come first;
            None: none of them
        """

    def join_round(
        self, theirs: Round | None, teller: str = ..., begin: bool = ...
    ) -> Round | None:
        """Unite what is known here of the present round with what another
        site knows, and enter it; see ``core.records.stability_rounds``.

        :param theirs: None: the other site knows of none
        :param begin: begin one if there is none, and something was written
            since the last
        :returns: the round as it is known now; None: there is none
        :raises PeerMisbehaved: there can't be such a round
        """

    def stable_vector(
        self, sites: Collection[str] | None = ...
    ) -> Context | None:
        """Return the writes that every site has, where what all had written
        when they said so is here; None if that is not known.

        :param sites: all that take part; None: by their records
        """

    def awaited_sites(self, sites: Collection[str]) -> Sequence[str]:
        """Return the sites, of some, that are not in the present round yet."""

    def reported_vector(self, site: str) -> Context | None:
        """Return what a site had written when it said so last; None: it never
        did."""


class RollbackDetection(Protocol):
    """Finding out that this site's data went backwards: it was restored."""

    @property
    def stale_reason(self) -> str:
        """Why this site must take in what others have before it writes; ''
        if it need not."""

    def replicated_position(self) -> tuple[str, int]:
        """Return this site's incarnation, and the number up to which others
        had its writes when this data knew of it.

        What comes with a higher one must not meet what is here before the
        sender was ``heard``.
        """

    def detect_rollback(
        self, seen: Mapping[str, int], teller: str, passed_on: bool = False
    ) -> bool:
        """Compare what another site has seen of this one with what is here,
        and go on under a new name if that is more.

        :param passed_on: the other site tells it as it heard it, unchecked
        :returns: whether this was found now and took numbers back, so that
            what ``vector`` said before no longer holds
        :raises PeerMisbehaved: the other site says so again and again
        """

    def mark_caught_up(self) -> None:
        """Note that what another site has is here: this one may write."""


class RecordAudit(Protocol):
    """Comparing records with other sites', and with their index."""

    def kind_indexes(self) -> Sequence[str]:
        """Return the indexes that each record is in one of."""

    def list_digests(
        self, index: str, after: bytes, until: bytes | None, limit: int
    ) -> tuple[Sequence[RecordDigest], bytes | None]:
        """Return the digests of an index's records after one position and
        up to another (None: the end), at most so many; and how far that
        is."""

    def count_records(
        self, index: str, after: bytes, limit: int
    ) -> tuple[int, bytes | None]:
        """Count an index's records after a position, up to so many; say
        where to go on (None: these were all)."""

    def check_index(self) -> IndexCheckResult:
        """Hold the index against the records, and bring it in line."""

    def watch(self, touched: Callable[[str], None]) -> None:
        """Have the keys told of records that this process takes in, unites
        or forgets, each when that is done: ``newer`` may not show them. For
        one watcher."""


class RecordGC(Protocol):
    """Forgetting what was deleted, once every site has passed it.

    What must not come back leaves a marker.
    """

    def tombstones(self, before_us: int) -> Iterator[tuple[Record, Any]]:
        """Yield what was deleted, or expired, before a time (microseconds
        since 1970), and the markers that are not needed any more; each with
        its token."""

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        """Leave of a tombstone, or of a marker, what is still needed.

        :returns: False if all of it is, or it changed since it was read
        """

    def purge(self, key: str, token: Any) -> bool:
        """Remove a record without a trace; what was written since it was read
        stays.

        :returns: False if there was such a write, and the engine can tell
        """

    def drop(self, key: str) -> bool:
        """Remove a record that is dead; a live one is kept aside for review,
        if it is no holding.

        :returns: whether it was removed
        """

    def markers(self) -> Iterator[Record | Unreadable]:
        """Yield the markers that are left of records which all sites
        forgot."""

    def images_with_field_tombstones(self) -> Iterator[Record]:
        """Yield the images with markers of what was removed from them."""

    def is_marked(self, key: str, creation: Creation | None) -> bool:
        """Say whether the record of this creation is known to be gone from a
        key for good."""

    def is_deleted_or_expired(self, record: Record) -> bool:
        """Say whether a record is deleted, or expired."""

    def is_dead(self, record: Record) -> bool:
        """Say whether what is here tells that a record counts no more: its own
        marker, or that of the image of which it is a holding, or the page that
        has taken it in."""

    def drop_compacted_reports(
        self, page: replica_index.IndexPage
    ) -> set[str]:
        """Remove the single holdings that a page took in last.

        :returns: the images that have one still: it was written since
        """

    def save_page_images(self, id: str, images: Mapping[str, bytes]) -> None:
        """Keep for this site alone which images a page of it is about, since
        the page names none.

        :param images: image -> manifest
        """

    def load_page_images(self, id: str) -> dict[str, bytes]:
        """Return what was kept of a page; nothing, if that was lost."""

    def may_have_been_purged(self, record: Record) -> bool:
        """Say whether a record may have been here and have been forgotten
        without a trace."""


class RecordQuarantine(Protocol):
    """Records that can't be used, kept for people to look at.

    :ivar unreadable: key -> why, of the records that were found unreadable
        here since this process began, or by the last audit
    :ivar large: keys of the records that were met and are larger than a write
        may make one; whoever made one smaller takes it out
    """

    @property
    def unreadable(self) -> Mapping[str, str]: ...

    @property
    def large(self) -> set[str]: ...

    def add_to_quarantine(
        self,
        what: str,
        key: str,
        why: str,
        value: bytes,
        peer: str | None = None,
    ) -> bool:
        """Keep something for people to look at.

        :returns: False if somebody said before that it can be passed over
        """

    def list_quarantine(
        self, limit: int | None = None
    ) -> Iterator[QuarantineEntry]:
        """Yield the entries that were set aside and wait for somebody."""

    def quarantine_pruned(self, key: str, why: str, value: bytes) -> None:
        """Keep what made a record too large. Of very many the oldest go."""


class LocalState(Protocol):
    """Small documents that a site keeps for itself, beside its records; all
    its nodes have them."""

    def get(self, name: str) -> dict[str, Any]:
        """Return a document; an empty one if there is none, or it was
        damaged."""

    def change(
        self, name: str, change: Callable[[dict[str, Any]], dict[str, Any]]
    ) -> dict[str, Any]:
        """Change a document in one atomic step; return it as it is then.

        :param change: gets it, and returns it as it is to be; called again
            when somebody else wrote in between
        """


class SiteRecords(
    RecordWriter,
    RecordReplication,
    RollbackDetection,
    RecordAudit,
    RecordGC,
    RecordQuarantine,
    Protocol,
):
    """All that an agent does with the records of its site."""

    @property
    def local_state(self) -> LocalState:
        """What the site keeps for itself."""

    @property
    def has_change_feed(self) -> bool:
        """Whether other nodes write here too, and ``wait`` tells of it."""

    def wait(self, number: int, timeout: float) -> int:
        """Wait until a write after this one is visible.

        :param timeout: in seconds
        :returns: the number of the latest write, which may be the same when
            the time is over
        """

    @property
    def free_bytes(self) -> int | None:
        """Free bytes on the disk of the records; None where they are not in a
        file."""
