# SPDX-License-Identifier: Apache-2.0
"""Classifies other sites as alive, suspect or down.

Each site monitors its gossip peers (``core.failure_detector``). If a peer does
not respond, the site asks a few others about it (an indirect probe), so that a
broken link is not mistaken for a failed site. Monitoring all sites would not
scale to hundreds, so the remaining sites are probed only on demand.

A site that a core site reaches remains usable, because core sites relay image
data and lease requests.
"""

import collections
import math
from collections.abc import Collection, Iterable, Mapping

from glance_geo.core import errors
from glance_geo.core.roles import Role
from glance_geo.replication.cluster.peers import (
    LivenessState,
    Peer,
    PeerTable,
    SiteLiveness,
)
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import ProbeRequest, ProbeResponse
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.runtime import Runtime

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
# because other sites may not know yet. Then the number of sites to ask.
_WATCH_SECONDS = 5.0
_CONFIRM_SECONDS = 60.0
_WITNESSES = 3
# Minimum interval between probes on behalf of other sites. Each probe can
# occupy a thread for many seconds.
_PROXY_PROBE_SECONDS = 5.0


class LivenessMonitor:
    """Determines which peers are alive, by direct probes and by asking other
    peers.

    :ivar task: periodically asks other peers about unreachable sites
    """

    def __init__(self, runtime: Runtime, peers: PeerTable):
        self._runtime = runtime
        self._clock = runtime.clock
        self._peers = peers
        self._confirm_due = self._proxy_probe_due = -math.inf
        self._pause = _CONFIRM_SECONDS
        self.task = runtime.task('probes', self._run)

    def _run(self) -> float:
        unreachable = {peer.site for peer in self._peers.unreachable()}
        now = self._clock.monotonic()
        if unreachable != {
            site for site, peer in self._peers.items() if peer.indirect_result
        }:
            self._confirm_due, self._pause = now, _WATCH_SECONDS
        if now >= self._confirm_due:
            self._confirm(unreachable)
            self._confirm_due = now + self._pause
            self._pause = min(2 * self._pause, _CONFIRM_SECONDS)
        return _WATCH_SECONDS

    # -- probing ----------------------------------------------------------
    def refresh(self) -> dict[str, SiteLiveness]:
        """Probe all peers that are not retired, and return their liveness by
        site name.

        Blocks for several seconds if a peer does not respond.
        """
        peers = [peer for peer in self._peers.values() if not peer.retired]
        probed = self._probe_directly(peers)
        unreachable = {
            peer.site
            for peer in peers
            if not (
                self._answers(peer) if peer.site in probed else peer.reachable
            )
        }
        self._confirm(unreachable)
        return {
            peer.site: peer.indirect_liveness()
            if peer.site in unreachable
            else SiteLiveness(LivenessState.ALIVE)
            for peer in peers
        }

    def _answers(self, peer: Peer) -> bool:
        """Return True if a peer has responded recently."""
        return bool(peer.reachable) and (
            self._clock.monotonic() - peer.answered < _RECENT_SECONDS
        )

    def _probe_directly(self, peers: Iterable[Peer]) -> set[str]:
        """Probe the peers that were not just contacted, wait for the results,
        and return the probed sites.
        """
        began = self._clock.monotonic()
        fresh = began - _FRESH_SECONDS
        left = collections.deque(peer for peer in peers if peer.tried < fresh)
        # Scale the deadline with the number of sites to probe.
        deadline = began + _WAIT_SECONDS * math.ceil(
            len(left) / (4 * _AT_ONCE)
        )
        probed = set[str]()
        waiting: list[Peer] = []
        while (left or waiting) and self._clock.monotonic() < deadline:
            while left and len(waiting) < _AT_ONCE:
                peer = left.popleft()
                peer.schedule_probe()
                waiting.append(peer)
                probed.add(peer.site)
            self._clock.sleep(_POLL_SECONDS)
            waiting = [peer for peer in waiting if peer.tried < fresh]
        return probed

    def _confirm(self, unreachable: Collection[str]) -> None:
        """Update the state of unreachable sites by asking other peers."""
        reports = self._probe_indirectly(unreachable) if unreachable else {}
        for site, peer in self._peers.items():
            peer.indirect_result = (
                _evaluate(site, reports, peer.indirect_result)
                if site in unreachable
                else None
            )
            peer.last_relay = peer.relay or peer.last_relay

    def _probe_indirectly(
        self, unreachable: Collection[str]
    ) -> dict[PeerClient, ProbeResponse]:
        """Ask some peers about unreachable sites; return their responses."""
        peers = sorted(
            (
                peer.client
                for site, peer in self._peers.items()
                if peer.reachable and site not in unreachable
            ),
            key=lambda client: client.rtt or math.inf,
        )
        # Ask both near and far peers, because the near ones may be on this
        # side of a partition. Rotate them, because no peer knows all sites.
        # Also ask the peers that reached a site last time, so that its state
        # does not flap, and a core site, which could relay.
        step = -(-len(peers) // _WITNESSES) or 1
        turn = int(self._clock.monotonic() / _WATCH_SECONDS) % step
        reached_by = {
            peer.indirect_liveness().reached_by
            for peer in self._peers.values()
        }
        before = [peer for peer in peers if peer.site in reached_by]
        cores = [*filter(_is_core, peers)]
        peers = [
            *dict.fromkeys(
                [*peers[turn::step], *before[:_WITNESSES], *cores[:1]]
            )
        ]
        sites, limit = sorted(unreachable), messages.MAX_PROBED_SITES

        def ask(peer: PeerClient) -> ProbeResponse | None:
            reached, relayed = dict[str, bool](), []
            for start in range(0, len(sites), limit):
                request = ProbeRequest(sites[start : start + limit])
                try:
                    response = peer.call(messages.PROBE, request)
                except errors.GeoError:
                    return None  # this peer may be down as well
                reached |= response.reached
                relayed += response.relayed
            return ProbeResponse(reached, relayed)

        responses = self._runtime.map('probe', ask, peers, _WITNESSES)
        return {
            peer: response
            for peer, response in zip(peers, responses, strict=True)
            if response is not None
        }

    # -- request handling -------------------------------------------------
    def handle_probe(
        self, caller: str, request: ProbeRequest
    ) -> ProbeResponse:
        """Handle a peer's indirect probe: report which of the listed sites
        this site can reach.
        """
        reached, relayed, unknown = {}, [], []
        for site in request.sites:
            peer = self._peers.get(site)
            if peer is None or peer.retired:
                continue
            # A claim is passed on only once, so that it cannot circulate.
            if (
                peer.relay not in (None, caller)
                and peer.indirect_liveness().relays == 1
            ):
                relayed.append(site)
            if peer.reachable is False or self._answers(peer):
                reached[site] = bool(peer.reachable)
            elif peer.reachable and peer.has_sent_request:
                reached[site] = True
            else:
                unknown.append(peer)
        now = self._clock.monotonic()
        if unknown and now >= self._proxy_probe_due:
            self._proxy_probe_due = now + _PROXY_PROBE_SECONDS
            # Probe now, so that a repeated request gets a result.
            unknown[0].schedule_probe()
        return ProbeResponse(reached, relayed)


def _is_core(peer: PeerClient) -> bool:
    return peer.certificate is not None and peer.certificate.role is Role.CORE


def _evaluate(
    site: str,
    reports: Mapping[PeerClient, ProbeResponse],
    previous: SiteLiveness | None,
) -> SiteLiveness:
    """Decide whether an unreachable site is suspect or down.

    :param reports: for each peer that responded, which sites it reaches
    :param previous: the result of the previous indirect probe, if any
    """
    witnesses = [peer for peer in reports if site in reports[peer].reached]
    cores = [*filter(_is_core, witnesses)]
    for relays, reaching in (
        (1, [peer for peer in cores if reports[peer].reached[site]]),
        (2, [peer for peer in cores if site in reports[peer].relayed]),
        (0, [peer for peer in witnesses if reports[peer].reached[site]]),
    ):
        if reaching:
            return SiteLiveness(
                LivenessState.SUSPECT, reaching[0].site, relays
            )
    if witnesses:
        return SiteLiveness(LivenessState.DOWN)
    if reports and previous is not None:
        return previous  # no peer had information
    return SiteLiveness(LivenessState.SUSPECT)
