# SPDX-License-Identifier: Apache-2.0
"""Finds the other sites by what the records tell: who is let in, and where
each says that it is reached. So a new site is known everywhere without a
change of ``peers`` or a restart.

A record may tell a wrong address, or name a site that is none. Whoever answers
has to show the certificate of the site that was meant, as every peer; those
that never answered are few at a time, so that nothing else waits for them.
"""

import itertools
import logging
import time
from collections.abc import Mapping
from typing import NamedTuple

from glance_geo.core.topology import Address
from glance_geo.replication.cluster.admission import Admission
from glance_geo.replication.rpc.node_clients import Connect
from glance_geo.replication.runtime.worker import Worker
from glance_geo.replication.sync.gossip import PeerSyncs

LOG = logging.getLogger(__name__)


class _Called(NamedTuple):
    address: Address
    at: float


MOST = 1024
"""How many sites are found, beside those in ``peers``."""
_LOOK_SECONDS = 30.0
_GATHER_SECONDS = 5.0
# How many are tried at a time that have not answered yet, and how soon the
# next ones are.
_UNTRIED = 8
_NEXT_SECONDS = 1.0


def chosen(
    let_in: Mapping[str, str], addresses: Mapping[str, Address], most: int
) -> dict[str, Address]:
    """Return the sites that become peers, with their addresses.

    If there are too many, each site that let some in has as many of them as
    the others have: one that makes up sites displaces its own.

    :param let_in: site -> the one that names it
    :param addresses: of those that say theirs
    """
    by_teller: dict[str, list[str]] = {}
    for site, teller in let_in.items():
        if site in addresses:
            by_teller.setdefault(teller, []).append(site)
    in_turn = (
        site
        for turn in itertools.zip_longest(*by_teller.values())
        for site in turn
        if site is not None
    )
    return {site: addresses[site] for site in itertools.islice(in_turn, most)}


class Discovery:
    """Makes peers of the sites that are found, and drops those that are
    retired or shut out, in a thread of its own.

    :param admission: knows who is let in
    :param syncs: the peers; those that it has at first are never changed
    :param connect: makes the clients
    :param interval: seconds between exchanges of records with a peer
    """

    def __init__(
        self,
        site: str,
        admission: Admission,
        syncs: PeerSyncs,
        connect: Connect,
        interval: float,
    ):
        self._fixed = {site, *syncs}
        self._callers: dict[str, _Called] = {}
        self._admission = admission
        self._syncs = syncs
        self._connect = connect
        self._found: dict[str, Address] = {}
        self._interval = min(_LOOK_SECONDS, 3 * interval)
        self.worker = Worker(
            'discovery', self._run, debounce=min(_GATHER_SECONDS, interval)
        )

    def start(self) -> None:
        self.worker.start()

    def stop(self) -> None:
        self.worker.stop()

    def look_soon(self) -> None:
        """Records changed: there may be another site."""
        self.worker.wake()

    def called(self, site: str, address: Address) -> None:
        """A site that is let in called, and says where it is."""
        if site not in self._fixed:
            self._callers[site] = _Called(address, time.monotonic())
            if self._found.get(site) != address and not self._has_node(
                site, address
            ):
                self.worker.wake()

    def _has_node(self, site: str, address: Address) -> bool:
        """Say whether one of a site's several nodes is at an address."""
        return address in self._admission.reached(site)

    def _called(self) -> dict[str, Address]:
        """Return where those are that called of late. They know it best: the
        record of one that is new, or was moved, can't be had before it is
        reached."""
        since = time.monotonic() - 2 * self._interval
        calls = self._callers.copy()  # others go on to call
        for site in [site for site, call in calls.items() if call.at < since]:
            del calls[site], self._callers[site]
        return {site: call.address for site, call in calls.items()}

    def _run(self) -> float:
        return self._interval if self.once() else _NEXT_SECONDS

    def once(self) -> bool:
        """Let the peers be those that the records tell; say whether they all
        are. May be repeated, by one thread."""
        let_in = self._admission.look()
        wanted = chosen(
            let_in,
            {
                site: address
                for site, address in {
                    **self._admission.addresses,
                    **self._called(),
                }.items()
                if site not in self._fixed
                and site not in self._admission.retired
            },
            MOST,
        )
        gone = [
            site
            for site, address in self._found.items()
            if wanted.get(site) != address
            and not (site in wanted and self._has_node(site, address))
        ]
        for site in gone:
            LOG.info(
                'Site %s is not asked at %s any more',
                site,
                self._found.pop(site),
            )
            self._syncs.remove(site)
        new = [site for site in wanted if site not in self._found]
        room = _UNTRIED - sum(
            self._syncs[site].reachable is None for site in self._found
        )
        for site in new[: max(0, room)]:
            LOG.info(
                'Site %s is at %s; site %s lets it in',
                site,
                wanted[site],
                let_in[site],
            )
            self._found[site] = wanted[site]
            self._syncs.add(self._connect(site, wanted[site]))
            # Once, partner or not: it makes room for the next when it is known
            # whether it answers, and can be a near one once it is measured.
            self._syncs[site].pull_soon()
        if gone or new:
            self._admission.expect(
                (sync.peer.site, sync.peer.host)
                for sync in self._syncs.values()
            )
        return len(new) <= max(0, room)
