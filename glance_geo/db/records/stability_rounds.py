# SPDX-License-Identifier: Apache-2.0
"""This site's part in the rounds that find out what all sites have, and what
follows from one that all were in: what may be forgotten, and what is closed.

Closed are incarnations that ended with a gap. What only an audit or a torn
pull brought of an incarnation lies beyond what is here of it whole. If it ends
before the rest came (the site was restored, or did not return), the gap is
never filled: what lies beyond would be sent with every pull, and its
tombstones would wait, for ever. Once all sites have the same of it, there is
nothing more to come.
"""

import hashlib
import logging
from collections.abc import Collection, Mapping
from typing import Any

from glance_geo import logs
from glance_geo.core import errors, topology
from glance_geo.core.interfaces.backend import Range
from glance_geo.core.records import stability_rounds, vectors
from glance_geo.core.records.record import Context, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.stability_rounds import (
    Round,
    RoundEntry,
    RoundHistory,
)
from glance_geo.core.topology import incarnation_order, incarnation_site
from glance_geo.db.records import index_terms
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.restores import Restores
from glance_geo.db.records.vectors import ROUND

LOG = logging.getLogger(__name__)
INCIDENTS = logs.Incidents(LOG)

_GOING, _DONE, _ENTERED = 'going', 'done', 'entered'
# Whoever has more beyond a gap still pulls what fills it.
_BEYOND_MAXIMUM = 10_000


class Rounds(Restores):
    """Takes part in rounds."""

    def join_round(
        self, peer_round: Round | None, peer: str = '', begin: bool = False
    ) -> Round | None:
        """Unite what is known here of the present round with what another
        site knows, and enter it.

        :param peer_round: None: the other site knows of none
        :param begin: begin one if there is none, and something was written
            since the last
        :returns: the round as it is known now; None: there is none
        :raises PeerMisbehaved: there can't be such a round
        """
        if not self.numbered or self.replicates:
            return None
        if peer_round is not None:
            stability_rounds.check_number(peer_round, wall_ms() / 1000)
            self.detect_rollback(peer_round.wrote, peer, relayed=True)
        mine, beyond = self.vector(), self._beyond()
        entry = RoundEntry(
            self.site,
            mine,
            {**beyond, **self._settling(mine, beyond)},
            bool(self.stale_reason),
            {self.incarnation: self.engine.last_number()},
        )
        sites = self._taking_part()
        now, ended = vectors.digest(entry.vector), self._ended_with_gaps(entry)
        before = after = RoundHistory()

        def change(present: dict[str, Any]) -> dict[str, Any]:
            nonlocal before, after
            before = _kept(present)
            begins = begin and (before.entered_digest != now or bool(ended))
            after = stability_rounds.advance(
                before, peer_round, entry, sites, begins
            )
            return present if after == before else _note(after)

        self.local_state.change(ROUND, change)
        if after.done and after.done != before.done:
            self._close(after.done, ended, entry)
        return after.current

    def _taking_part(self) -> set[str]:
        """Return the names of the sites that take part; none, if one can't be
        read."""
        try:
            return {self.site, *self._members()}
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed('Finding out what all sites have', error)
            return set()

    def awaited_sites(self, sites: Collection[str]) -> list[str]:
        """Return the sites, of some, that are not in the present round yet."""
        going = self.round(_GOING)
        return sorted({*sites} - (going.entered if going else frozenset()))

    def reported_vector(self, site: str) -> Context | None:
        """Return what a site had written when it said so last; None: it never
        did."""
        found = [
            each
            for which in (_DONE, _GOING)
            if (each := self.round(which)) and site in each.entered
        ]
        if not found:
            return None
        return {
            name: number
            for each in found
            for name, number in each.wrote.items()
            if incarnation_site(name) == site
        }

    # -- closing ----------------------------------------------------------
    def _beyond(self) -> dict[str, bytes]:
        """Return, for each incarnation of which writes are here beyond what
        is here whole, a digest of both; of closed ones too."""
        mine = vectors.without_seals(self.vector())
        names = [
            index.removeprefix(index_terms.SEEN)
            for index in self.engine.indexes(index_terms.SEEN)
        ]
        found, _ = self.engine.scan_and_get(
            [
                Range(
                    index_terms.SEEN + name,
                    b'%016x' % (mine.get(name, 0) + 1),
                    limit=_BEYOND_MAXIMUM,
                )
                for name in names
            ]
        )
        return {
            name: hashlib.blake2b(
                repr((mine.get(name, 0), positions)).encode(), digest_size=8
            ).digest()
            for name, positions in zip(names, found, strict=True)
            if 0 < len(positions) < _BEYOND_MAXIMUM
        }

    def _settling(
        self, mine: Context, beyond: Mapping[str, bytes]
    ) -> dict[str, bytes]:
        """Return, for each site that had incarnations before its last one, a
        digest of what is here of them; not where there are gaps.

        Of the last writes, not of the vector: a name that was lost before
        anything was written under it has none, whatever number it began with.
        """
        ended = vectors.ended_incarnations(mine)
        names = [name for its in ended.values() for name in its]
        found, _ = self.engine.scan_and_get(
            [
                Range(index_terms.SEEN + name, reverse=True, limit=1)
                for name in names
            ]
        )
        last = {
            name: int(positions[0][0][:16], 16)
            for name, positions in zip(names, found, strict=True)
            if positions
        }
        # The vector need not name an incarnation with a gap: a single record
        # may be all that is left of an incarnation that a restore abandoned.
        unclosed = [
            name for name in beyond if not vectors.is_sealed(mine.get(name, 0))
        ]
        return {
            topology.pruned_key(site): vectors.digest(
                {name: last.get(name, 0) for name in its}
            )[:8]
            for site, its in ended.items()
            if not any(_is_settled_with(name, its) for name in unclosed)
        }

    def _ended_with_gaps(self, entry: RoundEntry) -> set[str]:
        """Return the incarnations that ended, of those with gaps.

        Nobody writes under a name that this site has left, nor takes in
        anything more of a site of which all know that it was retired.
        """
        names = {
            name
            for name in entry.beyond.keys() - {self.incarnation}
            if name != topology.pruned_key(incarnation_site(name))
            and not vectors.is_sealed(entry.vector.get(name, 0))
        }
        if not names:
            return set()
        over = {
            self.site,
            *(
                record.id
                for record in self._sites()
                if resolved_values(record).get('retired')
                and self.is_passed(record)
            ),
        }
        return {name for name in names if incarnation_site(name) in over}

    def _sites(self) -> list[Record]:
        """Return the sites; none, if one can't be read: nothing may be
        decided without it."""
        try:
            return list(self.sites())
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            INCIDENTS.failed('Closing what has ended', error, logging.ERROR)
            return []

    def _close(
        self, done: Round, ended: Collection[str], entry: RoundEntry
    ) -> None:
        """Close the incarnations of which all sites have the same.

        :param ended: those that had ended before the round began
        """
        mine = entry.vector
        closed = {
            name: mine.get(name, 0) | vectors.SEALED
            for name in ended
            if done.beyond.get(name) == entry.beyond[name]
        }
        if closed:
            LOG.info(
                'Site %s has all that there is of %s',
                self.site,
                ', '.join(closed),
            )
            self.advance(closed)
        own = topology.pruned_key(self.site)
        if own in entry.beyond and done.beyond.get(own) == entry.beyond[own]:
            present = incarnation_order(self.incarnation)
            # The round says nothing about an incarnation that ended after the
            # sites had entered: a restore may have removed its writes here.
            known = max(
                (
                    incarnation_order(name) or 0
                    for name in done.least
                    if incarnation_site(name) == self.site
                ),
                default=0,
            )
            orders = [
                order
                for name in vectors.ended_incarnations(mine)[self.site]
                if (order := incarnation_order(name) or 0) < known
            ]
            # Somebody may have made up a later name than the present one.
            left = [
                order for order in orders if present is None or order < present
            ]
            if left:
                # Others learn of it as of any write: by this site's vector.
                self.advance({own: max(left)})


def _is_settled_with(name: str, ended: Collection[str]) -> bool:
    """Return whether settling the ``ended`` incarnations settles ``name``.

    One vector entry settles all incarnations of a site up to an order.
    """
    order = incarnation_order(name)
    return order is not None and any(
        incarnation_site(other) == incarnation_site(name)
        and order <= (incarnation_order(other) or 0)
        for other in ended
    )


def _kept(note: Mapping[str, Any]) -> RoundHistory:
    """Return what a note tells of rounds."""
    going, done = (
        None
        if note.get(which) is None
        else stability_rounds.from_document(note[which], {})
        for which in (_GOING, _DONE)
    )
    number, starter, said = note.get(_ENTERED) or (0, '', b'')
    return RoundHistory(going, done, (number, starter), said)


def _note(kept: RoundHistory) -> dict[str, Any]:
    return {
        **{
            which: stability_rounds.to_document(its, {})
            for which, its in ((_GOING, kept.current), (_DONE, kept.done))
            if its is not None
        },
        _ENTERED: [*kept.entered, kept.entered_digest],
    }
