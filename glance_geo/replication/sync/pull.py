# SPDX-License-Identifier: Apache-2.0
"""Exchange of records with other sites.

Each site pulls: it shows its version vector and gets the records with newer
writes, its own and those that the other got from third sites, so that news
spreads also between sites that never meet. A hint after a write makes it
prompt; a lost hint costs at most one interval. Repeating any of it is
harmless.
"""

from collections.abc import Callable
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.quarantine import REFUSED
from glance_geo.core.records.record import Context, Unreadable, join
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.claim_verification import Ask, Testimony
from glance_geo.replication.sync.ingest import Intake
from glance_geo.replication.sync.paging import Paging, Source

# No site is behind by more writes of one.
_AHEAD_MAXIMUM = 1 << 40
# Incarnations of which a peer tells, and that are not kept here.
_STRANGE_MAXIMUM = 1000


def pull(
    log: SiteRecords,
    peer: Source,
    bootstrap: bool = False,
    progress: Callable[[], Any] = lambda: None,
    unsent: Callable[[Unreadable], Any] = lambda word: None,
    ask: Ask = lambda site: None,
    attested: Attestations | None = None,
) -> int:
    """Bring in what a peer has and this site lacks, page by page.

    :param bootstrap: this site begins anew, retired or not
    :param progress: called for each record that came
    :param unsent: called for each that the peer could not send, and that is
        not here: it is asked for again, of all peers
    :param ask: asks a third site what it wrote last
    :param attested: what third sites have signed of that; None: the peer is
        not asked to show it
    :returns: how many records changed here
    :raises Unreachable: what arrived before is kept; pulling again goes on
    """
    behind = log.stale_reason
    own, passed = log.replicated_position()
    # Until it is known whether numbers of ours were given out twice, one
    # write could pass for having seen another.
    mine = log.vector()
    testimony = Testimony(
        peer.site, incarnation_site(log.incarnation), mine, ask, attested
    )
    intake = Intake(
        log,
        peer.site,
        lambda record: record.context.get(own, 0) > passed,
        testimony.check,
    )
    paging = Paging(peer, mine, bootstrap, attested is not None)

    came = False

    def take() -> None:
        nonlocal came
        for frame in paging.page():
            if testimony.shows(frame):
                continue
            came = True
            progress()
            intake.take(frame)

    take()
    theirs = paging.vector or {}
    if theirs == mine and not (came or behind):
        return 0  # as mostly, and then hundreds of sites cost nothing
    if log.replicates:
        intake.take_waiting()
        return 0
    _check_ahead(peer.site, theirs, log.vector())
    # What is here of numbers that were given out twice gets new ones first.
    fewer = log.detect_rollback(join(theirs, intake.claimed(own)), peer.site)
    intake.take_waiting()
    site = incarnation_site(log.incarnation)

    def advance() -> None:
        log.advance(intake.seen(testimony.believed(paging.covered()), site))

    # If it has seen more of this site, more is lacking than was asked for.
    while paging.more and not fewer:
        advance()
        take()
    for word in intake.unsent:
        unsent(word)
    if fewer:
        return intake.changed
    advance()
    _name_strange(log, peer.site, theirs)
    for name, why in testimony.refuted.items():
        log.add_to_quarantine(REFUSED, f'vector/{name}', why, b'', peer.site)
    if behind and not intake.unsent:
        log.mark_caught_up()
    return intake.changed


def _name_strange(log: SiteRecords, peer: str, theirs: Context) -> None:
    """Tell of a peer whose vector has very much that does not fit into the
    one here."""
    mine = log.vector()
    if sum(name not in mine for name in theirs) > _STRANGE_MAXIMUM:
        log.add_to_quarantine(
            REFUSED,
            'vector',
            'it tells of more incarnations than sites have',
            b'',
            peer,
        )


def _check_ahead(peer: str, theirs: Context, mine: Context) -> None:
    """Refuse a vector that names writes which nobody can have made.

    :raises PeerMisbehaved: naming the first
    """
    for name, number in theirs.items():
        ahead = vectors.gapless(number) - vectors.gapless(mine.get(name, 0))
        if ahead > _AHEAD_MAXIMUM:
            raise errors.PeerMisbehaved(
                f'site {peer} claims {ahead} writes of {name} that are not '
                f'here'
            )
