# SPDX-License-Identifier: Apache-2.0
"""Interfaces of a site's replicated metadata records.

A record is one metadata document, such as an image with its properties. Each
interface covers one kind of use, and ``SiteRecords`` gives access to all.

Unless stated otherwise, a method is safe to retry, and raises
``BackendUnavailable`` if the metadata backend does not respond.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Protocol

from glance_geo.core.interfaces.backend import IndexCheckResult
from glance_geo.core.records import replica_index
from glance_geo.core.records.observed_time import ObservedTime
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.quarantine import QuarantineEntry
from glance_geo.core.records.record import (
    Context,
    Creation,
    Record,
    Unreadable,
)
from glance_geo.core.records.revert import UndoEntry
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.roles import Role


class RecordReader(Protocol):
    """Read access to metadata records, including deleted records
    (tombstones).
    """

    @property
    def trash_since_us(self) -> int:
        """The cutoff of the trash, for ``trash.is_kept``.

        This is observed time, comparable only with ``observed_us``.
        """

    def get(self, kind: str, id: str) -> Record | None:
        """Return a metadata record, or None if it does not exist.

        :param kind: type of the record, such as ``image`` or ``site``
        :raises RecordCorrupt, RecordTooNew: the record cannot be decoded
        """

    def list(self, kind: str) -> Iterator[Record]:
        """Yield the records of one kind, such as "image", skipping those that
        cannot be decoded.

        After the outage of a database node, the result can lack records.
        """

    def list_complete(self, kind: str) -> Iterator[Record]:
        """Like ``list``, but an outdated database node cannot hide a record.

        :raises BackendUnavailable: the result could be incomplete
        """

    def list_strict(self, kind: str) -> Iterator[Record]:
        """Yield all metadata records of one type, or fail if one is
        unreadable.

        Records that are missing from the database index are included. Use this
        method for decisions that are unsafe if a record is overlooked.

        :param kind: type of the records, such as ``image`` or ``site``
        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """

    def sites(self) -> Iterator[Record]:
        """Yield the metadata record that describes each site.

        So that a damaged database index cannot hide a site, the sites that
        took part in the last completed exchange of version vectors are also
        looked up by name. This is cheaper than scanning all records.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """

    def images_of(self, id: str) -> Sequence[Record]:
        """Return the image records whose locations may refer to an image ID.

        These are the image with that ID and any images that were moved to
        another ID after an ID collision.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded, so the
            caller must not delete data that is stored under the ID
        """

    def states(self, keys: Sequence[str]) -> Iterator[Record | Unreadable]:
        """Yield the records stored under some keys, with an ``Unreadable`` in
        place of each record that cannot be decoded.
        """

    def advisory_states(
        self, keys: Sequence[str]
    ) -> Iterator[Record | Unreadable]:
        """Yield records on which no irreversible decision depends.

        Unlike ``states``, this method does not fail if the metadata backend
        cannot return a record. It yields an outdated state of the record, or
        an ``Unavailable`` in its place.
        """

    def seen_at(self, key: str) -> Context:
        """Return the version vector of the writes that the local record under
        a key contains.

        The vector is empty if the record does not exist or cannot be decoded.
        """


class RecordWriter(RecordReader, Protocol):
    """Write access to metadata records. Each write changes one record
    atomically.
    """

    @property
    def trash_period_us(self) -> int:
        """How long a deleted image stays in the trash, in microseconds."""

    def update(
        self,
        kind: str,
        id: str,
        change: Callable[[Any], Mapping[str, Any] | None],
        *,
        extra: Mapping[str, Any] | None = ...,
        is_limited: bool = True,
    ) -> Any:
        """Create or change a record with an atomic read-modify-write.

        After ``BackendUnavailable`` the write may have been stored, so
        ``change`` must make a retry harmless.

        :param change: receives the current record, or None, and returns the
            field changes, or None to write nothing; it is called again after a
            concurrent write
        :param extra: entries to add to the data that the record stores outside
            its fields
        :param is_limited: False to ignore the size limits and quotas
        :returns: the resulting record, or None if it still does not exist
        :raises RecordTooLarge: the record would exceed the size limit
        :raises IdTaken: an image or task has used this ID before
        :raises SiteStale: the site must catch up with other sites before it
            can write
        """

    def create(
        self,
        kind: str,
        id: str,
        change: Callable[[Any], Mapping[str, Any] | None],
        extra: Mapping[str, Any] | None = None,
    ) -> Record:
        """Create a record. The arguments and errors are as for ``update``."""

    def receive(
        self, incoming: Record, sender: str, is_bootstrap: bool = False
    ) -> bool:
        """Verify the signatures of a well-formed record, and merge it.

        :param sender: the site that delivered the record
        :param is_bootstrap: this site is copying all metadata from the sender
        :returns: True if the local record changed
        :raises RecordInvalid: all or part of the record was rejected
        """


class ObservedClock(Protocol):
    """The durable count of observed time (``core.records.observed_time``)."""

    def read(self) -> ObservedTime:
        """Return the stored count."""

    def advance(
        self, from_us: int, elapsed_us: int, wall_us: int
    ) -> ObservedTime:
        """Add an interval if the count is still ``from_us``.

        :param wall_us: the wall clock at the end of the interval
        :returns: the stored count, whether or not this call changed it
        """


class RecordUndoLog(Protocol):
    """The changes that a core site has received from edge sites."""

    def find(self, site: str, since_us: int) -> Mapping[str, Sequence[str]]:
        """Return the IDs of a site's entries by record key, oldest first.

        :param since_us: the earliest arrival time, in microseconds since 1970
        """

    def get(self, id: str) -> UndoEntry | None:
        """Return an entry, or None if it was discarded or is unreadable."""

    def discard(self, id: str) -> None:
        """Remove an entry, if it exists."""

    def expire(self, age_us: int) -> None:
        """Discard the entries that are older than an observed time."""


class RecordReplication(Protocol):
    """The operations that replicate metadata writes between sites.

    Each site numbers its writes under a writer ID, called an incarnation. A
    version vector maps each incarnation to the number up to which all of its
    writes have been applied.
    """

    @property
    def incarnation(self) -> str:
        """The writer ID under which this site currently numbers its writes."""

    @property
    def stale_reason(self) -> str:
        """The reason why this site must catch up with other sites before it
        accepts writes, or '' if it accepts writes.
        """

    @property
    def is_resumed(self) -> bool:
        """Whether an operator has accepted this site's stale metadata."""

    def vector(self) -> Context:
        """Return the version vector of the writes that this site has
        applied.
        """

    def advance(self, seen: Mapping[str, int]) -> None:
        """Advance the local version vector after all writes covered by the
        vector ``seen`` have been merged.
        """

    def newer(self, than: Mapping[str, int]) -> Iterator[Record | Unreadable]:
        """Yield the records that contain writes not covered by the version
        vector ``than``, in write order.

        An ``Unreadable`` takes the place of each record that cannot be
        decoded.
        """

    def changes(self, since: Context) -> Iterator[Record | Unreadable]:
        """Yield the records that any site changed since the previous call.

        Only one consumer is supported, because the log may remember its
        position. A record can be yielded more than once.

        :param since: the result of ``vector`` before the previous complete
            call; empty to yield all records
        """

    def newer_page(
        self, than: Mapping[str, int], limit: int, marked: bytes | None = ...
    ) -> RecordPage:
        """Return one page of the records that a peer lacks.

        :param than: the peer's version vector; records with writes that it
            does not cover are returned
        :param limit: approximate maximum number of records
        :param marked: cursor into the deletion markers, which are returned
            before the records; None omits the markers
        """


class StabilityRounds(Protocol):
    """Determines which writes all sites have applied."""

    def join_round(
        self, peer_round: Round | None, peer: str = ..., begin: bool = ...
    ) -> Round | None:
        """Exchange state with a peer to learn which writes all sites have.

        Merges the peer's copy of the stability round into the local copy, and
        adds this site's version vector. See ``core.records.stability_rounds``.

        :param peer_round: the peer's copy, or None if the peer knows of no
            round
        :param peer: name of the peer's site
        :param begin: start a round if none is running and there have been
            writes since the last round
        :returns: the merged round, or None if no round is running
        :raises PeerMisbehaved: the peer's round is impossible
        """

    def stable_vector(
        self, sites: Collection[str] | None = ...
    ) -> Context | None:
        """Return the version vector of the writes that all sites have applied.

        Tombstones covered by this vector can be garbage-collected. The vector
        is computed in gossip rounds, in which each member site reports its own
        version vector.

        :param sites: all member sites; None reads them from the site records
        :returns: None until a round has included every member and this site
            has applied all writes that were reported in that round
        """

    def awaited_sites(self, sites: Collection[str]) -> Sequence[str]:
        """Return those of ``sites`` whose version vector is still awaited.

        The current stability round cannot finish until the returned sites have
        reported.
        """

    def reported_vector(self, site: str) -> Context | None:
        """Return the writes that a site last reported having made itself.

        Sites report them in the gossip rounds that determine which writes
        every site has applied.

        :returns: a version vector of only that site's writes, or None if the
            site has reported in neither the current round nor the last
            completed one
        """


class RollbackDetection(Protocol):
    """Detects that this site's metadata was rolled back, for example by a
    restore from backup.
    """

    def replicated_position(self) -> tuple[str, int]:
        """Return how far this site's own writes are known to have replicated.

        A received record with a higher write number suggests that the local
        database was rolled back. Such a record must not be merged before the
        sender's version vector has been checked with ``detect_rollback``.

        :returns: (the ID under which this site numbers its writes, the highest
            write number that other sites are known to have received)
        """

    def detect_rollback(
        self, seen: Mapping[str, int], peer: str, relayed: bool = False
    ) -> bool:
        """Check whether a peer has seen writes of this site that are missing
        locally.

        If so, the local data was rolled back, and the site continues under a
        new writer ID (incarnation).

        :param seen: the peer's version vector
        :param peer: name of the peer's site
        :param relayed: the peer forwards the vector from a third site without
            having verified it
        :returns: True if this call detected a rollback that invalidates
            earlier results of ``vector``
        :raises PeerMisbehaved: the peer claims a rollback too often
        """

    def mark_caught_up(self) -> None:
        """Allow writes again after a rollback, because this site has now
        received all records of another site.
        """


class DatabaseConfirmation(Protocol):
    """Tells a new site from a site whose disk is not mounted."""

    @property
    def refusal(self) -> str:
        """Why the site must not accept images; '' once it is confirmed."""

    def compare(
        self, seen: Mapping[str, int], local: Mapping[str, int], peer: str
    ) -> None:
        """Confirm a new database, unless the peer's version vector ``seen``
        has writer IDs of this site that the vector ``local`` lacks.
        """


class ReportedDamage(Protocol):
    """The records that any process of this site has failed to decode."""

    def verify(self) -> list[str]:
        """Read these records again, update ``SiteRecords.unreadable``, and
        return up to 100 keys that are still unreadable.
        """


class RecordAudit(Protocol):
    """Anti-entropy operations, which compare records with those of other sites
    and with the local index.
    """

    def kind_indexes(self) -> Sequence[str]:
        """Return the names of the indexes that list the records by kind.

        There is one index for each kind of record, such as "image". Every
        record is listed in exactly one of them.
        """

    def list_digests(
        self, index: str, after: bytes, limit: int
    ) -> tuple[Mapping[str, bytes], bytes | None]:
        """Return content hashes of records, to compare them with another
        site's.

        A position is an opaque sort key in the index.

        :param index: name of the database index that lists the records
        :param after: position at which the range starts, exclusive
        :param limit: maximum number of digests
        :returns: the digests by record key, and the position at which to
            continue, or None at the end of the index
        """

    def count_records(
        self, index: str, after: bytes, limit: int
    ) -> tuple[int, bytes | None]:
        """Count the metadata records in one page of a database index.

        :param index: name of the index
        :param after: opaque sort key after which to start counting
        :param limit: maximum number of records to count
        :returns: the count, and the sort key at which to continue, or None at
            the end of the index
        """

    def check_index(self) -> IndexCheckResult:
        """Compare the indexes with the stored records, repair the indexes, and
        return the differences.
        """


class RecordGC(Protocol):
    """Garbage collection of deleted records (tombstones) that every site has
    received.

    A record that must never reappear is replaced by a compact deletion marker.
    """

    def tombstones(self, before_us: int) -> Iterator[tuple[Record, Any]]:
        """Yield the records that are candidates for garbage collection.

        The candidates are records that were deleted or expired before
        ``before_us``, and deletion markers that are no longer needed.

        :param before_us: time in microseconds since the Unix epoch
        :returns: (record, version token for a conditional write) pairs
        """

    def begin_trash_period(self, key: str) -> None:
        """Let a deleted record's trash period begin now, unless it changes."""

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        """Shrink a deleted record to the data that stops it from reappearing.

        :param record: a tombstone, or the compact marker that has replaced one
        :param token: version token with which the record was read
        :returns: False if nothing can be removed, or if the record has changed
            since it was read
        """

    def purge(self, key: str, token: Any) -> bool:
        """Remove a record from the local database, leaving no tombstone.

        No marker of the deletion remains either. Writes made since the record
        was read are kept.

        :param token: version token with which the record was read
        :returns: False if the backend detected such a write
        """

    def drop(self, key: str) -> bool:
        """Remove the record under a key if the record is obsolete.

        A record is obsolete if a marker shows that it was permanently deleted,
        or if it is a replica report that is no longer needed. A record that is
        not deleted locally is first quarantined for an operator to inspect,
        unless it is a replica report or a placement, which agents recreate.

        :returns: True if the record was removed
        """

    def images_with_field_tombstones(self) -> Iterator[Record]:
        """Yield the image records that contain tombstones of removed fields,
        such as properties and tags.
        """

    def is_marked(self, key: str, creation: Creation | None) -> bool:
        """Return True if the record under a key was permanently deleted.

        The evidence is a deletion marker, the compact entry that remains after
        a tombstone has been garbage-collected.

        :param creation: identifies the write that created the record, since a
            key can be reused
        """

    def is_deleted_or_expired(self, record: Record) -> bool:
        """Return True if a record has been deleted or has expired."""

    def is_dead(self, record: Record) -> bool:
        """Return True if a record is obsolete and need not be stored.

        A record is obsolete if a local marker shows that it was permanently
        deleted. A node's report about a replica is also obsolete if the image
        was permanently deleted, or if the report has been merged into a
        replica index page (a record that lists many replicas of the node).
        """

    def drop_compacted_reports(
        self, page: replica_index.IndexPage
    ) -> set[str]:
        """Remove the replica reports that an index page has made redundant.

        A replica index page is a record that lists many complete replicas of
        one node, and replaces their individual report records. Only the
        reports that were most recently merged into ``page`` are removed.

        :returns: the IDs of the images whose report remains because it has
            changed since
        """

    def save_page_images(self, id: str, images: Mapping[str, bytes]) -> None:
        """Save which images a replica index page lists.

        Such a page is a record that lists many complete replicas of one node,
        but only as hashes. The image IDs are therefore saved separately, and
        are not replicated to other sites.

        :param id: record ID of the page
        :param images: maps each image ID to the hash of its manifest
        """

    def load_page_images(self, id: str) -> dict[str, bytes]:
        """Return the images that a replica index page lists, as saved locally.

        Such a page is a record that lists many complete replicas of one node,
        but only as hashes, so the site saves the image IDs separately.

        :param id: record ID of the page
        :returns: the manifest hash for each image ID; empty if the saved list
            was lost
        """

    def may_have_been_purged(self, record: Record) -> bool:
        """Return True if garbage collection can explain a record's absence.

        This site may have had the record earlier and removed it without
        leaving a trace. Its absence then does not indicate missed replication.

        :param record: a record that a peer has and this site lacks
        """


class RecordQuarantine(Protocol):
    """Keeps unreadable or invalid records for an operator to inspect."""

    def add(
        self,
        kind: str,
        key: str,
        reason: str,
        value: bytes,
        peer: str | None = None,
    ) -> bool:
        """Store a record in the quarantine for an operator to inspect.

        :param kind: category of the entry, such as unreadable or rejected
        :param reason: description of the problem
        :param value: the encoded record
        :param peer: the site that sent the record, if any
        :returns: False if an operator has already discarded this entry
        """

    def pending(self, limit: int | None = None) -> Iterator[QuarantineEntry]:
        """Yield up to ``limit`` quarantine entries that await an operator's
        decision.
        """

    def add_pruned(self, key: str, reason: str, value: bytes) -> None:
        """Quarantine the values that were removed to shrink an oversized
        record.

        An operator can inspect them there. If there are too many such entries,
        the oldest are deleted.

        :param key: key of the record
        :param reason: description of the problem
        :param value: the removed values, encoded
        """


class LocalState(Protocol):
    """Small documents that the nodes of one site share and that are not
    replicated to other sites.
    """

    def get(self, name: str) -> dict[str, Any]:
        """Return a document of site-wide state that is not replicated.

        :param name: name of the document
        :returns: its content, or an empty dictionary if it is missing or
            corrupt
        """

    def change(
        self, name: str, change: Callable[[dict[str, Any]], dict[str, Any]]
    ) -> dict[str, Any]:
        """Atomically update a document of non-replicated, site-wide state.

        :param name: name of the document
        :param change: receives the current content and returns the new
            content; it is called again after a concurrent write
        :returns: the new content
        """


class SiteRecords(RecordWriter, Protocol):
    """All operations that the agent performs on the metadata records of its
    site.
    """

    @property
    def role(self) -> Role:
        """The role in this node's certificate."""

    @property
    def undo_log(self) -> RecordUndoLog:
        """The changes of edge sites that can be reverted."""

    @property
    def new_database(self) -> DatabaseConfirmation:
        """Whether the database is known to be on the right disk."""

    @property
    def damage(self) -> ReportedDamage:
        """The unreadable records that any process has reported."""

    def countersign_pending(self) -> None:
        """Make the countersignatures that earlier merges could not write."""

    def sign(self, record: Record) -> Record:
        """Return a stored record in the form that other sites accept."""

    def is_locked(self, record: Record) -> bool:
        """Return True if an image is read-only at edge sites that did not
        create it.
        """

    def may_upload(self, record: Record) -> bool:
        """Return True if other sites will accept an upload by this home."""

    @property
    def replication(self) -> RecordReplication:
        """The version vector, and the records that a peer lacks."""

    @property
    def rounds(self) -> StabilityRounds:
        """The writes that all sites have applied."""

    @property
    def rollbacks(self) -> RollbackDetection:
        """Detection of a restored database."""

    @property
    def audit(self) -> RecordAudit:
        """Anti-entropy and index checks."""

    @property
    def gc(self) -> RecordGC:
        """Garbage collection of tombstones."""

    @property
    def quarantine(self) -> RecordQuarantine:
        """The rejected and corrupt records that await an operator."""

    @property
    def unreadable(self) -> Mapping[str, str]:
        """The reason, by key, for each record that was found unreadable since
        the process started or by the last anti-entropy run.
        """

    @property
    def large(self) -> set[str]:
        """The keys of the records that exceed the size limit for writes.

        Code that shrinks such a record removes its key.
        """

    @property
    def replicates(self) -> bool:
        """Whether the metadata backend replicates records to other sites
        itself.
        """

    def now_us(self) -> int:
        """Return the wall-clock time in microseconds since 1970.

        Code that commands and the agent share uses this time to write and to
        check the times in records.
        """

    @property
    def observed(self) -> ObservedClock:
        """The time base of irreversible expiries."""

    def watch(self, touched: Callable[[str], None]) -> None:
        """Register a callback for records that this process merges or purges.

        Polling for writes that are newer than a version vector can miss such
        changes. Only one callback can be registered.

        :param touched: called with the key of each record that was merged from
            another site or removed from the database
        """

    @property
    def local_state(self) -> LocalState:
        """The site's own state documents, which are not replicated to other
        sites.
        """

    @property
    def has_change_feed(self) -> bool:
        """Whether this node can block until another node writes metadata.

        True if the nodes of only this site share the metadata database, and
        the database announces new writes.
        """

    def wait(self, number: int, timeout: float) -> int:
        """Block until a write with a sequence number above ``number`` is
        visible.

        :param timeout: maximum wait in seconds
        :returns: the latest sequence number, which may equal ``number`` after
            a timeout
        """

    @property
    def free_bytes(self) -> int | None:
        """Free bytes on the disk that holds the metadata, or None if the
        metadata is not in a local file.
        """

    def probe(self, node: str) -> None:
        """Test with a real write that the backend can take metadata.

        No record changes, so nothing is sent to other agents.

        :param node: this node's name, as ``site/node``
        :raises BackendUnavailable: the write failed
        """
