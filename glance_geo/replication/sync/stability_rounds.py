# SPDX-License-Identifier: Apache-2.0
"""Bringing the round that finds out what all sites have to a peer, and back.

Between two that know the same of it nothing is sent.
"""

from typing import Protocol

from glance_geo.core.interfaces.records import RecordReplication
from glance_geo.core.records.stability_rounds import Round


class Partner(Protocol):
    """Another site."""

    @property
    def site(self) -> str: ...

    def round(self, mine: Round | None) -> Round | None:
        """Tell what is known of the present round; return what the other
        site knows now.

        :raises Unreachable, PeerRefused, PeerMisbehaved: it may have taken it
        """


def exchange(
    log: RecordReplication, peer: Partner, agreed: Round | None = None
) -> Round | None:
    """Unite what two sites know of the present round; begin one if it is time.

    May be repeated.

    :param agreed: what both knew after the last exchange
    :returns: what both know now; None: there is no round
    :raises Unreachable, PeerRefused, PeerMisbehaved: as ``Partner.round``
    """
    mine = log.join_round(None, begin=True)
    if mine is None or mine == agreed:
        return mine
    theirs = peer.round(mine)
    return mine if theirs is None else log.join_round(theirs, peer.site)
