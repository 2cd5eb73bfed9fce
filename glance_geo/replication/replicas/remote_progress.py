# SPDX-License-Identifier: Apache-2.0
"""How far an image is at this moment, at every node: what comes there is asked
of their agents while somebody here wants to know.

Records tell it in steps, and to all sites: nobody would pay for more of that.
"""

import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from typing import Any, NamedTuple

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import PULL_STATES, State
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.records import fields
from glance_geo.core.transfer.stats import TransferStats
from glance_geo.replication.cluster.membership import NODES_MAXIMUM
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.progress import Underway
from glance_geo.replication.rpc.node_clients import NodeClients
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.peer_sync import PeerSync

CALL = '/v1/progress'
# So long is waited for answers: what comes later is shown the next time.
_WAIT_SECONDS = 1.0
_AT_ONCE = 8
# How many sites are asked about one image, and how often: more seldom where
# nothing comes.
_ASKED_MAXIMUM = 64
_MOVING_SECONDS = 1.5
_RESTING_SECONDS = 10.0
_SILENT_SECONDS = 60.0
# What an image took is of interest when it has just come.
_LATELY_SECONDS = 600
# Of the stores of a node, each has some.
_HOLDINGS_MAXIMUM = 8 * NODES_MAXIMUM

Holdings = Sequence[Mapping[str, Any]]


class _Said(NamedTuple):
    """What an agent said.

    :ivar until: when to ask it again
    """

    holdings: Holdings
    until: float


class Watching:
    """Answers how far an image is. Safe for several threads.

    :param underway: what is here
    :param syncs: site -> how it answers the exchange of records
    :param nodes: the others of this site
    :ivar missing: says which copies an image lacks; None: none
    """

    def __init__(
        self,
        site: str,
        log: RecordReader,
        underway: Underway,
        syncs: Mapping[str, PeerSync],
        nodes: NodeClients,
    ):
        self._site = site
        self._log = log
        self._underway = underway
        self._syncs = syncs
        self._nodes = nodes
        self.missing: Callable[[str], str | None] = lambda image: None
        self._lock = threading.Lock()
        self._said: dict[tuple[str, str], _Said] = {}
        self._asking: set[tuple[str, str]] = set()
        self._pool = futures.ThreadPoolExecutor(
            _AT_ONCE, thread_name_prefix='watching'
        )

    def stop(self) -> None:
        self._pool.shutdown(wait=False, cancel_futures=True)

    # -- answering --------------------------------------------------------
    def everywhere(self, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Tell a command of ``holdings`` at this moment, and which sites are
        ``away``."""
        image = asked['image']
        away = {
            site
            for site, sync in list(self._syncs.items())
            if sync.reachable is False
        }
        peers = {
            site: self._syncs[site].peer
            for site in self._fetching(image)
            if site in self._syncs and site not in away
        }
        return {
            'holdings': [
                *self._underway.holdings(image),
                *self._ask(
                    image,
                    {
                        **self._beside(),
                        **dict(list(peers.items())[:_ASKED_MAXIMUM]),
                    },
                    _WAIT_SECONDS,
                ),
            ],
            'away': sorted(away),
            'missing': self.missing(image),
        }

    def answer(self, caller: str, asked: Mapping[str, Any]) -> dict[str, Any]:
        """Tell another node of ``holdings`` here; another site, of those of
        all nodes of this one.

        :raises PeerMisbehaved: it names no image
        """
        image = asked.get('image')
        if not fields.is_name(image):
            raise errors.PeerMisbehaved('image is missing or malformed')
        assert isinstance(image, str)
        return {
            'holdings': [
                *self._underway.holdings(image),
                # Nobody who answers waits for others: they are known by the
                # next time.
                *(
                    ()
                    if caller == self._site
                    else self._ask(image, self._beside(), 0.0)
                ),
            ]
        }

    def _beside(self) -> dict[str, PeerClient]:
        return {
            str(node): its for node, its in self._nodes.same_site().items()
        }

    def _fetching(self, image: str) -> Iterator[str]:
        """Yield the other sites to which some of an image may be coming, or
        came of late, as far as they told."""
        record = self._log.get('image', image)
        if record is None:
            return
        lately = time.time_ns() // 1000 - _LATELY_SECONDS * 1_000_000
        for place in replica_status.of_image(
            self._log,
            read_image_info(record),
            replica_status.members(self._log, self._syncs),
        ):
            its = place.progress
            if place.site != self._site and (
                its.state in (*PULL_STATES, State.PARTIAL)
                or its.state is State.COMPLETE
                and its.source
                and (its.since or 0) > lately
            ):
                yield place.site

    # -- asking -----------------------------------------------------------
    def _ask(
        self, image: str, peers: Mapping[str, PeerClient], wait: float
    ) -> Holdings:
        """Return what some agents say, or said a moment ago.

        :param wait: for so many seconds at most
        """
        keys = {(image, name): peer for name, peer in peers.items()}
        now = time.monotonic()
        with self._lock:
            self._said = {
                key: said
                for key, said in self._said.items()
                if now < said.until + _SILENT_SECONDS
            }
            due = [
                key
                for key in keys.keys() - self._asking
                if key not in self._said or now >= self._said[key].until
            ]
            self._asking.update(due)
        futures.wait(
            [self._pool.submit(self._ask_one, key, keys[key]) for key in due],
            wait,
        )
        with self._lock:
            return [
                holding
                for key in keys
                if key in self._said
                for holding in self._said[key].holdings
            ]

    def _ask_one(self, key: tuple[str, str], peer: PeerClient) -> None:
        holdings: Holdings = ()
        seconds = _SILENT_SECONDS
        try:
            found = peer.ask(CALL, {'image': key[0]}).get('holdings')
            holdings = _checked(found, key[0], peer.site)
            seconds = (
                _RESTING_SECONDS
                if holdings and all(map(_rests, holdings))
                else _MOVING_SECONDS
            )
        except errors.GeoError:
            pass  # live progress is optional, and the peer may be down
        finally:
            with self._lock:
                self._said[key] = _Said(holdings, time.monotonic() + seconds)
                self._asking.discard(key)


def _rests(holding: Mapping[str, Any]) -> bool:
    """Say whether nothing comes, nor is about to: it is asked of those alone
    who want an image, or have some of it."""
    movement = TransferStats.from_wire(holding.get('movement'))
    state = (holding.get('pull') or {}).get('state')
    return not (movement and movement.sources) and (
        state in (State.FAILED, State.DOES_NOT_FIT)
        or (state is None and bool(holding['here']))
    )


def _checked(found: object, image: str, site: str) -> Holdings:
    """Return holdings that another site told.

    :raises PeerMisbehaved: they make no sense, or are not its own
    """
    if (
        not isinstance(found, list)
        or len(found) > _HOLDINGS_MAXIMUM
        or not all(
            each
            and fields.is_value('holding', 'holding', each)
            and (each['image'], each['site']) == (image, site)
            and each['node'].startswith(f'{site}/')
            for each in found
        )
    ):
        raise errors.PeerMisbehaved('holdings are missing or malformed')
    return found
