# SPDX-License-Identifier: Apache-2.0
"""Classifies other sites as alive, suspect or down.

Each site monitors its gossip peers (``core.failure_detector``). If a peer does
not respond, the site asks a few others about it (an indirect probe), so that a
broken link is not mistaken for a failed site. Monitoring all sites would not
scale to hundreds, so the remaining sites are probed only on demand.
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
# A site contacted within the first period is not probed again. A site that
# responded within the second period is assumed to be alive.
_FRESH_SECONDS = 3.0
_RECENT_SECONDS = 60.0
# Timeout, poll interval and concurrency of direct probes. The limit leaves
# threads for replication.
_WAIT_SECONDS = 5.0
_POLL_SECONDS = 0.02
_AT_ONCE = 16
# First and longest interval between indirect probes, which are repeated
# because other sites may not know yet. Then the number of sites to ask, and
# the maximum number of sites per request.
_WATCH_SECONDS = 5.0
_CONFIRM_SECONDS = 60.0
_WITNESSES = 3
_ASKED_MAXIMUM = 64
# Minimum interval between probes on behalf of other sites. Each probe can
# occupy a thread for many seconds.
_PROXY_PROBE_SECONDS = 5.0


class LivenessState(enum.StrEnum):
    """Liveness of a remote site.

    An unresponsive site is SUSPECT rather than DOWN if it still sends requests
    to this site, if another site reaches it, or if no other site could be
    asked.
    """

    ALIVE = 'alive'
    SUSPECT = 'suspect'
    DOWN = 'down'


class SiteLiveness(NamedTuple):
    """The liveness of a remote site.

    :ivar reached_by: another site that can reach it although this site cannot,
        or None
    """

    state: LivenessState
    reached_by: str | None = None


class LivenessMonitor:
    """Determines which peers are alive, by direct probes and by asking other
    peers.

    :param syncs: the per-site synchronizers, which send the direct probes
    :ivar worker: periodically asks other peers about unreachable sites
    """

    def __init__(self, syncs: PeerSyncs):
        self._syncs = syncs
        # Result of the indirect probes for each unreachable site.
        self._confirmed: dict[str, SiteLiveness] = {}
        self._confirm_due = self._proxy_probe_due = -math.inf
        self._pause = _CONFIRM_SECONDS
        self.worker = Worker('probes', self._run)

    def _run(self) -> float:
        unreachable = [
            site
            for site, sync in self._syncs.items()
            if sync.reachable is False and not sync.retired
        ]
        now = time.monotonic()
        if self._confirmed.keys() != {*unreachable}:
            self._confirm_due, self._pause = now, _WATCH_SECONDS
        if now >= self._confirm_due:
            self._confirm(unreachable)
            self._confirm_due = now + self._pause
            self._pause = min(2 * self._pause, _CONFIRM_SECONDS)
        return _WATCH_SECONDS

    def status(self, sync: PeerSync) -> dict[str, Any]:
        """Return a peer's cached liveness for the agent's status report.

        :returns: ``state`` (``alive``, ``suspect`` or ``down``) and
            ``reached_by`` (another site that reaches the peer although this
            site cannot, or None). Both are None before the first contact.
        """
        liveness = None
        if sync.reachable:
            liveness = SiteLiveness(LivenessState.ALIVE)
        elif sync.reachable is False:
            liveness = self._unreachable_state(sync.peer.site)
        return {
            'state': None if liveness is None else liveness.state.value,
            'reached_by': None if liveness is None else liveness.reached_by,
        }

    def reached_by(self, sync: PeerSync) -> str | None:
        """Return another site that is known to reach an unreachable peer, or
        None.
        """
        return self._unreachable_state(sync.peer.site).reached_by

    def _unreachable_state(self, site: str) -> SiteLiveness:
        liveness = self._confirmed.get(
            site, SiteLiveness(LivenessState.SUSPECT)
        )
        if (
            liveness.state is LivenessState.DOWN
            and self._syncs.has_sent_request(site)
        ):
            return SiteLiveness(LivenessState.SUSPECT)
        return liveness

    # -- probing ----------------------------------------------------------
    def refresh(self) -> dict[str, SiteLiveness]:
        """Probe all peers that are not retired, and return their liveness by
        site name.

        Blocks for several seconds if a peer does not respond.
        """
        syncs = {
            site: sync
            for site, sync in self._syncs.items()
            if not sync.retired
        }
        tried = self._try(syncs)
        unreachable = sorted(
            site
            for site, sync in syncs.items()
            if not (_answers(sync) if site in tried else sync.reachable)
        )
        self._confirm(unreachable)
        return {
            site: self._unreachable_state(site)
            if site in unreachable
            else SiteLiveness(LivenessState.ALIVE)
            for site in syncs
        }

    @staticmethod
    def _try(syncs: Mapping[str, PeerSync]) -> set[str]:
        """Probe the peers that were not just contacted, wait for the results,
        and return the probed sites.
        """
        fresh = time.monotonic() - _FRESH_SECONDS
        left = [site for site, sync in syncs.items() if sync.tried < fresh]
        # Scale the deadline with the number of sites to probe.
        deadline = time.monotonic() + _WAIT_SECONDS * math.ceil(
            len(left) / (4 * _AT_ONCE)
        )
        tried = set[str]()
        waiting: list[str] = []
        while (left or waiting) and time.monotonic() < deadline:
            for site in left[: _AT_ONCE - len(waiting)]:
                syncs[site].schedule_probe()
                waiting.append(site)
                tried.add(site)
            left = [site for site in left if site not in tried]
            time.sleep(_POLL_SECONDS)
            waiting = [site for site in waiting if syncs[site].tried < fresh]
        return tried

    def _confirm(self, unreachable: Collection[str]) -> None:
        """Update the state of unreachable sites by asking other peers."""
        others = self._probe_indirectly(unreachable) if unreachable else {}
        results = {}
        for site in unreachable:
            reaches = {
                other: bool(reached[site])
                for other, reached in others.items()
                if site in reached
            }
            by = next(
                (other for other, can_reach in reaches.items() if can_reach),
                None,
            )
            if by is not None:
                results[site] = SiteLiveness(LivenessState.SUSPECT, by)
            elif reaches:
                results[site] = SiteLiveness(LivenessState.DOWN)
            else:
                results[site] = SiteLiveness(LivenessState.SUSPECT)
                if others:
                    # No peer had information, so keep the previous state.
                    results[site] = self._confirmed.get(site, results[site])
        self._confirmed = results

    def _probe_indirectly(
        self, unreachable: Collection[str]
    ) -> dict[str, Mapping[str, Any]]:
        """Ask some peers about unreachable sites. Return, for each peer, which
        of the sites it reaches.
        """
        peers = sorted(
            (
                sync.peer
                for site, sync in self._syncs.items()
                if sync.reachable and site not in unreachable
            ),
            key=lambda peer: peer.rtt or math.inf,
        )
        # Ask both near and far peers, because the near ones may be on this
        # side of a partition. Rotate them, because no peer knows all sites.
        # Also ask the peers that reached a site last time, so that its state
        # does not flap.
        step = -(-len(peers) // _WITNESSES) or 1
        turn = int(time.monotonic() / _WATCH_SECONDS) % step
        reached_by = {result.reached_by for result in self._confirmed.values()}
        before = [peer for peer in peers if peer.site in reached_by]
        peers = [
            *peers[turn::step],
            *(
                peer
                for peer in before[:_WITNESSES]
                if peer not in peers[turn::step]
            ),
        ]
        request = {'sites': sorted(unreachable)[:_ASKED_MAXIMUM]}

        def ask(peer: PeerClient) -> Any:
            try:
                return peer.ask(CALL, request).get('reached')
            except errors.GeoError:
                return None  # this peer may be down as well

        with ThreadPoolExecutor(_WITNESSES) as pool:
            responses = zip(peers, pool.map(ask, peers), strict=True)
            return {
                peer.site: result
                for peer, result in responses
                if isinstance(result, dict)
            }

    # -- request handling -------------------------------------------------
    def handle_probe(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """Handle a peer's indirect probe: report which of the listed sites
        this site can reach.

        :param document: request with ``sites``, a list of at most 64 site
            names
        :returns: ``{'reached': {site: bool}}``, without sites of unknown state
        :raises PeerMisbehaved: the list is missing, malformed or too long
        """
        sites = document.get('sites')
        if (
            not isinstance(sites, list)
            or len(sites) > _ASKED_MAXIMUM
            or not all(map(fields.is_name, sites))
        ):
            raise errors.PeerMisbehaved(
                'the "sites" field of the probe request is missing or '
                'malformed'
            )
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
        if unknown and now >= self._proxy_probe_due:
            self._proxy_probe_due = now + _PROXY_PROBE_SECONDS
            # Probe now, so that a repeated request gets a result.
            unknown[0].schedule_probe()
        return {'reached': reached}


def _answers(sync: PeerSync) -> bool:
    """Return True if a peer has responded recently."""
    return bool(sync.reachable) and (
        time.monotonic() - sync.answered < _RECENT_SECONDS
    )
