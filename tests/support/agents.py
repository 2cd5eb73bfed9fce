# SPDX-License-Identifier: Apache-2.0
"""Sites whose agents run in this process and connect over TLS.

They lack some tasks of the production agent. New tests use ``tests/cloud``.
"""

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.roles import Role
from glance_geo.core.topology import Address, node_name
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.node_registry import BackendNodeRegistry, Heartbeat
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.api.listeners import serve_peers
from glance_geo.replication.cluster import trust
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.record_keys import FileRecordKeys
from glance_geo.replication.pki.tls import Credentials, create_context
from glance_geo.replication.replicas.chunk_backend import ReplicaSettings
from glance_geo.replication.replicas.glance_backend import NO_STORES
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.transport import HTTPSTransport
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync.peer_sync import Intervals
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from tests.support.polling import poll

IMAGE = '11111111-2222-3333-4444-555555555555'
# All agents of a test share the interpreter lock. At five pulls per second,
# idle agents held it two thirds of the time. Change notifications keep
# replication prompt at this longer interval.
_INTERVALS = Intervals(sync=1.0, tombstones=1.0, silence=0.2)


def wait(condition, seconds=60):
    assert poll(condition, seconds, 0.01), 'not in time'


class Site:
    """A single-node site, or one of several nodes that share a backend."""

    node, shares = None, False
    agent = None
    local_stores = NO_STORES

    def __init__(
        self,
        name,
        directory,
        authority,
        node=None,
        engine=None,
        role=Role.CORE,
        **settings,
    ):
        self.settings = settings
        self.name = name
        self.node = node
        self.directory = directory / (f'{name}-{node}' if node else name)
        self.keys = self.directory / 'keys'
        ca.create_node(
            authority, self.keys, name, node or name, ['127.0.0.1'], role=role
        )
        self.shares = engine is not None
        self.store = ChunkStore(self.directory / 'chunks')
        self.files = [
            str(self.keys / f) for f in ('ca.crt', 'site.crt', 'site.key')
        ]
        self.records = RecordStore(
            engine or MemoryBackend(),
            name,
            keys=FileRecordKeys(name, *self.files),
        )
        self.authority = authority
        self.credentials = Credentials(SystemClock(), name, *self.files)
        self.serving = None
        self.finds = False

    def context(self, purpose):
        return create_context(purpose, *self.files)

    def connect(self, peers, finds=False):
        """Create the agent, and stop the previous one if there is one.

        :param peers: the sites in its ``peers`` option
        :param finds: enable discovery of other sites, and advertise the
            address
        """
        if self.agent:
            self.agent.stop()
        self.finds = finds
        node = node_name(self.name, self.node)
        self.agent = Agent(
            Runtime.system(),
            AgentSettings(
                self.name,
                node,
                intervals=_INTERVALS,
                replicas=ReplicaSettings(gc_interval=3600),
                **self.settings,
            ),
            self.records,
            self.store,
            {peer.name: Address('127.0.0.1', peer.port) for peer in peers},
            self.transport,
            local_stores=self.local_stores,
            address=self.address,
            discovers=finds,
            keys=self.credentials,
            nodes=(
                BackendNodeRegistry(
                    self.records.local_state, node, node, Heartbeat(0.2)
                )
                if self.shares
                else None
            ),
        )

    def address(self):
        return Address('127.0.0.1', self.port) if self.finds else None

    def transport(self):
        return HTTPSTransport(
            self.credentials.client, 5.0, MinimumRatePolicy()
        )

    def client(self, site, port):
        return trust.ClientFactory(
            SystemClock(),
            self.records,
            trust.Admission(SystemClock(), self.records, self.name, [site]),
            self.transport,
            self.address,
        ).connect(site, Address('127.0.0.1', port))

    def renew_keys(self):
        """Renew the keys, as ``site init --overwrite`` does."""
        ca.create_node(
            self.authority,
            self.keys,
            self.name,
            self.name,
            ['127.0.0.1'],
            overwrite=True,
            role=self.records.role,
        )
        assert self.credentials.reload(immediately=True)

    def serve(self, port=0):
        # Bind first, because the agents need each other's ports.
        self.application = lambda *a: self.agent.peer_server(*a)
        self.serving = serve_peers(
            self.application, ('127.0.0.1', port), self.credentials.server, 5.0
        )
        self.port = self.serving.address[1]

    def run(self):
        self.agent.contacts.heartbeat.join()
        self.agent.sync_service.leader_tasks.announce()
        self.agent.contacts.heartbeat.start()
        self.agent.contacts.nodes.task.start()
        self.agent.sync_service.announce_task.start()
        self.agent.sync_service.marker_task.start()
        self.agent.syncs.forwarding_task.start()
        self.agent._pauses_task.start()
        self.agent.storage.watcher.start()
        if self.agent.sync_service.discovery is None:
            for sync in self.agent.syncs.values():
                sync.start()
        else:
            self.agent.syncs.start()
            self.agent.sync_service.discovery.task.start()
            self.agent.storage.drain.start()

    def create(self, data, **properties):
        manifest = uploads.create(
            self.records, self.store, self.name, IMAGE, data, **properties
        )
        self.agent.sync_service.written()
        return manifest

    def place(self, **properties):
        """Change the image's properties, and notify the other sites."""
        wait(lambda: self.records.get('image', IMAGE))
        self.records.update(
            'image',
            IMAGE,
            lambda present: {
                f'prop:{name}': {'value': value, 'removed': False}
                for name, value in properties.items()
            },
        )
        self.agent.sync_service.written()

    def stop(self):
        if self.agent:
            self.agent.stop()
        if self.serving:
            self.serving.stop()
        self.store.close()


@pytest.fixture
def authority(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    return tmp_path / 'ca'


def marked_settings(request):
    """Return the ``AgentSettings`` fields for the sites of a test, as a dict.

    The test's ``agent_settings`` marks are merged, and the closest mark wins.
    """
    settings = {}
    for mark in reversed(list(request.node.iter_markers('agent_settings'))):
        settings |= mark.kwargs
    return settings


@pytest.fixture
def sites(request, tmp_path, authority):
    all_sites = [
        Site(name, tmp_path, authority, **marked_settings(request))
        for name in ('paris', 'rennes', 'nantes')
    ]
    for site in all_sites:
        site.serve()
    for site in all_sites:
        site.connect([peer for peer in all_sites if peer is not site])
    for site in all_sites:
        site.run()
    yield all_sites
    for site in all_sites:
        site.stop()


def read(site, manifest, **arguments):
    return b''.join(
        ImageReader(site.store, IMAGE, manifest, site.agent.storage).read(
            **arguments
        )[0]
    )


def read_local(site, image):
    """Return an image's data from the site's own chunk store only."""
    (manifest,) = read_image_info(site.records.get('image', image)).manifests
    return b''.join(
        ImageReader(site.store, image, manifest, NoSource()).read()[0]
    )


def has_complete_replica(site, manifest):
    present, total, _ = site.store.view([IMAGE], manifest).chunk_counts()
    return total and present == total


def fetches_of(site):
    """Return the unfinished background fetches of a site's chunk store."""
    return site.agent.chunks.controller.fetches


def data_of(size):
    import random

    return random.Random(3).randbytes(size)
