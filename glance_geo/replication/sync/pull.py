# SPDX-License-Identifier: Apache-2.0
"""Pull-based replication of records between sites.

A site sends its version vector and receives the records with newer writes.
These include writes from third sites, so changes spread between sites that
never connect directly. A notification after each write triggers a prompt pull,
and a lost notification costs at most one sync interval. Every step is
idempotent.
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
from glance_geo.replication.sync.claim_verification import (
    ClaimVerifier,
    LatestWriteQuery,
)
from glance_geo.replication.sync.ingest import RecordIngester
from glance_geo.replication.sync.paging import Paging, Source

# Largest plausible lag, in writes of one incarnation.
_AHEAD_MAXIMUM = 1 << 40
# Maximum number of incarnations in a peer's vector that the local vector does
# not adopt.
_MAX_UNKNOWN_INCARNATIONS = 1000


def pull(
    records: SiteRecords,
    peer: Source,
    bootstrap: bool = False,
    progress: Callable[[], Any] = lambda: None,
    unsent: Callable[[Unreadable], Any] = lambda notice: None,
    ask: LatestWriteQuery = lambda site: None,
    attested: Attestations | None = None,
) -> int:
    """Fetch and merge the record changes that this site lacks from a peer.

    :param bootstrap: True while this site reinitializes its metadata, which a
        retired site may also do once it has been readmitted
    :param progress: called for each received record
    :param unsent: called for each missing record that the peer could not read;
        later pulls request it again from all peers
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    :param attested: cache of the sites' signed statements of that number; if
        None, they are not requested
    :returns: the number of local records that changed
    :raises Unreachable: the link failed; received records are kept, and the
        next pull resumes
    """
    stale_reason = records.replication.stale_reason
    own, replicated = records.rollbacks.replicated_position()
    # Until a rollback of this site is ruled out, a reused write number could
    # make one write appear to supersede another.
    local_vector = records.replication.vector()
    verifier = ClaimVerifier(
        peer.site,
        incarnation_site(records.replication.incarnation),
        local_vector,
        ask,
        attested,
    )
    ingester = RecordIngester(
        records,
        peer.site,
        lambda record: record.context.get(own, 0) > replicated,
        verifier.check,
    )
    paging = Paging(peer, local_vector, bootstrap, attested is not None)

    received = False

    def take() -> None:
        nonlocal received
        for frame in paging.page():
            if verifier.consume_attestation(frame):
                continue
            received = True
            progress()
            ingester.take(frame)

    take()
    peer_vector = paging.vector or {}
    if peer_vector == local_vector and not (received or stale_reason):
        return 0  # the common case, which must be cheap with hundreds of sites
    if records.replicates:
        ingester.merge_deferred()
        return 0
    _check_ahead(peer.site, peer_vector, records.replication.vector())
    # After a rollback, renumber the local writes with reused numbers before
    # merging.
    rolled_back = records.rollbacks.detect_rollback(
        join(peer_vector, ingester.claimed(own)), peer.site
    )
    ingester.merge_deferred()
    site = incarnation_site(records.replication.incarnation)

    def advance() -> None:
        records.replication.advance(
            ingester.seen(verifier.verified_vector(paging.covered()), site)
        )

    # After a rollback, more writes are missing than this pull requested.
    while paging.more and not rolled_back:
        advance()
        take()
    for notice in ingester.unsent:
        unsent(notice)
    if rolled_back:
        return ingester.changed
    advance()
    _report_unknown_incarnations(records, peer.site, peer_vector)
    for name, reason in verifier.refuted.items():
        records.quarantine.add(
            REFUSED, f'vector/{name}', reason, b'', peer.site
        )
    if stale_reason and not ingester.unsent:
        records.rollbacks.mark_caught_up()
    return ingester.changed


def _report_unknown_incarnations(
    records: SiteRecords, peer: str, peer_vector: Context
) -> None:
    """Add a quarantine entry if a peer's vector has implausibly many
    incarnations that were not adopted locally.
    """
    local_vector = records.replication.vector()
    if (
        sum(name not in local_vector for name in peer_vector)
        > _MAX_UNKNOWN_INCARNATIONS
    ):
        records.quarantine.add(
            REFUSED,
            'vector',
            "the peer's version vector lists more incarnations than the "
            'sites can have',
            b'',
            peer,
        )


def _check_ahead(
    peer: str, peer_vector: Context, local_vector: Context
) -> None:
    """Reject a version vector that is implausibly far ahead of the local one.

    :raises PeerMisbehaved: the message names the first such incarnation
    """
    for name, number in peer_vector.items():
        ahead = vectors.gapless(number) - vectors.gapless(
            local_vector.get(name, 0)
        )
        if ahead > _AHEAD_MAXIMUM:
            raise errors.PeerMisbehaved(
                f'cannot synchronize with site {peer}: it claims {ahead} '
                f'writes of {name} that this site lacks, which is '
                f'implausibly many (the limit is {_AHEAD_MAXIMUM})'
            )
