# SPDX-License-Identifier: Apache-2.0
"""This site's part in stability rounds (``core.records.stability_rounds``).

A completed round allows tombstone garbage collection and the sealing of
incarnations that ended with a gap. An audit or an interrupted pull can deliver
writes beyond the version vector. If their incarnation ends before the rest
arrives (the site was restored or lost), the gap is never filled: those writes
would be resent with every pull, and their tombstones kept for ever. Once all
sites have the same writes, no more can arrive, and the incarnation is sealed.
"""

import hashlib
import logging
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors, topology
from glance_geo.core.interfaces.backend import Range
from glance_geo.core.records import stability_rounds, vectors
from glance_geo.core.records.record import Context, Record, covers, includes
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import (
    Round,
    RoundEntry,
    RoundHistory,
)
from glance_geo.core.topology import incarnation_order, incarnation_site
from glance_geo.db.records import index_terms
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import ROUND, load_round, wall_ms
from glance_geo.db.records.replication_log import ReplicationLog
from glance_geo.db.records.rollbacks import RollbackDetector

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

# The stored name of the round in progress.
_CURRENT = 'going'
# The stored name of the last completed round.
_DONE = 'done'
# The stored name of the round that this site entered last.
_ENTERED = 'entered'
# A site with more writes than this beyond a gap is still filling the gap.
_BEYOND_MAXIMUM = 10_000


class StabilityTracker:
    """Determines which writes all sites have.

    The tombstones of those writes can be garbage-collected.
    """

    def __init__(
        self,
        records: RecordEntries,
        log: ReplicationLog,
        rollbacks: RollbackDetector,
    ):
        self._records = records
        self._backend = records.backend
        self._local_state = records.local_state
        self._site = records.site
        self._log = log
        self._rollbacks = rollbacks
        self._known_members: dict[str, tuple[Sequence[bytes], bool]] = {}

    def join_round(
        self, peer_round: Round | None, peer: str = '', begin: bool = False
    ) -> Round | None:
        """Add this site's version vector to the current stability round.

        The reports that a peer has collected are merged as well.

        :param peer_round: the peer's copy of the round, or None if it knows of
            none
        :param peer: name of the peer site
        :param begin: start a round if none is running and there were writes
            since the last one
        :returns: the updated round, or None if none is running
        :raises PeerMisbehaved: the peer's round is impossible
        """
        if not self._records.numbered or self._records.replicates:
            return None
        if peer_round is not None:
            stability_rounds.check_number(peer_round, wall_ms() / 1000)
            self._rollbacks.detect_rollback(
                peer_round.wrote, peer, relayed=True
            )
        local_vector, beyond = self._log.vector(), self._gap_digests()
        entry = RoundEntry(
            self._site,
            local_vector,
            {**beyond, **self._pruning_digests(local_vector, beyond)},
            bool(self._log.stale_reason),
            {self._log.incarnation: self._backend.last_number()},
        )
        sites = self._member_names()
        now, ended = vectors.digest(entry.vector), self._ended_with_gaps(entry)
        before = after = RoundHistory()

        def change(present: dict[str, Any]) -> dict[str, Any]:
            nonlocal before, after
            before = _decode_history(present)
            begins = begin and (before.entered_digest != now or bool(ended))
            after = stability_rounds.advance(
                before, peer_round, entry, sites, begins
            )
            return present if after == before else _encode_history(after)

        self._local_state.change(ROUND, change)
        if after.done and after.done != before.done:
            self._seal_and_prune(after.done, ended, entry)
        return after.current

    def _member_names(self) -> set[str]:
        """Return the member sites' names, or none if a site record is
        unreadable.
        """
        try:
            return {self._site, *self._members()}
        except errors.UNREADABLE_RECORD as error:
            INCIDENTS.failed(
                'Listing the member sites for tombstone garbage collection',
                error,
            )
            return set()

    def awaited_sites(self, sites: Collection[str]) -> list[str]:
        """Return those of ``sites`` that have yet to report a version vector.

        Only the current stability round counts. If no round is running, all of
        ``sites`` are returned.
        """
        current_round = load_round(self._local_state, _CURRENT)
        return sorted(
            {*sites}
            - (current_round.entered if current_round else frozenset())
        )

    def reported_vector(self, site: str) -> Context | None:
        """Return the version vector of a site's own writes, as last reported.

        :returns: None if the site has reported in neither the current nor the
            last completed stability round
        """
        rounds = [
            stability_round
            for slot in (_DONE, _CURRENT)
            if (stability_round := load_round(self._local_state, slot))
            and site in stability_round.entered
        ]
        if not rounds:
            return None
        return {
            name: number
            for stability_round in rounds
            for name, number in stability_round.wrote.items()
            if incarnation_site(name) == site
        }

    def stable_vector(
        self, sites: Collection[str] | None = None
    ) -> Context | None:
        """Return the version vector of the writes that all member sites have.

        Tombstones that this vector covers can be garbage-collected.

        :param sites: the member sites; None to read them from the site records
        :returns: None until every member has reported its version vector in
            the same round of reports, and this site has applied all the
            reported writes
        """
        return stability_rounds.stable_vector(
            load_round(self._local_state, 'done'),
            load_round(self._local_state, 'going'),
            self._log.vector(),
            self._members() if sites is None else sites,
        )

    def _members(self) -> list[str]:
        """Return the names of the member sites.

        Every sync calls this, so only changed records are decoded.

        :raises RecordCorrupt, RecordTooNew: a record cannot be decoded
        """
        cached = self._known_members
        membership: dict[str, tuple[Sequence[bytes], bool]] = {}
        for key, entry in self._records.site_entries().items():
            values, is_member = cached.get(key, ((), False))
            if values != entry.values:
                site = self._records.read(key, entry)
                is_member = not resolved_values(site).get('retired')
            membership[key] = entry.values, is_member
        self._known_members = membership
        return [
            key.removeprefix('site/')
            for key, (_, is_member) in membership.items()
            if is_member
        ]

    def is_stable(self, record: Record) -> bool:
        """Return True if every member site has this version of a record."""
        stable = self.stable_vector()
        return stable is not None and includes(stable, record.seen)

    def is_creation_stable(self, record: Record) -> bool:
        """Return True if every member site has seen a record's creation.

        In that case all records that those sites created earlier are also
        present here.
        """
        creation_dots = record.fields.get('created_at', {})
        if not creation_dots:
            return False
        stable = self.stable_vector()
        return stable is not None and all(
            covers(stable, dot) for dot in creation_dots
        )

    # -- sealing and pruning --
    def _gap_digests(self) -> dict[str, bytes]:
        """Return a digest for each incarnation with local writes beyond a gap.

        The digest covers the vector entry and those writes. Sealed
        incarnations are included.
        """
        local_vector = vectors.without_seals(self._log.vector())
        beyond = self._log.writes_after(local_vector, _BEYOND_MAXIMUM)
        return {
            name: hashlib.blake2b(
                repr((local_vector.get(name, 0), positions)).encode(),
                digest_size=8,
            ).digest()
            for name, positions in beyond.items()
            if len(positions) < _BEYOND_MAXIMUM
        }

    def _pruning_digests(
        self, local_vector: Context, beyond: Mapping[str, bytes]
    ) -> dict[str, bytes]:
        """Return, per site, a digest of its ended incarnations, unless they
        have gaps.

        The digest covers the last writes and not the vector, because an
        incarnation that ended before its first write has no writes, whatever
        its initial number.
        """
        ended = vectors.ended_incarnations(local_vector)
        names = [
            name for ended_names in ended.values() for name in ended_names
        ]
        scans, _ = self._backend.scan_and_get(
            [
                Range(index_terms.SEEN + name, reverse=True, limit=1)
                for name in names
            ]
        )
        last = {
            name: int(positions[0][0][:16], 16)
            for name, positions in zip(names, scans, strict=True)
            if positions
        }
        # The vector need not name an incarnation with a gap: a single record
        # may be all that is left of an incarnation that a restore abandoned.
        unsealed = [
            name
            for name in beyond
            if not vectors.is_sealed(local_vector.get(name, 0))
        ]
        return {
            topology.pruned_key(site): vectors.digest(
                {name: last.get(name, 0) for name in ended_names}
            )[:8]
            for site, ended_names in ended.items()
            if not any(_is_pruned_with(name, ended_names) for name in unsealed)
        }

    def _ended_with_gaps(self, entry: RoundEntry) -> set[str]:
        """Return the incarnations that have gaps and can receive no more
        writes.

        These are this site's former incarnations, and those of sites whose
        retirement has reached all members.
        """
        names = {
            name
            for name in entry.beyond.keys() - {self._log.incarnation}
            if name != topology.pruned_key(incarnation_site(name))
            and not vectors.is_sealed(entry.vector.get(name, 0))
        }
        if not names:
            return set()
        ended_sites = {
            self._site,
            *(
                record.id
                for record in self._sites()
                if resolved_values(record).get('retired')
                and self.is_stable(record)
            ),
        }
        return {
            name for name in names if incarnation_site(name) in ended_sites
        }

    def _sites(self) -> list[Record]:
        """Return all site records, or none if one is unreadable: decisions
        need all.
        """
        try:
            return list(self._records.sites())
        except errors.UNREADABLE_RECORD as error:
            INCIDENTS.failed(
                'Reading the site records to remove unused writer IDs',
                error,
                logging.ERROR,
            )
            return []

    def _seal_and_prune(
        self, done: Round, ended: Collection[str], entry: RoundEntry
    ) -> None:
        """Seal or prune the incarnations for which all sites have the same
        writes.

        :param ended: incarnations that ended before the round began
        """
        local_vector = entry.vector
        sealed = {
            name: local_vector.get(name, 0) | vectors.SEALED
            for name in ended
            if done.beyond.get(name) == entry.beyond[name]
        }
        if sealed:
            LOG.info(
                'Site %s has received all remaining writes of the former '
                'writer IDs %s',
                self._site,
                ', '.join(sealed),
            )
            self._log.advance(sealed)
        own = topology.pruned_key(self._site)
        if own in entry.beyond and done.beyond.get(own) == entry.beyond[own]:
            present = incarnation_order(self._log.incarnation)
            # The round does not cover an incarnation that ended after the
            # sites had entered: a restore may have removed its writes here.
            reported_order = max(
                (
                    incarnation_order(name) or 0
                    for name in done.least
                    if incarnation_site(name) == self._site
                ),
                default=0,
            )
            orders = [
                order
                for name in vectors.ended_incarnations(local_vector)[
                    self._site
                ]
                if (order := incarnation_order(name) or 0) < reported_order
            ]
            # A peer may have forged an incarnation later than the current one.
            prunable = [
                order for order in orders if present is None or order < present
            ]
            if prunable:
                # Peers learn of the pruning through this site's version
                # vector.
                self._log.advance({own: max(prunable)})


def _is_pruned_with(name: str, ended: Collection[str]) -> bool:
    """Return whether pruning the ``ended`` incarnations also prunes ``name``.

    One vector entry prunes all incarnations of a site up to an ordinal.
    """
    order = incarnation_order(name)
    return order is not None and any(
        incarnation_site(other) == incarnation_site(name)
        and order <= (incarnation_order(other) or 0)
        for other in ended
    )


def _decode_history(document: Mapping[str, Any]) -> RoundHistory:
    """Decode the round history from its local state document."""
    current_round, done = (
        None
        if document.get(slot) is None
        else stability_rounds.from_document(document[slot], {})
        for slot in (_CURRENT, _DONE)
    )
    number, starter, entered_digest = document.get(_ENTERED) or (0, '', b'')
    return RoundHistory(current_round, done, (number, starter), entered_digest)


def _encode_history(history: RoundHistory) -> dict[str, Any]:
    return {
        **{
            slot: stability_rounds.to_document(stability_round, {})
            for slot, stability_round in (
                (_CURRENT, history.current),
                (_DONE, history.done),
            )
            if stability_round is not None
        },
        _ENTERED: [*history.entered, history.entered_digest],
    }
