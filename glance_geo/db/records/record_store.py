# SPDX-License-Identifier: Apache-2.0
"""The records of a site: what users write, and what other sites wrote.

How writes get their dots is in ``writers``. Reading, and what the sync between
sites asks, is below: ``upkeep``, ``stretches``, ``closing``, ``restores``,
``vectors``, ``entries``, each of which knows only the next.
"""

import logging
import random
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Trait
from glance_geo.core.records import (
    codec,
    collisions,
    deletion_markers,
    validation,
)
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.limits import Limits
from glance_geo.core.records.quarantine import DAMAGED, REFUSED
from glance_geo.core.records.record import Creation, Record, join_extra, write
from glance_geo.db.records import incarnations
from glance_geo.db.records.entries import key_of
from glance_geo.db.records.gc import RecordUpkeep
from glance_geo.db.records.limits import Bounds
from glance_geo.db.records.local_state import wall_ms

LOG = logging.getLogger(__name__)

_ATTEMPTS = 100
# What agents write, also at a site that was retired, about themselves.
OF_AGENTS = ('site', 'holding', 'placement')
# Gets the record, or None; typed loosely since most callers know which.
Change = Callable[[Any], Mapping[str, Any] | None]


class RecordStore(RecordUpkeep):
    """The records of one site.

    :param changed: called after each local write; must not block
    :param fence_dir: for what must not be put back with the data
    :param check: called before each local write of what users have; raises
        SiteRetired where it must not be
    :param has_peers: whether this site is to have what others have
    :param limits: of what users write; None: those that a site has if its
        operator says nothing
    """

    def __init__(
        self,
        engine: MetadataBackend,
        site: str,
        changed: Callable[[], None] = lambda: None,
        clock: HybridClock | None = None,
        fence_dir: str | None = None,
        check: Callable[[], None] = lambda: None,
        has_peers: bool = False,
        limits: Limits | None = None,
    ):
        super().__init__(engine, site, fence_dir)
        self.clock = clock or HybridClock(wall_ms)
        self.changed = changed
        self._check = check
        self._may_be_unmet = has_peers
        self._bounds = Bounds(engine, limits or Limits())

    @property
    def has_change_feed(self) -> bool:
        """Whether other nodes write here too, and ``wait`` tells of it."""
        return {Trait.SHARED, Trait.CHANGE_FEED} <= self.engine.traits

    def wait(self, number: int, timeout: float) -> int:
        """Wait for a write after this one; see the engine's method."""
        return self.engine.wait(number, timeout)

    # -- writing ----------------------------------------------------------
    def update(
        self,
        kind: str,
        id: str,
        change: Change,
        entry: Entry | None = None,
        extra: Mapping[str, Any] | None = None,
    ) -> Any:
        """Change a record in one atomic step: one read and one put.

        :param change: gets the record (None: there is none) and returns the
            field changes, or None to write nothing; may be called again when
            someone else wrote in between
        :param entry: what the caller has just read at the record's key,
            which saves the read
        :param extra: entries beside its fields; they join those that it has
        :returns: the record as it is now; None if there is none still
        :raises RecordTooLarge: it would become so
        :raises RecordInvalid: other sites would reject a new value
        :raises IdTaken: an image, or a task, had the id once
        :raises SiteBehind: the site syncs in before it writes
        """
        return self._write(kind, id, change, None, entry, extra or {})

    def create(
        self,
        kind: str,
        id: str,
        change: Change,
        extra: Mapping[str, Any] | None = None,
    ) -> Record:
        """Like ``update``, but the record starts anew.

        What was there under the same key (a tombstone) is replaced: the new
        record has seen it.

        :param extra: entries of the record beside its fields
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
    ) -> Any:
        key = key_of(kind, id)
        if kind not in OF_AGENTS:
            self._check()
        # What is created is hardly ever there: the put itself finds out, in
        # one round trip.
        blind = create is not None and self.numbered
        with self._writer.writing(key):
            for attempt in range(_ATTEMPTS):
                assumes_new_key = blind and attempt == 0
                if entry is None and not assumes_new_key:
                    entry = self.engine.get(key)
                present = self._writer.seen(
                    key, None if entry is None else self.read(key, entry)
                )
                gone = present is not None and present.is_marker
                changes = change(None if gone else present)
                if changes is None:
                    return None if gone else present
                if gone and kind in deletion_markers.KINDS_WITH_UNIQUE_IDS:
                    raise errors.IdTaken(
                        f'{kind} {id} was deleted; its id is not given again'
                    )
                self._writer.check()
                name = self._writer.name()
                after = self._after(
                    kind,
                    id,
                    present,
                    changes,
                    {} if gone and create is None else create,
                    name,
                )
                after.extra = join_extra(after.extra, extra)
                try:
                    if kind not in OF_AGENTS:
                        self._bounds.check(present, after, changes, entry)
                    validation.check_write(after, changes)
                except (errors.GeoError, ValueError, OverflowError):
                    if not assumes_new_key:
                        raise
                    # Read the key before rejecting the content: a duplicate
                    # id is reported first, as Glance's SQL backend does.
                    continue
                self._note_moved(after)
                try:
                    stored = self._writer.put(after, entry, name)
                except errors.StaleToken:
                    time.sleep(random.random() * 0.002 * min(attempt, 20))
                    if self.numbered:
                        self._writer.refresh()
                    entry = None
                    continue
                self.changed()
                return stored
        raise errors.BackendUnavailable(
            f'{key}: {_ATTEMPTS} concurrent writers got in between'
        )

    def _after(
        self,
        kind: str,
        id: str,
        present: Record | None,
        changes: Mapping[str, Any],
        create: dict[str, Any] | None,
        name: incarnations.Name,
    ) -> Record:
        hlc = self.clock.next()
        base = present
        if base is None or create is not None:
            base = Record(
                kind,
                id,
                None
                if kind not in collisions.USER_KEYED_KINDS
                else self._creation(hlc),
                dict(present.context) if present else {},
                extra={
                    **(create or {}),
                    **collisions.replacement_entries(
                        present, self.creation_is_passed
                    ),
                },
            )
            if collisions.MOVED_FROM in base.extra:
                # Whoever creates it knows the key that it has.
                changes = {**changes, 'accepted': True}
        return write(base, name.incarnation, hlc, changes, name.counter)

    def _creation(self, hlc: int) -> Creation:
        # Once it has heard of others it has, for as long as its data is here.
        self._may_be_unmet = self._may_be_unmet and not (
            self.replicates or self._has_met()
        )
        return Creation(
            hlc + collisions.ISOLATED_OFFSET if self._may_be_unmet else hlc,
            self.site,
            uuid.uuid4().hex[:12],
        )

    # -- replication ------------------------------------------------------
    def import_record(self, incoming: Record) -> bool:
        """Validate and merge a record from a file or another database.

        :returns: whether anything here changed
        :raises RecordInvalid: peers would reject the record; it is quarantined
        """
        try:
            validation.check_record(incoming)
            return self.merge(incoming)
        except errors.RecordInvalid as error:
            self.add_to_quarantine(
                REFUSED, incoming.key, str(error), codec.encode(incoming)
            )
            raise

    def merge(self, incoming: Record) -> bool:
        """Merge in a record that the caller has validated.

        :returns: whether anything here changed
        :raises EngineUnavailable: nothing did
        :raises RecordInvalid: it can't be united with what is here
        """
        self._bounds.check_coming(incoming)
        for siblings in incoming.fields.values():
            for value in siblings.values():
                self.clock.observe(value.hlc)
        if (
            incoming.kind in deletion_markers.IMAGE_DEPENDENT_KINDS
            and not self.is_deleted_or_expired(incoming)
            and self.is_dead(incoming)
        ):
            return False
        for _ in range(_ATTEMPTS):
            try:
                return self._resolve(incoming)
            except errors.StaleToken:
                continue
        raise errors.BackendUnavailable(
            f'{incoming.key}: {_ATTEMPTS} writers got in between'
        )

    def _resolve(self, incoming: Record) -> bool:
        """Bring a record that arrived in, once.

        :returns: whether anything here changed
        :raises StaleToken: something else was written meanwhile
        """
        entries: dict[str, Entry | None] = {}
        before: dict[str, Record | None] = {}

        def present(key: str) -> Record | None:
            entries[key] = self.engine.get(key)
            before[key] = self._writer.seen(
                key, self._mergeable(key, entries[key])
            )
            return before[key]

        changed = False
        for key, kept in collisions.resolve(incoming, present).items():
            was = before[key]
            if kept == was:
                continue
            if len(kept.context) > validation.INCARNATIONS_MAXIMUM:
                raise errors.RecordInvalid(
                    f'with it, {key} would have been written in '
                    f'{len(kept.context)} incarnations of sites'
                )
            if kept.is_marker and was is not None:
                self._keep_for_review(was)
            self._note_moved(kept)
            encoded = codec.encode(kept)
            if len(encoded) > codec.MAX_RECORD_BYTES:
                self.large.add(key)
            entry = entries[key]
            self.engine.put(
                key, encoded, entry.token if entry else None, self._terms(kept)
            )
            self.unreadable.pop(key, None)
            self._touched(key)
            changed = True
        return changed

    def _mergeable(self, key: str, entry: Entry | None) -> Record | None:
        """Return the record to merge with; one that can't be read gives way,
        and is kept aside."""
        if entry is None:
            return None
        try:
            return self.state(key, entry)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            for value in entry.values:
                self.add_to_quarantine(DAMAGED, key, str(error), value)
            return None

    def _unite(
        self, record: Record, aside: Sequence[Record], entry: Entry
    ) -> None:
        """Store what siblings merge to; those that lost the key first."""
        try:
            for loser in aside:
                self.merge(loser)
            self.engine.put(
                record.key,
                codec.encode(record),
                entry.token,
                self._terms(record),
            )
            self._touched(record.key)
        except (errors.StaleToken, errors.BackendUnavailable) as error:
            # The read has its answer; the next one tries again.
            LOG.info('%s: siblings stay for now: %s', record.key, error)
