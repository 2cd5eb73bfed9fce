# SPDX-License-Identifier: Apache-2.0
"""Tells glance-api whether a download waits for a slow or for a dead link.

A request for data fails only after ``peer_timeout``. A probe shows much sooner
that a link is down, also while a bandwidth limit holds the data back.
"""

import collections
from collections.abc import Callable, Mapping

from glance_geo.core import errors
from glance_geo.core.transfer.silence import Silence
from glance_geo.replication.cluster.peers import Peer
from glance_geo.replication.replicas.sources import SourceResolver
from glance_geo.replication.rpc.local_messages import (
    StallRequest,
    StallResponse,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import Clock

_SILENT_SECONDS = 2.0
# A probe on a new connection takes three round trips.
_ROUND_TRIPS = 4
_PROBE_SECONDS = 0.5
# The best sources of an image; an image may have hundreds.
_WATCHED_NODES = 8


class StallDetector:
    """Watches the sources of images while glance-api asks about them.

    :param check_pause: given a site and an image ID, raises TransferPaused if
        an operator has paused their transfers
    """

    def __init__(
        self,
        clock: Clock,
        sources: SourceResolver,
        peers: Mapping[str, Peer],
        check_pause: Callable[[str, str], None],
    ):
        self._check_pause = check_pause
        self._clock = clock
        self._sources = sources
        self._peers = peers
        self._silences: dict[str, Silence] = collections.defaultdict(Silence)

    def check(self, request: StallRequest) -> StallResponse:
        """Report whether all sources of an image are paused, or have been
        silent for two seconds. Never waits, so callers must poll.
        """
        nodes = self._sources.holders(request.image, request.manifest)
        is_silent = [
            self._is_paused(node, request.image) or self._is_silent(node)
            for node in nodes[:_WATCHED_NODES]
        ]
        return StallResponse(bool(nodes) and all(is_silent))

    def _is_paused(self, node: PeerClient, image: str) -> bool:
        try:
            self._check_pause(node.site, image)
        except errors.TransferPaused:
            return True
        return False

    def _is_silent(self, node: PeerClient) -> bool:
        now, peer = self._clock.monotonic(), self._peers.get(node.site)
        silence = self._silences[node.label].observe(
            (node.bytes_received, peer and peer.answered), now
        )
        if peer and now - peer.tried >= _PROBE_SECONDS:
            peer.schedule_probe()
        return silence >= _SILENT_SECONDS + _ROUND_TRIPS * (node.rtt or 0.0)
