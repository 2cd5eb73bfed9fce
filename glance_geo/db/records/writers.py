# SPDX-License-Identifier: Apache-2.0
"""Assigns dots (incarnation and sequence number) to a site's writes.

``create_writer`` selects the implementation: ``NumberingWriter`` for backends
that number writes, and ``SiblingWriter`` for those that keep concurrent
values.
"""

from __future__ import annotations

import dataclasses
import logging
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from glance_geo.core import errors, topology
from glance_geo.core.interfaces.backend import Entry, MetadataBackend, Trait
from glance_geo.core.interfaces.backend_state import read_state
from glance_geo.core.records import codec
from glance_geo.core.records.record import (
    Dot,
    Record,
    assign_counter,
    renumber,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.db.records import index_terms
from glance_geo.db.records.fence import Fence
from glance_geo.db.records.identity import Identity
from glance_geo.db.records.incarnations import WriteName
from glance_geo.db.records.sibling_writer import SiblingWriter

LOG = logging.getLogger(__name__)

_ATTEMPTS = 20
_BATCH = 200


class NumberingWriter:
    """Writes records to a backend that assigns sequence numbers.

    All processes of the site number their writes under one shared ID in
    version vectors, called an incarnation. A restore or failover of the
    database starts a new incarnation, because the next sequence numbers may
    already have been used.

    :param on_ended: called with the ID and last sequence number of an
        incarnation that ends
    :param fence: keeps the highest sequence number outside the database, to
        detect a rollback
    :param needs_catch_up: called after a rollback; returns whether other sites
        may have the lost writes
    """

    numbered = True

    def __init__(
        self,
        backend: MetadataBackend,
        site: str,
        on_ended: Callable[[str, int], None],
        fence: Fence,
        needs_catch_up: Callable[[], bool] = lambda: False,
    ):
        self._backend = backend
        self._site = site
        self._ended = on_ended
        self._fence = fence
        self._needs_catch_up = needs_catch_up
        self._key = f'local/{site}/identity'
        # The highest known incarnation ordinal.
        self._order = 0
        #: whether the next sequence numbers are known to be unused
        self._numbers_unused = False
        self.refresh()
        if not fence.is_of_this_boot():
            try:
                self._begin_boot()
            except errors.BackendUnavailable as error:
                # Reads must still work if the backend is not writable.
                LOG.error(
                    'Metadata writes are rejected because the metadata '
                    'backend cannot be initialized for writing: %s',
                    error,
                )
                return
        self._numbers_unused = True

    def _begin_boot(self) -> None:
        """Start a new incarnation after a reboot, since the disk may have been
        restored undetectably while the host was down.
        """
        last = self._backend.last_number()
        if last:
            self.renew()
        self._fence.note(last)

    @property
    def incarnation(self) -> str:
        """The ID in version vectors under which the site numbers its writes.

        The ID changes, for example, after a restore, so that no sequence
        number is reused.
        """
        return self._identity.incarnation

    @property
    def identity(self) -> Identity:
        """The site's ID in version vectors, and whether its writes are
        blocked.

        Writes are blocked while a restored site catches up with its peers. The
        value is cached, and is not read from the backend on each access.
        """
        return self._identity

    def refresh(self) -> None:
        """Reload the site's writer ID (its key in version vectors).

        If the database was restored or has failed over, a new ID is created,
        because the next sequence numbers of the old ID may already have been
        used.

        :raises BackendUnavailable: too many concurrent writes
        """
        self.read_position()

    def read_position(self) -> Dot:
        """Return the site's writer ID and the last sequence number issued.

        Both are read from the backend. After a restore or failover, a new ID
        is created first.

        :raises BackendUnavailable: too many concurrent writes
        """
        for _ in range(_ATTEMPTS):
            # Read the fence first: its number is already visible in the
            # backend.
            fenced = self._fence.number()
            state = read_state(self._backend, self._key)
            generation, entry = state.generation, state.entry
            last = state.last_number
            stored = self._decode_identity(entry)
            lost = fenced > last
            if stored is not None and stored.generation == generation:
                if not lost:
                    # A single assignment, because other threads are preparing
                    # writes.
                    self._identity = stored
                    self._note_writes_of_other_nodes(fenced, last)
                    return stored.incarnation, last
                # Invalidate the writes that other processes have prepared.
                self._backend.renew_generation()
                generation = self._backend.generation()
            stale_reason = stored.stale_reason if stored else ''
            if lost and self._needs_catch_up():
                stale_reason = (
                    'its latest writes are missing from the metadata, which '
                    'was probably restored from a backup'
                )
            if self._put(stored, entry, generation, stale_reason) and lost:
                LOG.warning(
                    'The metadata of site %s was lost or restored from a '
                    "backup, and lacks the site's latest writes. They will "
                    'be copied from other sites that have them',
                    self._site,
                )
                # Skip ahead, so that a second rollback is also detected.
                self._backend.skip(fenced)
        raise errors.BackendUnavailable(
            f'cannot refresh {self._key}: {_ATTEMPTS} attempts conflicted '
            'with concurrent writers'
        )

    def _note_writes_of_other_nodes(self, fenced: int, last: int) -> None:
        """Advance the fence, so that every node can detect a rollback."""
        is_shared = Trait.SHARED in self._backend.traits
        # An earlier note would hide a reboot from the constructor.
        if is_shared and last > fenced and self._numbers_unused:
            self._fence.note(last)

    def _decode_identity(self, entry: Entry | None) -> Identity | None:
        """Decode the stored identity; return None if it is absent or
        invalid.
        """
        if entry is None:
            return None
        try:
            stored = Identity.decode(entry.values[0])
        except ValueError:
            return None
        is_valid = re.fullmatch(
            re.escape(self._site) + r'\.(\d+-)?[0-9a-f]{12}',
            stored.incarnation,
        )
        return stored if is_valid else None

    def _put(
        self,
        stored: Identity | None,
        entry: Entry | None,
        generation: str,
        stale_reason: str,
    ) -> bool:
        """Store a new incarnation; return False if another process did so
        first.
        """
        last = self._backend.last_number()
        # If another process was first, that number may be of the next
        # incarnation, and would hide a lost write that has the same number.
        if self._backend.get(self._key) != entry:
            return False
        if stored is not None:
            # Keep the old incarnation in the version vector, so that other
            # sites learn of its writes.
            self._ended(stored.incarnation, last)
        order = stored and topology.incarnation_order(stored.incarnation)
        self._order = max(self._order, order or 0)
        fresh = Identity(
            topology.next_incarnation(self._site, self._order),
            generation,
            stale_reason,
        )
        try:
            self._backend.put(
                self._key,
                fresh.encode(),
                entry.token if entry else None,
                (),
                generation=generation,
            )
        except errors.StaleToken:
            return False
        return True

    def renew(self, stale_reason: str = '', after: int = 0) -> None:
        """Give the site a new ID in version vectors for all further writes.

        This prevents the reuse of sequence numbers after a restore.

        :param stale_reason: if not empty, block writes with this reason until
            the site has caught up with a peer
        :param after: a site's successive IDs contain an increasing ordinal;
            the new ordinal must be higher than this value
        """
        self._order = max(self._order, after)
        if stale_reason:
            self._change(
                lambda stored: dataclasses.replace(
                    stored, stale_reason=stale_reason, writes_forced=False
                )
            )
        self._backend.renew_generation()
        self.refresh()

    def _change(self, change: Callable[[Identity], Identity]) -> None:
        for _ in range(_ATTEMPTS):
            self.refresh()
            entry = self._backend.get(self._key)
            stored = self._decode_identity(entry)
            if entry is None or stored is None:
                continue
            changed = change(stored)
            if changed == stored:
                return
            try:
                self._backend.put(self._key, changed.encode(), entry.token, ())
            except errors.StaleToken:
                continue
            self._identity = changed
            return
        raise errors.BackendUnavailable(
            f'cannot update {self._key}: too many concurrent writes'
        )

    def force_writes(self) -> None:
        """Allow writes at a rolled-back site before it has caught up with a
        peer.
        """
        self._change(
            lambda stored: dataclasses.replace(
                stored, writes_forced=bool(stored.stale_reason)
            )
        )

    def mark_caught_up(self) -> None:
        """Record that the site has caught up with a peer, and allow writes."""
        self._change(
            lambda stored: dataclasses.replace(
                stored, stale_reason='', writes_forced=False
            )
        )

    @contextmanager
    def writing(self, key: str) -> Iterator[None]:
        """Return a context manager that encloses a write to the record
        ``key``.

        Writers for other backends lock the key here. This implementation does
        nothing, because its backend detects concurrent writes by
        compare-and-set.
        """
        yield

    def seen(self, key: str, record: Record | None) -> Record | None:
        """Return a record that was just read from the backend, unchanged.

        Writers for other backends merge in their own last write of ``key``
        here, to guarantee read-your-writes consistency. Reads from this
        backend are never stale.
        """
        return record

    def name(self) -> WriteName:
        """Return the writer ID and database generation for the next write.

        The writer ID is the site's key in version vectors. The generation
        changes after a restore or failover, so the backend can reject a write
        that was prepared earlier. The backend assigns the sequence number
        later.
        """
        identity = self._identity
        return WriteName(identity.incarnation, identity.generation)

    def check(self) -> None:
        """Check that the site may write.

        :raises SiteStale: the site was rolled back and has not caught up yet
        """
        if not self._numbers_unused:
            self._begin_boot()
            self._numbers_unused = True
        if self._identity.blocks_writes:
            self.refresh()  # another process may have caught up
        if self._identity.blocks_writes:
            raise errors.SiteStale(
                f'site {self._site} has outdated metadata '
                f'({self._identity.stale_reason}) and is read-only until it '
                'has caught up with another site. If no other site is '
                'reachable, run "glance-geo site resume" to allow writes'
            )

    def put(
        self, after: Record, entry: Entry | None, name: WriteName
    ) -> Record:
        """Store a record, and return it with the write's sequence number set.

        :param after: the new version of the record
        :param entry: the backend entry on which the write is based, or None
        :param name: the site's ID in version vectors and the database
            generation (which changes after a restore or failover) for which
            the write was prepared
        :raises StaleToken: the record or the generation has changed; read the
            record again and retry
        """
        encoded = codec.encode(after)
        fenced = self._fence.number()
        result = self._backend.put(
            after.key,
            encoded,
            entry.token if entry else None,
            index_terms.best_effort_terms(after, size=len(encoded)),
            numbered=True,
            generation=name.generation,
        )
        if result.number > fenced:
            self._fence.note(result.number)
        else:
            # The database was restored while this process ran, so the number
            # was reused. Renumber this and all later writes under a new
            # incarnation.
            self._recover_reused_numbers(name.incarnation, result.number - 1)
        return assign_counter(after, name.incarnation, result.number)

    def _recover_reused_numbers(self, incarnation: str, above: int) -> None:
        """Move writes with reused numbers to a new incarnation."""
        self.refresh()
        if self.incarnation == incarnation:
            self.renew()
        self.renumber(incarnation, above)

    def renumber(self, incarnation: str, above: int) -> None:
        """Renumber the writes that may have reused numbers after a rollback.

        The writes get new sequence numbers under the site's current ID in
        version vectors. Peers consider the old numbers seen, so they would
        otherwise ignore the new writes and treat missing ones as deletions.

        :param incarnation: the site's former ID, under which the writes were
            made
        :param above: the last sequence number that is known to be unique
        """
        start = b'%016x' % (above + 1)
        index = index_terms.SEEN + incarnation
        last_key = ''
        while True:
            page = self._backend.fetch(index, start, None, False, _BATCH)
            for _, key, entry in page:
                self._renumber_one(key, entry, incarnation, above)
            if len(page) < _BATCH or page[-1][1] == last_key:
                return
            start, last_key = page[-1][0], page[-1][1]

    def _renumber_one(
        self, key: str, entry: Entry | None, incarnation: str, above: int
    ) -> None:
        for _ in range(_ATTEMPTS):
            if entry is None:
                return
            try:
                record = codec.decode(entry.values[0], entry.stamp)
            except errors.UNREADABLE_RECORD as error:
                LOG.error(
                    'Cannot prepare record %s for replication after the '
                    'metadata was restored: %s',
                    describe_record(key),
                    error,
                )
                return
            try:
                while True:
                    name = self.name()
                    after = renumber(
                        record, incarnation, above, name.incarnation
                    )
                    if after is None:
                        return
                    record = self.put(after, entry, name)
                    entry = self._backend.get(key)
                    if entry is None:
                        return
            except errors.StaleToken:
                self.refresh()
                entry = self._backend.get(key)
        raise errors.BackendUnavailable(
            f'cannot renumber {describe_record(key)}: {_ATTEMPTS} attempts '
            f'conflicted with concurrent writers'
        )


Writer = NumberingWriter | SiblingWriter


def create_writer(
    backend: MetadataBackend,
    site: str,
    on_ended: Callable[[str, int], None],
    needs_catch_up: Callable[[], bool] = lambda: False,
    directory: str | None = None,
) -> Writer:
    """Create the object that numbers and stores a site's record writes.

    The implementation depends on whether the backend assigns sequence numbers
    or keeps concurrent values.

    :param on_ended: called with the site's old ID in version vectors and its
        last sequence number when the site takes a new ID, as after a restore
    :param needs_catch_up: called after a rollback; returns whether other sites
        may have the lost writes
    :param directory: tmpfs directory for the file that detects database
        rollbacks
    """
    if Trait.SIBLINGS in backend.traits:
        return SiblingWriter(backend, site)
    data_location = (
        None
        if backend.data_location is None
        else f'{site} {backend.data_location}'
    )
    sidecar_path = None if backend.file is None else f'{backend.file}-number'
    return NumberingWriter(
        backend,
        site,
        on_ended,
        Fence(data_location, sidecar_path, directory),
        needs_catch_up,
    )
