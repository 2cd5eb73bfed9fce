# SPDX-License-Identifier: Apache-2.0
"""A cloud of complete agents on a simulated clock and network.

Each site has a real ``Agent``, built by the same constructor as in production,
with a real record store and a chunk store on disk. Only time, the network and
signatures are simulated, so a seed determines the whole history.
"""

import contextlib
import dataclasses
import io
import itertools
import random
import uuid
from concurrent.futures import Executor, Future

import pytest
from geolab import uploads
from studylib.clock import Clock, Process
from studylib.network import Network, SimulatedTransport
from studylib.sites import SimulatedSigner

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.topology import Address, node_name
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.replicas.chunk_backend import ReplicaSettings
from glance_geo.replication.settings import AgentSettings
from glance_geo.store import download
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader
from glance_geo.store.upload import upload

ZONES = {'paris': 'west', 'rennes': 'west', 'nantes': 'east', 'brest': 'east'}
"""The zone of each site."""

_PLACES = {
    'paris': (0.5, 0.5),
    'rennes': (0.2, 0.5),
    'nantes': (0.25, 0.2),
    'brest': (0.0, 0.55),
}
_PORT = 9494


class InlineExecutor(Executor):
    """Replaces the threads of an ``ImageReader``, which cannot wait in
    simulated time."""

    def __init__(self, *arguments, **options):
        pass

    def submit(self, function, /, *arguments):
        future = Future()
        try:
            future.set_result(function(*arguments))
        except errors.GeoError as error:
            future.set_exception(error)
        return future


@dataclasses.dataclass
class Image:
    """An image whose upload was acknowledged."""

    id: str
    data: bytes = dataclasses.field(repr=False)
    manifest: bytes = dataclasses.field(repr=False)
    chunks: list[bytes] = dataclasses.field(repr=False)


class Site:
    """A site with one node. Its stores survive restarts of the agent."""

    def __init__(self, cloud, name, directory):
        self._cloud = cloud
        self.name = name
        self.records = RecordStore(MemoryBackend(), name)
        self.store = ChunkStore(directory / name)
        self.agent = self.process = None

    def __repr__(self):
        return self.name

    # -- the agent's process ----------------------------------------------
    def start(self, **settings):
        """Start a new agent, with the given fields of ``AgentSettings``."""
        clock, network = self._cloud.clock, self._cloud.network
        self.process = Process(clock)
        self.agent = Agent(
            clock.runtime(self.process),
            AgentSettings(
                self.name,
                node_name(self.name),
                ZONES[self.name],
                replicas=ReplicaSettings(gc_interval=60),
                **settings,
            ),
            self.records,
            self.store,
            {
                name: Address(name, _PORT)
                for name in ZONES
                if name != self.name
            },
            lambda: SimulatedTransport(network, self.name),
            keys=SimulatedSigner(self.name),
        )
        self.agent.join_site(Certificate(self.name, self.name, 1, 1 << 60))
        network.servers[self.name] = self.agent.peer_server
        self.agent.start_tasks()

    def stop(self):
        """Stop the agent as SIGTERM does."""
        self._cloud.network.servers.pop(self.name, None)
        self.agent.stop()

    def kill(self):
        """End the agent in the middle of its tasks, as SIGKILL does.

        Recovery of the files after a kill needs a real process; see
        ``test_store_kill.py``.
        """
        self._cloud.network.servers.pop(self.name, None)
        self.process.end()
        # The kernel would release the locks of the open write sessions.
        self.agent.transfers.close()

    # -- what glance-api does ---------------------------------------------
    def create(self, size, **properties):
        id = self._new_id()
        return self._add(id, self._cloud.rng.randbytes(size), properties)

    def upload(self, data, **properties):
        return self._add(self._new_id(), data, properties)

    def _new_id(self):
        return str(uuid.UUID(int=self._cloud.rng.getrandbits(128)))

    def _add(self, id, data, properties):
        size = len(data)
        manifest = upload(
            self.store, id, '0' * 16, io.BytesIO(data), size, 'sha512'
        ).manifest
        view = self.store.view([id], manifest)
        chunks = [name for names, _ in view.walk(all_chunks) for name in names]
        image = Image(id, data, manifest, chunks)
        self._cloud.images.append(image)
        uploads.record(
            self.records, self.name, id, manifest, size, **properties
        )
        self.agent.sync_service.written()
        return image

    def place(self, image, **properties):
        """Replace the placement properties of an image."""
        info = read_image_info(self.records.get('image', image.id))
        names = {**info.properties, **properties}
        self._update(
            image,
            {
                f'prop:{name}': {
                    'value': properties.get(name, ''),
                    'removed': name not in properties,
                }
                for name in names
            },
        )

    def rename(self, image, name):
        self._update(image, {'name': name})

    def _update(self, image, changes):
        self.records.update('image', image.id, lambda present: changes)
        self.agent.sync_service.written()

    def read(self, image):
        """Download an image, and verify its data (P2).

        :raises GeoError: the data is not available
        """
        pieces, _ = ImageReader(
            self.store, image.id, image.manifest, self.agent.storage
        ).read()
        assert b''.join(pieces) == image.data, f'{image}: wrong data'

    # -- observations -----------------------------------------------------
    def has(self, image, chunk_filter=all_chunks):
        """Return True if the chunk store has all the selected chunks."""
        view = self.store.view([image.id], image.manifest)
        present, total, _ = view.chunk_counts(chunk_filter)
        return present == total > 0


class Cloud:
    """Four running sites.

    :ivar images: all images that were created
    """

    def __init__(self, clock: Clock, directory, seed):
        self.clock = clock
        self.rng = random.Random(seed)
        self.network = Network(clock, _PLACES)
        self.images = []
        self.sites = [Site(self, name, directory) for name in ZONES]
        self._all_sites = {site.name: site for site in self.sites}
        for site in self.sites:
            site.start()
        clock.run(30)

    def __getitem__(self, name):
        return self._all_sites[name]

    def close(self):
        for site in self._all_sites.values():
            site.process.end()
            site.store.close()

    def cut(self, site, others=ZONES, both_ways=True):
        """Drop the requests from a site to others, and those to the site."""
        for other in others:
            if other != site.name:
                self.network.cuts.add((site.name, other))
                if both_ways:
                    self.network.cuts.add((other, site.name))

    def heal(self):
        """Repair all links."""
        self.network.cuts.clear()


@pytest.fixture
def make_cloud(tmp_path, monkeypatch, caplog):
    """Return a function that takes a seed and opens a ``Cloud``."""
    monkeypatch.setattr(download, 'ThreadPoolExecutor', InlineExecutor)
    numbers = itertools.count()

    @contextlib.contextmanager
    def make(seed):
        clock = Clock(seed)
        # The record store and the chunk store read the system's clock.
        with (
            clock.ticking(),
            contextlib.closing(
                Cloud(clock, tmp_path / str(next(numbers)), seed)
            ) as cloud,
        ):
            yield cloud
        # Tasks survive unexpected exceptions, and log them with a traceback.
        assert not [
            record.getMessage() for record in caplog.records if record.exc_info
        ]

    return make
