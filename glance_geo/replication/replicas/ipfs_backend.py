# SPDX-License-Identifier: Apache-2.0
"""The agent's part in IPFS: pins, publications, and how the nodes are."""

from __future__ import annotations

import dataclasses
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core.interfaces.sources import Candidate, ChunkProvider
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.replicas.attempts import Attempt
from glance_geo.replication.replicas.pins import PinHolder
from glance_geo.replication.replicas.publisher import Publisher
from glance_geo.replication.runtime.worker import Worker

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

_PROBE_SECONDS = 10.0

Probe = Callable[[], dict[str, Any]]


class Swarm:
    """What a node's agent does with IPFS.

    :param pins: for an ``ipfs`` store, if there is one
    :param publisher: for a ``geo`` store that offers its chunks
    :param chunks: for a ``geo`` store, where chunks may come from
    :param prefer: whether they are asked for there first
    :param probes: store -> tells how its node of IPFS is
    """

    def __init__(
        self,
        pins: PinHolder | None = None,
        publisher: Publisher | None = None,
        chunks: ChunkProvider | None = None,
        prefer: bool = False,
        probes: Mapping[str, Probe] | None = None,
    ):
        self._pins = pins
        self._publisher = publisher
        self._chunks = chunks
        self._prefer = prefer
        self._probes = probes or {}
        self._nodes: dict[str, dict[str, Any]] = {}
        self._watch = Worker('ipfs', self._probe_all)

    def start(self) -> None:
        if self._probes:
            self._watch.start()

    def stop(self) -> None:
        self._watch.stop()

    @property
    def holders(self) -> Sequence[PinHolder | Publisher]:
        """What follows the records of images."""
        return [
            part for part in (self._pins, self._publisher) if part is not None
        ]

    # -- news -------------------------------------------------------------
    def held(self, image: str) -> None:
        """What is here of an image's chunks changed."""
        if self._publisher is not None:
            self._publisher.held(image)

    def hurry(self) -> None:
        """Try soon again what failed: somebody answers that did not."""
        for holder in self.holders:
            holder.hurry()

    def tidy_soon(self) -> None:
        for holder in self.holders:
            holder.tidy_soon()

    def tidy(self) -> None:
        """Give up, now, what no image refers to any more."""
        if self._pins is not None:
            self._pins.tidy()
        self.tidy_soon()

    # -- chunks -----------------------------------------------------------
    def measure(
        self, measured: Callable[[ChunkProvider], ChunkProvider]
    ) -> None:
        """Have it counted what comes from there.

        :param measured: returns a provider that does
        """
        if self._chunks is not None:
            self._chunks = measured(self._chunks)

    @property
    def has_chunks(self) -> bool:
        """Whether chunks may come from the swarm."""
        return self._chunks is not None

    def with_peers(
        self, peers: Sequence[ChunkProvider]
    ) -> Sequence[ChunkProvider]:
        """Return whom to ask for chunks, best first."""
        if self._chunks is None:
            return peers
        return (
            [self._chunks, *peers] if self._prefer else [*peers, self._chunks]
        )

    def with_candidates(
        self, peers: Sequence[Candidate]
    ) -> Sequence[Candidate]:
        """Return the same, and how much each has."""
        if self._chunks is None:
            return peers
        # Peers are asked for what a preferred swarm has not.
        standing = SourceRank.SAME_SITE if self._prefer else None
        own = Candidate(self._chunks.label, self._chunks, standing)
        return [own, *peers] if self._prefer else [*peers, own]

    # -- telling ----------------------------------------------------------
    @property
    def workers(self) -> Sequence[Worker]:
        """What watches its nodes; the follower has its holders' own."""
        return [self._watch] if self._probes else []

    def _probe_all(self) -> float:
        for store, probe in self._probes.items():
            before = self._nodes.get(store)
            found = self._nodes[store] = _probed(store, probe)
            if found['reachable'] and not (before or found)['reachable']:
                self.hurry()
        return _PROBE_SECONDS

    def attempts(self) -> dict[str, Attempt]:
        """Return how it goes with the images that are to be pinned here."""
        return {} if self._pins is None else self._pins.attempts.states()

    def holdings(self, image: str) -> list[dict[str, Any]]:
        """Return what is on its way of an image at this moment."""
        return [] if self._pins is None else self._pins.holdings(image)

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of IPFS."""
        found: dict[str, Any] = {}
        if self._probes:
            found['traffic'] = 'unmetered'
            found['nodes'] = dict(self._nodes)
        if self._pins is not None:
            found['pins'] = {
                'store': self._pins.store,
                **dataclasses.asdict(self._pins.state),
                'pinning': {
                    image: its.error or str(its.state)
                    for image, its in self.attempts().items()
                },
            }
        if self._publisher is not None:
            found.update(self._publisher.state())
        return found


def _probed(store: str, probe: Probe) -> dict[str, Any]:
    work = f'IPFS node of store {store}'
    try:
        found = {'reachable': True, 'error': None, **probe()}
    except Exception as error:
        # Whatever it is, the other nodes are looked after.
        INCIDENTS.failed(work, error)
        return {
            'reachable': False,
            'error': str(error) or type(error).__name__,
        }
    INCIDENTS.succeeded(work)
    return {**found, 'probed': int(time.time())}
