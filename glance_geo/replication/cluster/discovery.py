# SPDX-License-Identifier: Apache-2.0
"""Discovers trusted sites and their addresses from the replicated site
records.

A new site thus becomes known everywhere without a restart or a change of the
``peers`` option.

A record may contain a wrong address or name a site that does not exist. Like
any peer, the responder must present the expected site's certificate. Only a
few new sites are contacted at a time, so that they cannot delay other work.
"""

import itertools
import logging
import threading
from collections.abc import Mapping
from typing import NamedTuple

from glance_geo.core.topology import Address
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.runtime.runtime import Runtime

LOG = logging.getLogger(__name__)


class _Called(NamedTuple):
    address: Address
    at: float


MAX_DISCOVERED_SITES = 1024
"""Maximum number of discovered sites, in addition to those in ``peers``."""
_POLL_SECONDS = 30.0
_DEBOUNCE_SECONDS = 5.0
# Maximum number of new sites being contacted at once, and the delay before the
# next batch.
_UNTRIED = 8
_NEXT_SECONDS = 1.0


def select_peers(
    trusted: Mapping[str, str], addresses: Mapping[str, Address], limit: int
) -> dict[str, Address]:
    """Choose up to ``limit`` discovered sites as peers.

    :param trusted: maps each trusted site to the site that vouches for it
    :param addresses: the advertised addresses; sites without one are skipped
    :returns: the address of each chosen site
    """
    known = (site for site in trusted if site in addresses)
    return {site: addresses[site] for site in itertools.islice(known, limit)}


class Discovery:
    """Adds newly trusted sites as peers, and removes retired or untrusted
    ones.

    :param admission: provides the trusted sites and their addresses
    :param peers: the peers; the initially configured ones are never changed
    :param connect: creates the client for a site and address
    :param interval: seconds between record exchanges with a peer
    :ivar task: runs the passes; wake it after records were received
    """

    def __init__(
        self,
        runtime: Runtime,
        admission: Admission,
        peers: PeerTable,
        connect: Connect,
        interval: float,
    ):
        self._clock = runtime.clock
        self._fixed = {peers.site, *peers}
        # Protects ``_callers``, to which request threads add entries.
        self._lock = threading.Lock()
        self._callers: dict[str, _Called] = {}
        self._admission = admission
        self._peers = peers
        self._connect = connect
        self._discovered: dict[str, Address] = {}
        self._interval = min(_POLL_SECONDS, 3 * interval)
        self.task = runtime.task(
            'discovery', self._run, debounce=min(_DEBOUNCE_SECONDS, interval)
        )

    def called(self, site: str, address: Address) -> None:
        """Record the address that a trusted site advertised in a request."""
        if site not in self._fixed:
            with self._lock:
                self._callers[site] = _Called(address, self._clock.monotonic())
            if self._discovered.get(site) != address and not self._has_node(
                site, address
            ):
                self.task.wake()

    def _has_node(self, site: str, address: Address) -> bool:
        """Return True if the address belongs to a node of a multi-node
        site.
        """
        return address in self._admission.reached(site)

    def _called(self) -> dict[str, Address]:
        """Return the addresses that recent callers advertised.

        They take precedence over the records, because the current record of a
        new or moved site cannot be pulled until the site is reached.
        """
        since = self._clock.monotonic() - 2 * self._interval
        with self._lock:
            self._callers = {
                site: call
                for site, call in self._callers.items()
                if call.at >= since
            }
            return {site: call.address for site, call in self._callers.items()}

    def _run(self) -> float:
        return self._interval if self.run_once() else _NEXT_SECONDS

    def run_once(self) -> bool:
        """Add and remove peers to match the site records. Idempotent, but not
        thread-safe.

        :returns: False if more sites remain to be added in a later pass
        """
        trusted = self._admission.refresh()
        selected = select_peers(
            trusted,
            {
                site: address
                for site, address in {
                    **self._admission.addresses,
                    **self._called(),
                }.items()
                if site not in self._fixed
                and site not in self._admission.retired
            },
            MAX_DISCOVERED_SITES,
        )
        removed = [
            site
            for site, address in self._discovered.items()
            if selected.get(site) != address
            and not (site in selected and self._has_node(site, address))
        ]
        for site in removed:
            LOG.info(
                'Removed site %s at %s from the peers: it has moved, is '
                'retired or is no longer trusted',
                site,
                self._discovered.pop(site),
            )
            self._peers.remove(site)
        new = [site for site in selected if site not in self._discovered]
        free_slots = _UNTRIED - sum(
            self._peers[site].reachable is None for site in self._discovered
        )
        for site in new[: max(0, free_slots)]:
            LOG.info(
                'Discovered site %s at %s, admitted by site %s',
                site,
                selected[site],
                trusted[site],
            )
            self._discovered[site] = selected[site]
            self._peers.add(self._connect(site, selected[site]))
        if removed or new:
            self._admission.expect(
                (peer.site, peer.client.host) for peer in self._peers.values()
            )
        return len(new) <= max(0, free_slots)
