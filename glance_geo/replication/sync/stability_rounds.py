# SPDX-License-Identifier: Apache-2.0
"""Exchanges the state of the stability round with a peer.

A stability round collects every site's version vector to find the writes that
all sites have applied. Nothing is sent if the state is unchanged since the
last exchange.
"""

from typing import Protocol

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.stability_rounds import Round


class RoundPeer(Protocol):
    """Interface of a peer with which tombstone collection is coordinated.

    Sites pass around a survey of their version vectors (a stability round) to
    find the writes that all sites have applied. Only the tombstones of those
    writes can be garbage-collected.
    """

    @property
    def site(self) -> str: ...

    def round(self, local_round: Round | None) -> Round | None:
        """Exchange the state of the current stability round with the peer.

        A stability round collects every site's version vector to find the
        writes that all sites have applied, so that tombstones can be
        collected.

        :param local_round: this site's state, or None if it knows of no round
        :returns: the peer's state after merging, or None if there is no round
        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed,
            but the peer may have merged the state
        """


def exchange(
    records: SiteRecords, peer: RoundPeer, agreed: Round | None = None
) -> Round | None:
    """Merge the state of the current stability round with a peer's.

    A stability round collects every site's version vector to find the writes
    that all sites have applied, so that tombstones can be collected. A new
    round is started if one is due. Idempotent.

    :param agreed: the result of the previous exchange with this peer; nothing
        is sent if the state is unchanged
    :returns: the merged state, or None if there is no round
    :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed, but
        the peer may have merged the state
    """
    local_round = records.rounds.join_round(None, begin=True)
    if local_round is None or local_round == agreed:
        return local_round
    peer_round = peer.round(local_round)
    return (
        local_round
        if peer_round is None
        else records.rounds.join_round(peer_round, peer.site)
    )
