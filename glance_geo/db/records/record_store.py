# SPDX-License-Identifier: Apache-2.0
"""The record store: applies local writes and merges records from other sites.

The store also creates the components that replicate, audit and
garbage-collect its records. They read the records, and never write through
the store.
"""

import contextlib
import dataclasses
import logging
import os
import random
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Trait
from glance_geo.core.interfaces.keys import RecordKeys
from glance_geo.core.records import (
    authority,
    codec,
    collisions,
    deletion_markers,
    observed_time,
    trash,
    validation,
    versions,
)
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.limits import MetadataLimits
from glance_geo.core.records.quarantine import DAMAGED, REFUSED
from glance_geo.core.records.record import (
    Creation,
    DeletionReceipt,
    Record,
    includes,
    join_extra,
    write,
)
from glance_geo.core.roles import Role
from glance_geo.core.user_messages import describe_record
from glance_geo.db.records import incarnations
from glance_geo.db.records.audit import RecordAuditor
from glance_geo.db.records.damage_reports import DamageReports
from glance_geo.db.records.entries import RecordEntries, key_of
from glance_geo.db.records.gc import RecordCollector
from glance_geo.db.records.limits import WriteLimiter
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.new_database import NewDatabase
from glance_geo.db.records.replication_log import ReplicationLog
from glance_geo.db.records.rollbacks import RollbackDetector
from glance_geo.db.records.signatures import RecordSignatures, SignedMerge
from glance_geo.db.records.stability_rounds import StabilityTracker
from glance_geo.disk import free_space

LOG = logging.getLogger(__name__)

_ATTEMPTS = 100
# Record kinds that agents write, even at a retired site.
AGENT_KINDS = ('site', 'holding', 'placement')
# Receives the record or None. Loosely typed, because most callers know which.
Change = Callable[[Any], Mapping[str, Any] | None]


def _with_receipt(record: Record, receipt: DeletionReceipt | None) -> Record:
    if record.receipt == receipt:
        return record
    return dataclasses.replace(record, receipt=receipt)


class RecordStore(RecordEntries):
    """Reads, writes and merges the metadata records of one site.

    :param changed: called after each local write; must not block
    :param fence_dir: tmpfs directory for the file that detects database
        rollbacks
    :param check: called before each local write of user data; raises
        SiteRetired to forbid the write
    :param has_peers: whether this site is configured to replicate with other
        sites
    :param limits: size limits for user writes; None for the defaults
    :param keys: sign and verify replicated records; None for a store that
        trusts all records, such as the target of a migration
    :param trash_days: the trash period, for which a deleted record is kept
    :ivar replication: the version vector, and the records that a peer lacks
    :ivar rollbacks: detects a restored database, and recovers from it
    :ivar new_database: detects an empty mount point in place of the disk
    :ivar damage: the records that any process could not decode
    :ivar rounds: determines the writes that all sites have
    :ivar gc: removes tombstones and obsolete records
    :ivar audit: supports anti-entropy, and verifies the indexes
    """

    def __init__(
        self,
        backend: MetadataBackend,
        site: str,
        changed: Callable[[], None] = lambda: None,
        clock: HybridClock | None = None,
        fence_dir: str | None = None,
        check: Callable[[], None] = lambda: None,
        has_peers: bool = False,
        limits: MetadataLimits | None = None,
        keys: RecordKeys | None = None,
        trash_days: float = 0.0,
    ):
        super().__init__(backend, site)
        self.trash_period_us = trash.period_us(trash_days)
        self.keys = keys
        self.damage = DamageReports(self)
        # Every site can write to a shared backend directly.
        self._signatures = (
            RecordSignatures(self, keys)
            if keys and not self.replicates
            else None
        )
        self.replication = self._create_log(fence_dir)
        self.rollbacks = RollbackDetector(self, self.replication)
        self.new_database = NewDatabase(backend, site)
        self.rounds = self._create_rounds()
        self.gc = self._create_collector()
        self.audit = RecordAuditor(self)
        self.clock = clock or HybridClock(wall_ms)
        self.changed = changed
        self._check = check
        # After a restart, anti-entropy replicates these records instead.
        self._unconfirmed: set[tuple[str, str]] = set()
        self._may_be_isolated = has_peers
        self._limiter = WriteLimiter(backend, limits or MetadataLimits())

    def _create_log(self, fence_dir: str | None) -> ReplicationLog:
        return ReplicationLog(self, fence_dir)

    def _create_rounds(self) -> StabilityTracker:
        return StabilityTracker(self, self.replication, self.rollbacks)

    def _create_collector(self) -> RecordCollector:
        return RecordCollector(self)

    @property
    def role(self) -> Role:
        """The role in this node's certificate."""
        return self.keys.role if self.keys else Role.CORE

    def state(self, key: str, entry: Entry) -> Record:
        try:
            return super().state(key, entry)
        except errors.UNREADABLE_RECORD:
            self.damage.add(key)
            raise

    def sign(self, record: Record) -> Record:
        """Return a stored record in the form that other sites accept."""
        record = _with_receipt(record, None)
        return self._signatures.sign(record) if self._signatures else record

    def is_locked(self, record: Record) -> bool:
        """Return True if an image is read-only at edge sites that did not
        create it.
        """
        return bool(self._signatures) and authority.is_protected(record)

    def may_upload(self, record: Record) -> bool:
        """Return True if other sites will accept an upload by this home."""
        return not self._signatures or self._signatures.may_upload(record)

    def now_us(self) -> int:
        """Return the wall-clock time in microseconds since 1970."""
        return time.time_ns() // 1000

    @property
    def trash_since_us(self) -> int:
        """The cutoff of the trash, in observed time."""
        if not self.trash_period_us:
            return codec.NUMBER_END
        step_us = observed_time.step_us(self.trash_period_us)
        count_us = self.observed.recent(step_us / 1e7).count_us
        # The count in a receipt was up to two steps old when it was read.
        return count_us - self.trash_period_us - 2 * step_us

    def _next_receipt(
        self, before: Record | None, after: Record
    ) -> DeletionReceipt | None:
        receipt = trash.next_receipt(
            before, after, self.now_us(), self._is_core
        )
        is_known = (
            before
            and before.creation == after.creation
            and trash.is_deleted(before)
        )
        return receipt if is_known else self._begin_period(receipt)

    def _begin_period(
        self, receipt: DeletionReceipt | None
    ) -> DeletionReceipt | None:
        """Return a receipt whose trash period begins now."""
        if receipt is None:
            return None
        try:
            count_us = self.observed.read().count_us
        except errors.BackendUnavailable:
            # On Riak, a partition can hide the count but not the record.
            count_us = observed_time.NOT_STARTED_US
        return receipt._replace(observed_us=count_us)

    def _is_core(self, site: str) -> bool:
        if self._signatures:
            return self._signatures.is_core_site(site)
        return site != self.site or self.role is Role.CORE

    @property
    def free_bytes(self) -> int | None:
        """Free bytes on the database's disk; None if the backend is not a
        file.
        """
        file = self.backend.file
        if file is None or not os.path.exists(file):
            return None
        return free_space.free(file)

    def probe(self, node: str) -> None:
        """Test with a real write that the backend can take metadata.

        :param node: this node's name, as ``site/node``
        :raises BackendUnavailable: the write failed
        """
        self.backend.check_disk()
        self.local_state.change(
            f'probe/{node.partition("/")[2]}',
            lambda last: {'count': last.get('count', 0) + 1},
        )

    @property
    def has_change_feed(self) -> bool:
        """Whether this node can block until another node writes metadata.

        True if the nodes of only this site share the backend, and the backend
        announces new writes. Waiting for a backend that all sites share would
        poll across the WAN.
        """
        return (
            not self.replicates
            and {Trait.SHARED, Trait.CHANGE_FEED} <= self.backend.traits
        )

    def wait(self, number: int, timeout: float) -> int:
        """Block until a write after sequence number ``number``, or for
        ``timeout`` seconds.

        :returns: the backend's latest sequence number
        """
        return self.backend.wait(number, timeout)

    # -- writing ----------------------------------------------------------
    def update(
        self,
        kind: str,
        id: str,
        change: Change,
        entry: Entry | None = None,
        extra: Mapping[str, Any] | None = None,
        is_limited: bool = True,
    ) -> Any:
        """Update a record atomically, with one read and one conditional write.

        :param kind: the type of record, such as ``image`` or ``site``
        :param change: receives the record (or None) and returns the field
            changes, or None to write nothing; called again after a concurrent
            write
        :param entry: the record's backend entry if the caller has just read
            it, which saves the read
        :param extra: internal attributes to merge into the record outside its
            fields, such as the revocation time of a site's certificates
        :param is_limited: False to ignore the size limits and quotas
        :returns: the updated record, or None if it still does not exist
        :raises WriteForbidden: this edge site may not make the change
        :raises RecordTooLarge: the record would exceed a size limit
        :raises RecordInvalid: other sites would reject a new value
        :raises IdTaken: the ID belonged to a deleted image or task
        :raises SiteStale: the site must catch up with its peers before it
            writes
        """
        return self._write(
            kind, id, change, None, entry, extra or {}, is_limited
        )

    def create(
        self,
        kind: str,
        id: str,
        change: Change,
        extra: Mapping[str, Any] | None = None,
    ) -> Record:
        """Create a record, replacing any tombstone at the same key.

        :param kind: the type of record, such as ``image`` or ``site``
        :param change: receives the existing record (or None) and returns the
            new record's fields
        :param extra: internal attributes to store in the record outside its
            fields
        :raises RecordTooLarge: the record would exceed a size limit
        :raises RecordInvalid: other sites would reject a value
        :raises IdTaken: the ID belonged to a deleted image or task
        :raises SiteStale: the site must catch up with its peers before it
            writes
        """
        return self._write(kind, id, change, dict(extra or {}), None, {})

    def _write(
        self,
        kind: str,
        id: str,
        change: Change,
        create: dict[str, Any] | None,
        entry: Entry | None,
        extra: Mapping[str, Any],
        is_limited: bool = True,
    ) -> Any:
        key = key_of(kind, id)
        if kind not in AGENT_KINDS:
            self._check()
        if kind == 'image':
            self.new_database.check()
        # A new record's key is rarely in use, so skip the read and let the
        # conditional write detect a conflict.
        blind = create is not None and self.numbered
        with self.replication.writer.writing(key):
            for attempt in range(_ATTEMPTS):
                assumes_new_key = blind and attempt == 0
                if entry is None and not assumes_new_key:
                    entry = self.backend.get(key)
                present = self.replication.writer.seen(
                    key, None if entry is None else self.read(key, entry)
                )
                is_marker = present is not None and present.is_marker
                changes = change(None if is_marker else present)
                if changes is None:
                    return None if is_marker else present
                if (
                    is_marker
                    and kind in deletion_markers.KINDS_WITH_UNIQUE_IDS
                ):
                    raise errors.IdTaken(
                        f'{kind} {id} was deleted, and its ID cannot be reused'
                    )
                self.replication.writer.check()
                changes = trash.attribute_deletion(present, changes, self.site)
                name = self.replication.writer.name()
                after = self._apply_changes(
                    kind,
                    id,
                    present,
                    changes,
                    {} if is_marker and create is None else create,
                    name,
                )
                after.extra = join_extra(after.extra, extra)
                try:
                    if is_limited and kind not in AGENT_KINDS:
                        self._limiter.check(present, after, changes, entry)
                    self._check_write(present, after, changes)
                except (errors.GeoError, ValueError, OverflowError):
                    if not assumes_new_key:
                        raise
                    # Read the key before rejecting the content: a duplicate
                    # id is reported first, as Glance's SQL backend does.
                    continue
                after.receipt = self._next_receipt(present, after)
                self.add_to_lookups(after)
                try:
                    stored = self.replication.writer.put(after, entry, name)
                except errors.StaleToken:
                    time.sleep(random.random() * 0.002 * min(attempt, 20))
                    if self.numbered:
                        self.replication.writer.refresh()
                    entry = None
                    continue
                self._after_write(present, stored, changes)
                return stored
        raise errors.BackendUnavailable(
            f'cannot write {describe_record(key)}: {_ATTEMPTS} attempts '
            'conflicted with concurrent writers'
        )

    def _check_write(
        self, present: Record | None, after: Record, changes: Mapping[str, Any]
    ) -> None:
        validation.check_write(after, changes)
        if self._signatures:
            self._signatures.check_write(present, after, changes)

    def _after_write(
        self, before: Record | None, after: Record, changes: Mapping[str, Any]
    ) -> None:
        if self._signatures and isinstance(
            changes.get(authority.REQUESTED_BY), str
        ):
            self._signatures.log_changes(before, after, self.now_us())
        self.changed()

    def _apply_changes(
        self,
        kind: str,
        id: str,
        present: Record | None,
        changes: Mapping[str, Any],
        create: dict[str, Any] | None,
        name: incarnations.WriteName,
    ) -> Record:
        hlc = self.clock.next()
        base = present
        if base is None or create is not None:
            context = dict(present.context) if present else {}
            if (
                self._signatures
                and self.role is Role.EDGE
                and kind in collisions.USER_KEYED_KINDS
            ):
                # Other sites have signed only the record that is replaced.
                context = versions.writes_of(context, self.site)
            base = Record(
                kind,
                id,
                None
                if kind not in collisions.USER_KEYED_KINDS
                else self._creation(hlc),
                context,
                extra={
                    **(create or {}),
                    **collisions.replacement_entries(
                        present, self.rounds.is_creation_stable
                    ),
                },
            )
            if present and present.creation is None:
                base.versions = present.versions
            if collisions.MOVED_FROM in base.extra:
                # The creator already knows the record's new key.
                changes = {**changes, 'accepted': True}
        return write(base, name.incarnation, hlc, changes, name.counter)

    def _creation(self, hlc: int) -> Creation:
        # Cache the result: a site that has synced once stays synced while its
        # data exists.
        self._may_be_isolated = self._may_be_isolated and not (
            self.replicates or self.replication.has_synced()
        )
        return Creation(
            hlc + collisions.ISOLATED_OFFSET if self._may_be_isolated else hlc,
            self.site,
            uuid.uuid4().hex[:12],
        )

    # -- replication ------------------------------------------------------
    def import_record(self, incoming: Record) -> bool:
        """Validate and merge a record from a file or another database.

        :returns: whether local data changed
        :raises RecordInvalid: peers would reject the record; it is quarantined
        """
        try:
            validation.check_record(incoming)
            return self.merge(incoming)
        except errors.RecordInvalid as error:
            self.quarantine.add(
                REFUSED, incoming.key, str(error), codec.encode(incoming)
            )
            raise

    def resend_if_covered(self, imported: Record) -> None:
        """Add an empty local write to an imported record if the version vector
        already covers the record's writes.

        That is the case for the unreplicated writes of a pruned incarnation.
        Peers would not pull such a record, and only anti-entropy would find
        it. The agents of a shared backend also notice only new writes.
        """
        if not self.numbered or not (
            self.replicates
            or (
                imported.kind not in AGENT_KINDS
                and includes(self.replication.vector(), imported.seen)
            )
        ):
            return
        # Anti-entropy still replicates the record if the site cannot write.
        with contextlib.suppress(errors.GeoError):
            self.update(
                imported.kind,
                imported.id,
                lambda present: None if present is None else {},
            )

    def receive(
        self, incoming: Record, sender: str, is_bootstrap: bool = False
    ) -> bool:
        """Verify the signatures of a well-formed record, and merge it.

        :param sender: the site that delivered the record
        :param is_bootstrap: this site is copying all metadata from the sender
        :returns: whether local data changed
        :raises RecordInvalid: all or part of the record was rejected
        """
        if self._signatures is None:
            return self.merge(incoming.content)
        if incoming.is_marker and not incoming.versions:
            return self._receive_edge_marker(incoming.content, is_bootstrap)
        self._signatures.verify(incoming)
        if incoming.is_marker and any(
            local.creation == incoming.creation
            and trash.is_recent(local, self.trash_since_us)
            for local in self.get_keys([incoming.key])
        ):
            return False  # The deletion reached the sender earlier.
        merge = SignedMerge(self, self._signatures, sender)
        changed = self._merge(incoming, merge.reconcile, not is_bootstrap)
        self._unconfirmed.update(
            (incoming.kind, id) for id in merge.countersign
        )
        if merge.countersign:
            self.countersign_pending()
        if merge.refusal:
            raise merge.refusal
        return changed

    def countersign_pending(self) -> None:
        """Add an empty write to each record that needs this site's signature,
        so that other sites pull it. If the site cannot write, as while it
        catches up, the remaining records wait for the next call.
        """
        for kind, id in [*self._unconfirmed]:
            self._unconfirmed.discard((kind, id))
            try:
                self.update(
                    kind,
                    id,
                    lambda present: None if present is None else {},
                    is_limited=False,
                )
            except errors.BackendUnavailable:
                self._unconfirmed.add((kind, id))
                return
            except errors.GeoError as error:
                LOG.info(
                    'Cannot countersign %s: %s',
                    describe_record(f'{kind}/{id}'),
                    error,
                )

    def _receive_edge_marker(self, marker: Record, is_bootstrap: bool) -> bool:
        """Handle a deletion marker that no core site has signed.

        Such a marker proves nothing, and each site creates its own markers.
        Only the source of a bootstrap, which the operator chose, is trusted.
        """
        if is_bootstrap:
            return self.merge(marker)
        for local in self.get_keys([marker.key]):
            if local.creation == marker.creation and not (
                self.gc.is_deleted_or_expired(local)
            ):
                raise errors.RecordUnauthorized(
                    'the peer claims that the record was permanently deleted, '
                    'which only a core site can confirm'
                )
        return False

    def merge(self, incoming: Record) -> bool:
        """Merge a validated record from a trusted source, such as a backup.

        :returns: whether local data changed
        :raises BackendUnavailable: the record could not be stored
        :raises RecordInvalid: the merged record would be invalid
        """
        return self._merge(incoming, versions.reconcile_trusted, False)

    def _merge(
        self,
        incoming: Record,
        reconciler: collisions.Reconciler,
        is_logged: bool,
    ) -> bool:
        self._limiter.check_incoming(incoming)
        for siblings in incoming.fields.values():
            for value in siblings.values():
                self.clock.observe(value.hlc)
        if (
            incoming.kind in deletion_markers.IMAGE_DEPENDENT_KINDS
            and not self.gc.is_deleted_or_expired(incoming)
            and self.gc.is_dead(incoming)
        ):
            return False
        for _ in range(_ATTEMPTS):
            try:
                return self._resolve(incoming, reconciler, is_logged)
            except errors.StaleToken:
                continue
        raise errors.BackendUnavailable(
            f'cannot merge {describe_record(incoming.key)}: {_ATTEMPTS} '
            'attempts conflicted with concurrent writers'
        )

    def _resolve(
        self,
        incoming: Record,
        reconciler: collisions.Reconciler,
        is_logged: bool,
    ) -> bool:
        """Make one attempt to merge a record; return whether local data
        changed.

        :raises StaleToken: there was a concurrent write
        """
        entries: dict[str, Entry | None] = {}
        before: dict[str, Record | None] = {}

        def present(key: str) -> Record | None:
            entries[key] = self.backend.get(key)
            before[key] = self.replication.writer.seen(
                key, self._mergeable(key, entries[key])
            )
            return before[key]

        changed = False
        resolved = collisions.resolve(incoming, present, reconciler)
        for key, merged in resolved.items():
            previous = before[key]
            if merged == previous and {*merged.versions} <= {
                *previous.versions
            }:
                continue
            if len(merged.context) > validation.INCARNATIONS_MAXIMUM:
                raise errors.RecordInvalid(
                    'cannot merge the received record '
                    f'{describe_record(key)}: it would contain writes from '
                    f'{len(merged.context)} writers (sites, counted again '
                    'after each restore), which exceeds the limit of '
                    f'{validation.INCARNATIONS_MAXIMUM}'
                )
            if merged.is_marker and previous is not None:
                self.gc.quarantine_if_live(previous)
            # A backup supplies its receipts, but a peer never does. Their
            # counts of observed time mean nothing in another database.
            if previous or reconciler is not versions.reconcile_trusted:
                receipt = self._next_receipt(previous, merged)
            else:
                receipt = self._begin_period(trash.receipt_of(merged))
            merged = _with_receipt(merged, receipt)
            self.add_to_lookups(merged)
            encoded = codec.encode(merged)
            if len(encoded) > codec.MAX_RECORD_BYTES:
                self.large.add(key)
            entry = entries[key]
            is_repair = entry is not None and previous is None
            if self._signatures and is_logged and not is_repair:
                self._signatures.log_changes(previous, merged, self.now_us())
            self.backend.put(
                key,
                encoded,
                entry.token if entry else None,
                self.terms(merged, len(encoded)),
            )
            self.unreadable.pop(key, None)
            self.notify_change(key)
            changed |= merged != previous
        return changed

    def _mergeable(self, key: str, entry: Entry | None) -> Record | None:
        """Return the local record to merge with; quarantine it and return None
        if it is unreadable.
        """
        if entry is None:
            return None
        try:
            return self.state(key, entry)
        except errors.UNREADABLE_RECORD as error:
            for value in entry.values:
                self.quarantine.add(DAMAGED, key, str(error), value)
            return None

    def _store_merged(
        self, record: Record, displaced: Sequence[Record], entry: Entry
    ) -> None:
        """Store the result of merging siblings, starting with displaced
        records.
        """
        try:
            for loser in displaced:
                self.merge(loser)
            self.backend.put(
                record.key,
                codec.encode(record),
                entry.token,
                self.terms(record),
            )
            self.notify_change(record.key)
        except (errors.StaleToken, errors.BackendUnavailable) as error:
            # The read has succeeded, and the next read retries the write.
            LOG.info(
                'Cannot store the merged versions of %s; the next read will '
                'retry: %s',
                describe_record(record.key),
                error,
            )
