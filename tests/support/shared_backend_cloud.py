# SPDX-License-Identifier: Apache-2.0
"""Complete agents that share one metadata backend, in simulated time.

The backend is a real server. Every request to it is counted, and attributed to
the task or the peer request that caused it.
"""

import collections
import contextlib
import functools
import io
import random
import sys
import uuid
from typing import NamedTuple

from geolab import uploads
from studylib.clock import DRAWN_SECONDS, Clock, Process
from studylib.network import Network, SimulatedTransport
from studylib.sites import SimulatedSigner

from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.core.interfaces.backend_state import StateReader
from glance_geo.core.topology import Address, NodeName, node_name
from glance_geo.db.backends import open_backend
from glance_geo.db.records import node_registry
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.api.peer_server import PeerServer
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.runtime.tasks import PeriodicTask
from glance_geo.replication.settings import AgentSettings
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload

_PORT = 9494
_SCANS = ('scan_and_get', 'fetch_many', 'indexes', 'entries', 'postings')


class Request(NamedTuple):
    """One request to the backend.

    :ivar cause: the name of a task, or ``peer request``
    :ivar subject: the kind of key, or the index
    """

    cause: str
    operation: str
    subject: str

    @property
    def is_index_query(self):
        return self.operation in _SCANS


def _cause():
    frame = sys._getframe()
    while frame is not None:
        owner = frame.f_locals.get('self')
        if isinstance(owner, PeerServer):
            return 'peer request'
        if isinstance(owner, PeriodicTask):
            return 'sync' if owner.name.startswith('sync-') else owner.name
        frame = frame.f_back
    return 'job'


def _subject(key):
    parts = key.split('/')
    return parts[2] if parts[0] == 'local' else parts[0]


class CountingBackend:
    """Passes calls to a backend, and counts the requests that they need.

    Riak needs one request for each key and index range. The other backends
    need one for each call.
    """

    def __init__(self, backend):
        self._backend = backend
        self._is_riak = Trait.SIBLINGS in backend.traits
        self.requests = collections.Counter()

    def __getattr__(self, name):
        attribute = getattr(self._backend, name)
        if not callable(attribute):
            return attribute
        if name in ('get', 'scan', 'fetch') or (
            name == 'fetch_many' and self._is_riak
        ):
            # These methods only call the others.
            return functools.partial(getattr(MetadataBackend, name), self)
        return functools.partial(self._call, name, attribute)

    def _call(self, name, method, *arguments, **options):
        subjects = ['']
        if name in ('put', 'delete'):
            subjects = [_subject(arguments[0])]
        elif name.startswith('get_') or name == 'propagate':
            subjects = [_subject(key) for key in arguments[0]]
        elif name in ('scan_and_get', 'fetch_many'):
            subjects = [each.index.split('.0')[0] for each in arguments[0]]
        for subject in subjects if self._is_riak else subjects[:1]:
            self.requests[Request(_cause(), name, subject)] += 1
        return method(*arguments, **options)


class _CountingStateReader(CountingBackend, StateReader):
    def read_state(self, key):
        return self._call('read_state', self._backend.read_state, key)


def counting(backend):
    """Return a ``CountingBackend`` with the same optional interface."""
    is_reader = isinstance(backend, StateReader)
    return (_CountingStateReader if is_reader else CountingBackend)(backend)


class _SeenImages(ImageController):
    """Collects the IDs of the images that an agent's watcher has processed."""

    def __init__(self):
        self.ids = set()

    def image_changed(self, record, image_info):
        self.ids.add(record.id)


class Node:
    """The agent of one node, and the record store of its glance-api.

    :ivar api: writes like glance-api or ``glance-geo``, and notifies the agent
    :ivar backend: the agent's connection to the backend
    """

    def __init__(self, cloud, site, host, peers, directory):
        self.site, self.host = site, host
        self._cloud = cloud
        name = host.partition('.')[2] or site
        node = NodeName(node_name(site, name))
        self.backend = counting(cloud.backend)
        self.api = RecordStore(cloud.backend, site, self._notify)
        self.records = RecordStore(self.backend, site, self._notify)
        self.store = ChunkStore(directory / host)
        self.retired_marker = directory / f'{host}.retired'
        self.process = Process(cloud.clock)
        self.agent = Agent(
            cloud.clock.runtime(self.process),
            AgentSettings(site, node, retired_marker=self.retired_marker),
            self.records,
            self.store,
            peers,
            lambda: SimulatedTransport(cloud.network, host),
            address=lambda: Address(host, _PORT),
            discovers=True,
            nodes=node_registry.BackendNodeRegistry(
                self.records.local_state,
                node,
                host,
                node_registry.ACROSS_SITES,
                lambda: cloud.clock.now,
                cloud.clock.wait,
            ),
            keys=SimulatedSigner(site),
        )
        self.seen = _SeenImages()
        self.agent.storage.watcher._controllers.append(self.seen)
        self.agent.join_site(Certificate(site, name, 1, 1 << 60))
        cloud.network.servers[host] = self.agent.peer_server
        self.agent.start_tasks()

    def _notify(self):
        if self._cloud.delivers_notifications:
            self.agent.sync_service.written()

    def upload(self, **properties):
        """Create an image, and return its ID and manifest."""
        id = str(uuid.uuid4())
        data = self._cloud.rng.randbytes(100_000)
        manifest = upload(
            self.store, id, '0' * 16, io.BytesIO(data), len(data), 'sha512'
        ).manifest
        uploads.record(
            self.api, self.site, id, manifest, len(data), **properties
        )
        return id, manifest

    def has(self, image):
        """Return True if this node has a complete replica of an image."""
        id, manifest = image
        view = self.store.view([id], manifest)
        present, total, _ = view.chunk_counts(all_chunks)
        return present == total > 0

    def kill(self):
        self._cloud.network.servers.pop(self.host, None)
        self.process.end()


class Cloud:
    """Running sites that list each other as peers.

    :ivar nodes: the nodes of all sites, ordered by site
    :ivar delivers_notifications: False to lose the datagrams that tell an
        agent of a write on its node
    """

    def __init__(self, clock, backend, directory, sites, nodes_per_site):
        self.clock, self.backend = clock, backend
        self.rng = random.Random(1)
        self.delivers_notifications = True
        names = [f'site{number:02d}' for number in range(sites)]
        self.network = Network(
            clock,
            {name: (self.rng.random(), self.rng.random()) for name in names},
        )
        hosts = {
            name: [name]
            if nodes_per_site == 1
            else [f'{name}.n{number}' for number in range(nodes_per_site)]
            for name in names
        }
        self.nodes = [
            Node(
                self,
                name,
                host,
                {
                    other: Address(hosts[other][0], _PORT)
                    for other in names
                    if other != name
                },
                directory,
            )
            for name in names
            for host in hosts[name]
        ]

    def requests_during(self, seconds):
        """Let time pass, and return each agent's requests to the backend."""
        for node in self.nodes:
            node.backend.requests.clear()
        self.clock.run(seconds)
        return [node.backend.requests.copy() for node in self.nodes]

    def close(self):
        for node in self.nodes:
            node.kill()
            node.store.close()


@contextlib.contextmanager
def running(url, directory, sites, nodes_per_site=1):
    """Yield a ``Cloud`` on the backend at a URL, after its start-up work."""
    clock = Clock(seed=1)
    # Every ten minutes at first, and later once a day, the sites publish their
    # network coordinates. Start just after such a period.
    clock.run(DRAWN_SECONDS + 301)
    with (
        contextlib.closing(open_backend(url)) as backend,
        clock.ticking(),
        contextlib.closing(
            Cloud(clock, backend, directory, sites, nodes_per_site)
        ) as cloud,
    ):
        clock.run(60)
        yield cloud
