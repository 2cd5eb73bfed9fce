# SPDX-License-Identifier: Apache-2.0
"""Reverts the changes of a compromised edge site from the undo log (P10).

A revert stays in force while the site is retired. The leader therefore
completes an interrupted revert, and also reverts the changes that a
disconnected site delivers later.
"""

import dataclasses
import enum
import logging
import uuid
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_stored_image
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    with_progress,
)
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import fields, revert, trash
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.core.records.record import REMOVED, Record, ValueRemoval, write
from glance_geo.core.records.resolution import (
    acknowledge_deletion,
    resolved_values,
)
from glance_geo.core.records.revert import UndoEntry
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.trashed_data import (
    DataFinder,
    find_data,
    remaining_sites,
)

LOG = logging.getLogger(__name__)

UNDO_DAYS = 30
"""Days for which changes can be reverted, unless the trash keeps images for
longer."""
_DAY_US = 86_400_000_000
_STANDING = 'reverts'
_NO_DATA = (
    'no remaining site reports all of its data, so it stays in the trash. If '
    'a disconnected or drained site has the data, reconnect that site or '
    'cancel its drain, and run the command again. Otherwise restore the image '
    'from a backup'
)
_UNPROVEN_DATA = (
    'the image is active again, but no reachable site confirms a complete '
    'replica. Reconnect all sites, download the image to verify it, and '
    'restore it from a backup if that fails'
)


class Outcome(enum.StrEnum):
    """The effect of a revert on one record."""

    REVERTED = 'reverted'
    RESTORED = 'restored'
    """The site had deleted the record."""
    DELETED = 'deleted'
    """The site had created the record."""
    FAILED = 'failed'


@dataclasses.dataclass(frozen=True)
class RecordRevert:
    """Describes the revert of one record.

    :ivar received_at: when the site's first change arrived, in microseconds
        since 1970
    :ivar before, after: the record's resolved field values
    :ivar error: the reason for ``Outcome.FAILED``
    :ivar trashed_as: if the revert undoes an upload, the ID of the image in
        the trash that keeps the data
    :ivar is_restorable: the remaining sites report all of that data
    """

    key: str
    received_at: int
    outcome: Outcome
    before: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    after: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    error: str | None = None
    trashed_as: str | None = None
    is_restorable: bool = False


class Recovery:
    """Reverts changes at a core site. Every method is safe to call again.

    :param local_site: the name of this site
    :param retiring: sites whose replicas no longer count
    :param find: finds the data of an image that returns from the trash
    """

    def __init__(
        self,
        records: SiteRecords,
        local_site: str,
        retiring: Collection[str] = (),
        find: DataFinder = find_data,
    ):
        self._records = records
        self._site = local_site
        self._retiring = retiring
        self._find = find
        self._awaiting_data: set[str] = set()

    @property
    def period_us(self) -> int:
        """How long the undo log keeps a change, in microseconds."""
        return max(UNDO_DAYS * _DAY_US, self._records.trash_period_us)

    def keep_reverting(self, site: str, since_us: int) -> None:
        """Make ``resume`` revert a site's changes until it is readmitted."""
        self._records.local_state.change(
            _STANDING, lambda present: {**present, site: since_us}
        )

    def resume(self) -> None:
        """Revert late changes of retired sites, and expire the undo log."""
        self._records.undo_log.expire(self.period_us)
        for site, since_us in self._records.local_state.get(_STANDING).items():
            if not membership.retired(self._records.get('site', site)):
                self._stop_reverting(site)
                continue
            for result in self.revert(site, since_us):
                if result.error == _NO_DATA:
                    if result.key in self._awaiting_data:
                        continue  # Every call tries again, but only one logs.
                    self._awaiting_data.add(result.key)
                LOG.warning(
                    'A change of the retired site %s to %s: %s',
                    site,
                    describe_record(result.key),
                    result.error or result.outcome,
                )

    def _stop_reverting(self, site: str) -> None:
        self._records.local_state.change(
            _STANDING,
            lambda present: {k: v for k, v in present.items() if k != site},
        )

    def revert(
        self,
        site: str,
        since_us: int,
        dry_run: bool = False,
        progress: ProgressReporter = ignore_progress,
    ) -> Iterator[RecordRevert]:
        """Revert the changes of a site that arrived at or after a time.

        A record that fails is reported, and does not stop the others.

        :param since_us: microseconds since 1970, by this site's clock
        """
        log = self._records.undo_log
        found = log.find(site, since_us)
        for key in with_progress(found, 'records', len(found), progress):
            entries = [*filter(None, map(log.get, found[key]))]
            if not entries:
                continue  # Another process has reverted the record.
            try:
                result = self._revert_record(key, entries, dry_run)
            except Exception as error:  # An attacker chose the values.
                yield _failure(entries, str(error))
                continue
            # Newest first: the oldest entry has the original values.
            is_done = not dry_run and result.error != _NO_DATA
            for id in reversed(found[key]) if is_done else ():
                log.discard(id)
            if result.error or result.before != result.after:
                yield result

    def _revert_record(
        self, key: str, entries: Sequence[UndoEntry], dry_run: bool
    ) -> RecordRevert:
        results = []

        def change(present: Record | None) -> Mapping[str, Any] | None:
            result, changes = self._plan(present, entries)
            results.append(result)
            return None if dry_run else changes

        kind, _, id = key.partition('/')
        if kind == 'image' and not dry_run:
            self._keep_upload(self._records.get(kind, id), entries)
        self._records.update(kind, id, change, is_limited=False)
        if not results:
            raise errors.BackendUnavailable(
                'this node is no longer the leader'
            )
        return results[-1]

    def _keep_upload(
        self, present: Record | None, entries: Sequence[UndoEntry]
    ) -> None:
        """Put the data of an upload into the trash, before it is reverted."""
        result, _ = self._plan(present, entries)
        if present and result.trashed_as:
            values = revert.trashed_upload(
                result.before, result.after, self._records.now_us()
            )
            self._records.create(
                'image',
                result.trashed_as,
                lambda stored: None if stored else values,
                {
                    MOVED_FROM: read_stored_image(
                        self._records, present
                    ).location_image_id
                },
            )

    def _plan(
        self, present: Record | None, entries: Sequence[UndoEntry]
    ) -> tuple[RecordRevert, Mapping[str, Any] | None]:
        """Return the outcome for a record, and the write that achieves it."""
        key, at_us, first = entries[0]
        now_us = self._records.now_us()
        was_deleted = any(
            entry.change.fields.keys() & {'deletion', 'deleted'}
            for entry in entries
        )
        receipt = trash.receipt_of(present) if present else None
        is_gone = present is None or (
            present.kind == 'image'
            and receipt is not None
            and (
                receipt.is_purged
                or receipt.observed_us <= self._records.trash_since_us
            )
        )
        if is_gone and was_deleted and not first.is_creation:
            return _failure(
                entries,
                'it is no longer in the trash; restore it from a backup',
            ), None
        if present is None:
            return RecordRevert(key, at_us, Outcome.REVERTED), None
        changes = {
            name: value
            for name, value in revert.inverse(
                present, [entry.change for entry in entries], now_us
            ).items()
            # Only a site itself can write its site-local values.
            if value is REMOVED
            or isinstance(value, ValueRemoval)
            or fields.exclusive_writer(present, name, value)
            in (None, self._site)
        }
        after = write(present, '', 0, changes)
        outcome = {
            (True, False): Outcome.RESTORED,
            (False, True): Outcome.DELETED,
        }.get(
            (revert.is_deleted(present), revert.is_deleted(after)),
            Outcome.REVERTED,
        )
        values = resolved_values(present), resolved_values(after)
        result = RecordRevert(key, at_us, outcome, *values)
        if present.kind == 'image' and trash.has_data(present):
            result = self._check_data(result, present, after)
        if result.error == _NO_DATA:
            return result, None
        if 'deletion' in changes:
            return result, changes
        return result, acknowledge_deletion(present, changes)

    def _check_data(
        self, result: RecordRevert, present: Record, after: Record
    ) -> RecordRevert:
        """Amend the result for an image that returns, or loses its upload."""
        if trash.has_data(after) and result.outcome is not Outcome.RESTORED:
            return result
        image_info = read_stored_image(self._records, present)
        sites = remaining_sites(self._records, self._retiring)
        found = self._find(self._records, image_info, sites)
        if not trash.has_data(after):
            uris = sorted(
                one.uri for one in (*image_info.locations, *image_info.files)
            )
            # Derived from the upload, so that a second run adds no image.
            id = (
                str(uuid.uuid5(uuid.NAMESPACE_URL, ' '.join(uris)))
                if uris
                else None
            )
            return dataclasses.replace(
                result,
                outcome=Outcome.REVERTED,
                trashed_as=id,
                is_restorable=bool(found.sources),
            )
        if found.is_readable:
            return result
        # Without their assignment, shards look like any partial replicas.
        error = _UNPROVEN_DATA if found.has_enough_chunks else _NO_DATA
        return dataclasses.replace(result, outcome=Outcome.FAILED, error=error)


def _failure(entries: Sequence[UndoEntry], error: str) -> RecordRevert:
    key, at_us, _ = entries[0]
    return RecordRevert(key, at_us, Outcome.FAILED, error=error)
