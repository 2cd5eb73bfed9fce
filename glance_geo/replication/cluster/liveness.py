# SPDX-License-Identifier: Apache-2.0
"""Which sites run, as far as it can be found out from here.

Each site finds out whether those answer with which it exchanges
(``core.failure_detector``). Of one that does not, it asks some others, so that a link
which is cut is not taken for a site that is down. Hundreds of sites would talk
about nothing else if each watched all: those with which it does not exchange
are tried when somebody asks.
"""

import enum
import math
import time
from collections.abc import Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.records import fields
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync

CALL = '/v1/reach'
# Who answered so lately is not tried for somebody who asks now, and who did
# within the longer time answers still, as far as is known.
_FRESH_SECONDS = 3.0
_RECENT_SECONDS = 60.0
# How long is waited for those that are tried, and for how many at once: others
# have to be exchanged with meanwhile.
_WAIT_SECONDS = 5.0
_LOOK_SECONDS = 0.02
_AT_ONCE = 16
# How soon others are asked about one that is away, and again, since they may
# not know yet; how often in the end; how many, and for how many sites at most.
_WATCH_SECONDS = 5.0
_CONFIRM_SECONDS = 60.0
_WITNESSES = 3
_ASKED_MAXIMUM = 64
# One site is tried on behalf of others in so long, whatever they ask: each may
# keep a thread for many seconds.
_FAVOUR_SECONDS = 5.0


class State(enum.StrEnum):
    """How a site fares.

    A suspected one does not answer here, and it calls here itself, another
    site reaches it, or nobody else could be asked.
    """

    ALIVE = 'alive'
    SUSPECT = 'suspect'
    DOWN = 'down'


class Found(NamedTuple):
    """What was found out about a site.

    :ivar reached_by: another site that reaches it, where this one does not
    """

    state: State
    reached_by: str | None = None


class Reach:
    """Finds out which peers run.

    :param syncs: the exchange with them
    :ivar worker: asks others about those that are away
    """

    def __init__(self, syncs: PeerSyncs):
        self._syncs = syncs
        # Site that is away -> what others say of it.
        self._confirmed: dict[str, Found] = {}
        self._confirm_due = self._favour_due = -math.inf
        self._pause = _CONFIRM_SECONDS
        self.worker = Worker('probes', self._run)

    def _run(self) -> float:
        away = [
            site
            for site, sync in self._syncs.items()
            if sync.reachable is False and not sync.retired
        ]
        now = time.monotonic()
        if self._confirmed.keys() != {*away}:
            self._confirm_due, self._pause = now, _WATCH_SECONDS
        if now >= self._confirm_due:
            self._confirm(away)
            self._confirm_due = now + self._pause
            self._pause = min(2 * self._pause, _CONFIRM_SECONDS)
        return _WATCH_SECONDS

    def status(self, sync: PeerSync) -> dict[str, Any]:
        """Return what a status tells of a peer: how it fares, as far as is
        known without asking anybody; None: it was not tried yet."""
        found = None
        if sync.reachable:
            found = Found(State.ALIVE)
        elif sync.reachable is False:
            found = self._away(sync.peer.site)
        return {
            'state': None if found is None else found.state.value,
            'reached_by': None if found is None else found.reached_by,
        }

    def reached_by(self, sync: PeerSync) -> str | None:
        """Return another site that reaches a peer which does not answer here,
        as far as is known."""
        return self._away(sync.peer.site).reached_by

    def _away(self, site: str) -> Found:
        found = self._confirmed.get(site, Found(State.SUSPECT))
        if found.state is State.DOWN and self._syncs.has_asked(site):
            return Found(State.SUSPECT)
        return found

    # -- asking -----------------------------------------------------------
    def look(self) -> dict[str, Found]:
        """Return how the peers fare, all of them. Takes seconds where some
        don't answer."""
        syncs = {
            site: sync
            for site, sync in self._syncs.items()
            if not sync.retired
        }
        tried = self._try(syncs)
        away = sorted(
            site
            for site, sync in syncs.items()
            if not (_answers(sync) if site in tried else sync.reachable)
        )
        self._confirm(away)
        return {
            site: self._away(site) if site in away else Found(State.ALIVE)
            for site in syncs
        }

    @staticmethod
    def _try(syncs: Mapping[str, PeerSync]) -> set[str]:
        """Have those peers tried that did not answer just now, and wait for
        that; return which were."""
        fresh = time.monotonic() - _FRESH_SECONDS
        left = [site for site, sync in syncs.items() if sync.tried < fresh]
        # Some seconds for each of those that are tried at once.
        ends = time.monotonic() + _WAIT_SECONDS * math.ceil(
            len(left) / (4 * _AT_ONCE)
        )
        tried = set[str]()
        waiting: list[str] = []
        while (left or waiting) and time.monotonic() < ends:
            for site in left[: _AT_ONCE - len(waiting)]:
                syncs[site].ask_soon()
                waiting.append(site)
                tried.add(site)
            left = [site for site in left if site not in tried]
            time.sleep(_LOOK_SECONDS)
            waiting = [site for site in waiting if syncs[site].tried < fresh]
        return tried

    def _confirm(self, away: Collection[str]) -> None:
        """Ask others about the sites that are away."""
        others = self._ask_others(away) if away else {}
        found = {}
        for site in away:
            says = {
                other: bool(its[site])
                for other, its in others.items()
                if site in its
            }
            by = next((other for other, does in says.items() if does), None)
            if by is not None:
                found[site] = Found(State.SUSPECT, by)
            elif says:
                found[site] = Found(State.DOWN)
            else:
                found[site] = Found(State.SUSPECT)
                if others:
                    # Those who do not know change nothing.
                    found[site] = self._confirmed.get(site, found[site])
        self._confirmed = found

    def _ask_others(
        self, away: Collection[str]
    ) -> dict[str, Mapping[str, Any]]:
        """Return what others say: site -> which of those that are away it
        reaches."""
        peers = sorted(
            (
                sync.peer
                for site, sync in self._syncs.items()
                if sync.reachable and site not in away
            ),
            key=lambda peer: peer.rtt or math.inf,
        )
        # Near ones and far ones, since a cut may have the near ones on this
        # side; others each time, since none knows all; and who reached one
        # that is away, or what is told of it would change each time.
        step = -(-len(peers) // _WITNESSES) or 1
        turn = int(time.monotonic() / _WATCH_SECONDS) % step
        reached_by = {its.reached_by for its in self._confirmed.values()}
        before = [peer for peer in peers if peer.site in reached_by]
        peers = [
            *peers[turn::step],
            *(
                peer
                for peer in before[:_WITNESSES]
                if peer not in peers[turn::step]
            ),
        ]
        asked = {'sites': sorted(away)[:_ASKED_MAXIMUM]}

        def ask(peer: PeerClient) -> Any:
            try:
                return peer.ask(CALL, asked).get('reached')
            except errors.GeoError:
                return None  # this peer may be down as well

        with ThreadPoolExecutor(_WITNESSES) as pool:
            said = zip(peers, pool.map(ask, peers), strict=True)
            return {
                peer.site: its for peer, its in said if isinstance(its, dict)
            }

    # -- answering --------------------------------------------------------
    def answer(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """Tell another site which of some this one reaches, as far as is
        known here.

        :raises PeerMisbehaved: it asks for none, or for too many
        """
        sites = document.get('sites')
        if (
            not isinstance(sites, list)
            or len(sites) > _ASKED_MAXIMUM
            or not all(map(fields.is_name, sites))
        ):
            raise errors.PeerMisbehaved('sites is missing or malformed')
        reached, unknown = {}, []
        for site in sites:
            sync = self._syncs.get(site)
            if sync is None or sync.retired:
                continue
            if sync.reachable is False or _answers(sync):
                reached[site] = bool(sync.reachable)
            else:
                unknown.append(sync)
        now = time.monotonic()
        if unknown and now >= self._favour_due:
            self._favour_due = now + _FAVOUR_SECONDS
            # For whoever asks again.
            unknown[0].ask_soon()
        return {'reached': reached}


def _answers(sync: PeerSync) -> bool:
    """Say whether a peer answered of late."""
    return bool(sync.reachable) and (
        time.monotonic() - sync.answered < _RECENT_SECONDS
    )
