# SPDX-License-Identifier: Apache-2.0
"""Combines the agent's IPFS features: pins, publishing and health probes."""

from __future__ import annotations

import dataclasses
import logging
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core.interfaces.sources import Candidate, ChunkProvider
from glance_geo.core.replicas.model import Replica
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.replication.replicas.fetch_queue import FetchStatus
from glance_geo.replication.replicas.pins import PinBackend
from glance_geo.replication.replicas.publisher import ReplicaPublisher
from glance_geo.replication.runtime.worker import Worker

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

_PROBE_SECONDS = 10.0

Probe = Callable[[], dict[str, Any]]


class IPFSBackend:
    """The agent's entry point to its optional IPFS features.

    Each feature is disabled if its argument is None.

    :param pins: pins the image files of an ``ipfs`` store
    :param publisher: publishes the chunks of a ``geo`` store to IPFS
    :param chunks: fetches chunks for a ``geo`` store from IPFS
    :param prefer: try IPFS before peer sites when fetching chunks
    :param probes: store name -> function that returns its IPFS node's status
    """

    def __init__(
        self,
        pins: PinBackend | None = None,
        publisher: ReplicaPublisher | None = None,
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
        """Start probing the health of the configured IPFS nodes, if any."""
        if self._probes:
            self._watch.start()

    def stop(self) -> None:
        """Stop probing the health of the IPFS nodes."""
        self._watch.stop()

    @property
    def controllers(self) -> Sequence[PinBackend | ReplicaPublisher]:
        """The enabled IPFS components that must be notified of image
        changes.
        """
        return [
            part for part in (self._pins, self._publisher) if part is not None
        ]

    # -- change notifications ---------------------------------------------
    def replica_changed(self, image: str) -> None:
        """Notify the IPFS publisher, if any, that an image's local chunks
        changed.
        """
        if self._publisher is not None:
            self._publisher.replica_changed(image)

    def retry_now(self) -> None:
        """Retry failed IPFS pins and publications soon, such as after a
        reconnect.
        """
        for controller in self.controllers:
            controller.retry_now()

    def reconcile_soon(self) -> None:
        """Schedule a check of the data in IPFS against the image metadata.

        The check runs in the background, and corrects both the pinned image
        files and the chunks published to IPFS.
        """
        for controller in self.controllers:
            controller.reconcile_soon()

    def reconcile(self) -> None:
        """Bring the data in IPFS in line with the image metadata.

        Pins that no image needs are removed now. A full check of the pinned
        image files and the published chunks follows in the background.
        """
        if self._pins is not None:
            self._pins.reconcile()
        self.reconcile_soon()

    # -- chunks -----------------------------------------------------------
    def instrument_provider(
        self, wrap: Callable[[ChunkProvider], ChunkProvider]
    ) -> None:
        """Wrap the IPFS chunk provider so that its traffic is counted.

        Does nothing if this node does not fetch chunks from IPFS.

        :param wrap: takes a provider and returns the instrumented provider
        """
        if self._chunks is not None:
            self._chunks = wrap(self._chunks)

    @property
    def has_chunks(self) -> bool:
        """Whether this node is configured to fetch chunks from IPFS."""
        return self._chunks is not None

    def with_peers(
        self, peers: Sequence[ChunkProvider]
    ) -> Sequence[ChunkProvider]:
        """Return the chunk providers in ``peers`` plus IPFS, if it is enabled.

        IPFS comes first if it is preferred, and otherwise last.
        """
        if self._chunks is None:
            return peers
        return (
            [self._chunks, *peers] if self._prefer else [*peers, self._chunks]
        )

    def with_candidates(
        self, peers: Sequence[Candidate]
    ) -> Sequence[Candidate]:
        """Return the download sources in ``peers`` plus IPFS, if it is
        enabled.

        If IPFS is preferred, it comes first and is ranked like a node of this
        site. Otherwise it comes last.
        """
        if self._chunks is None:
            return peers
        # If IPFS is preferred, peers serve only the chunks that it lacks.
        rank = SourceRank.SAME_SITE if self._prefer else None
        ipfs_source = Candidate(self._chunks.label, self._chunks, rank)
        return [ipfs_source, *peers] if self._prefer else [*peers, ipfs_source]

    # -- status -----------------------------------------------------------
    @property
    def workers(self) -> Sequence[Worker]:
        """The IPFS health probe worker, if any IPFS node is configured.

        The image watcher owns the workers that pin and publish.
        """
        return [self._watch] if self._probes else []

    def _probe_all(self) -> float:
        for store, probe in self._probes.items():
            before = self._nodes.get(store)
            node_status = self._nodes[store] = _run_probe(store, probe)
            if (
                node_status['reachable']
                and not (before or node_status)['reachable']
            ):
                self.retry_now()
        return _PROBE_SECONDS

    def attempts(self) -> dict[str, FetchStatus]:
        """Return image ID -> state of its unfinished IPFS pin."""
        pins = {} if self._pins is None else self._pins.attempts.states()
        return {
            image: FetchStatus(pin.state, pin.since, pin.error, pin.brief)
            for image, pin in pins.items()
        }

    def current_reports(self, image: str) -> list[Replica]:
        """Describe the progress of pinning an image in IPFS at this site.

        :returns: a list with one report of the replica's state and the pin
            attempt; empty if the image has no unfinished pin
        """
        return [] if self._pins is None else self._pins.current_reports(image)

    def status(self) -> dict[str, Any]:
        """Return the IPFS section of the agent status: nodes, pins and
        publications.
        """
        fields: dict[str, Any] = {}
        if self._probes:
            fields['traffic'] = 'unmetered'
            fields['nodes'] = dict(self._nodes)
        if self._pins is not None:
            fields['pins'] = {
                'store': self._pins.store,
                **dataclasses.asdict(self._pins.state),
                'pinning': {
                    image: attempt.error or str(attempt.state)
                    for image, attempt in self.attempts().items()
                },
            }
        if self._publisher is not None:
            fields.update(self._publisher.state())
        return fields


def _run_probe(store: str, probe: Probe) -> dict[str, Any]:
    task = f'Health check of the IPFS node of store {store}'
    try:
        node_status = {'reachable': True, 'error': None, **probe()}
    except Exception as error:
        # No error may prevent the other nodes from being probed.
        INCIDENTS.failed(task, error)
        return {
            'reachable': False,
            'error': str(error) or type(error).__name__,
        }
    INCIDENTS.succeeded(task)
    return {**node_status, 'probed': int(time.time())}
