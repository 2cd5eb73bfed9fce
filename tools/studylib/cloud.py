# SPDX-License-Identifier: Apache-2.0
"""A cloud of simulated sites that start with identical records."""

import dataclasses
import random
import uuid
from collections.abc import Callable
from typing import Any

from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.records import stability_rounds, vectors
from glance_geo.core.records.record import Context, Record
from glance_geo.core.records.stability_rounds import RoundEntry, RoundHistory
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import stability_rounds as round_notes
from glance_geo.db.records.local_state import ROUND
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster.site_record import (
    LocalNode,
    SiteRecordPublisher,
)
from glance_geo.replication.sync.peer_sync import Intervals
from studylib.clock import Clock
from studylib.layers import BaseLayer, LayeredBackend, SharedLayeredBackend
from studylib.network import Network, nodes_of
from studylib.sites import Site

Progress = Callable[[str], None]
# Number of sites that each site vouches for. The others discover a new site
# through them.
_NAMED = 3


def image(number: int) -> dict[str, Any]:
    """Return image fields of realistic number and size."""
    return {
        'name': f'image-{number}',
        'owner': f'{number % 50:032x}',
        'visibility': 'private',
        'disk_format': 'qcow2',
        'container_format': 'bare',
        'created_at': 1_790_000_000_000_000 + number,
        'updated_at': 1_790_000_000_000_000 + number,
        'min_disk': 0,
        'min_ram': 0,
        'protected': False,
        'data': {'status': 'queued'},
    }


def creation(number: int) -> Callable[[Any], dict[str, Any]]:
    """Return a change function that creates an image."""
    return lambda present: image(number)


def _announce(
    records: RecordStore, site: str, nodes: int, named: list[str]
) -> None:
    """Write the site record, as the site's first node would."""
    addresses = nodes_of(site, nodes)
    first, address = next(iter(addresses.items()))
    SiteRecordPublisher(
        LocalNode(
            site,
            first,
            '',
            lambda: address if nodes > 1 else None,
            lambda: 0,
            None,
        ),
        records,
        named,
        lambda: {
            name: Node(node_address)
            for name, node_address in addresses.items()
        },
        lambda address: None,
    ).announce()


class Cloud:
    """Simulated sites at random positions, each with all records.

    Use it inside ``clock.ticking()``.

    :param records: total number of images
    :param awaited: number of additional sites that may join later
    :param nodes: number of nodes per site
    :ivar sites: the sites by name
    :ivar awaited: names of the sites that may join later
    """

    def __init__(
        self,
        count: int,
        records: int,
        seed: int,
        progress: Progress,
        intervals: Intervals | None = None,
        awaited: int = 0,
        nodes: int = 1,
    ):
        self._nodes = nodes
        self.rng = random.Random(seed)
        self.clock = Clock(seed)
        self.intervals = intervals or Intervals()
        self._progress = progress
        self.names = [f's{number:03}' for number in range(count)]
        self.awaited = [f'new{number}' for number in range(awaited)]
        self.network = Network(
            self.clock,
            {
                name: (self.rng.random(), self.rng.random())
                for name in self.names + self.awaited
            },
        )
        self._base = BaseLayer()
        with self.clock.ticking():
            origins, vector = self._write_common_records(records // count)
            self.sites = {
                name: self._site(
                    name, self._new_backend(self._base, origins[name])
                )
                for name in self.names
            }
            self._settle(vector)

    def _write_common_records(
        self, images: int
    ) -> tuple[dict[str, MemoryBackend], Context]:
        """Write each site's share of the common records."""
        collected = RecordStore(self._base, 'all')
        origins, vector = {}, {}
        for place, name in enumerate(self.names):
            self._progress(
                f'writing records of site {place} of {len(self.names)}'
            )
            backend = MemoryBackend()
            origin = RecordStore(backend, name)
            _announce(origin, name, self._nodes, self._listed_peers(name))
            for number in range(place * images, (place + 1) * images):
                origin.create('image', str(uuid.uuid4()), creation(number))
            for record in origin.replication.newer({}):
                assert isinstance(record, Record)
                collected.merge(record)
            origins[name] = backend
            vector[origin.replication.incarnation] = (
                origin.backend.last_number()
            )
        return origins, vector

    def _new_backend(
        self, base: BaseLayer, origin: MemoryBackend
    ) -> LayeredBackend:
        if self._nodes == 1:
            return LayeredBackend(base, origin)
        return SharedLayeredBackend(base, origin, self.clock)

    def _listed_peers(self, name: str) -> list[str]:
        """Return the sites that a site vouches for."""
        place = self.names.index(name) + 1 if name in self.names else 0
        return (self.names * 2)[place : place + _NAMED]

    def others(self, name: str) -> list[str]:
        """Return the names of all sites except ``name``."""
        return [each for each in self.names + self.awaited if each != name]

    def _site(self, name: str, backend: LayeredBackend) -> Site:
        return Site(
            name,
            self._nodes,
            backend,
            self.network,
            self.clock,
            self.others(name),
            self._listed_peers(name),
            self.intervals,
        )

    def start_site(
        self, name: str, backend: LayeredBackend | None = None
    ) -> None:
        """Start a site's agents on a backend, or on an empty one if None."""
        if backend is None:
            backend = self._new_backend(BaseLayer(), MemoryBackend())
        self.sites[name] = self._site(name, backend)
        self.sites[name].start()

    def _settle(self, vector: Context) -> None:
        """Put all sites into the converged state that follows an idle hour."""
        history = RoundHistory()
        for name in self.names:
            history = stability_rounds.advance(
                RoundHistory(history.current),
                None,
                RoundEntry(name, vector, {}),
                self.names,
                may_start=history.current is None,
            )
        assert history.current is not None and history.done is not None
        completed = dataclasses.replace(
            history.current, informed=frozenset(self.names)
        )
        note = round_notes._encode_history(
            RoundHistory(
                completed, completed, completed.id, vectors.digest(vector)
            )
        )
        for place, site in enumerate(self.sites.values()):
            self._progress(f'site {place} of {len(self.sites)}')
            site.records.replication.advance(vector)
            site.records.local_state.change(ROUND, lambda _: note)
            for node in site.nodes:
                node.preload(vector, completed)

    def start(self) -> None:
        """Start all agents, at random times within one sync interval."""
        for site in self.sites.values():
            for node in site.nodes:
                node.serve()
            self.clock.after(
                self.rng.random() * self.intervals.sync, site.start
            )
