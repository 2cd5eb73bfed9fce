# SPDX-License-Identifier: Apache-2.0
"""Agents in this process that serve their status page."""

import json
import uuid

import httpx
import pytest
from geolab import uploads

from glance_geo.core.images.image_info import report_id
from glance_geo.core.roles import Role
from glance_geo.core.topology import Address, node_name
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.api.listeners import serve_page
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.record_keys import FileRecordKeys
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.transport import HTTPSTransport
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.servers import servers

MANIFEST = b'm' * 32
SIZE = 2 << 30
_ZONES = ('alps', 'baltic', 'iberia', 'nordic', 'overseas', 'west')


class WatchedSite:
    """Paris, with a real agent and page. The other sites do not run: tests
    write the records that they would send."""

    def __init__(self, directory, others=('nantes', 'rennes')):
        authority, keys = directory / 'ca', directory / 'keys'
        ca.create_authority(authority)
        ca.create_node(
            authority, keys, 'paris', 'paris', ['127.0.0.1'], role=Role.CORE
        )
        files = [str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key')]
        runtime = Runtime.system()
        credentials = Credentials(runtime.clock, 'paris', *files)
        self.records = RecordStore(
            MemoryBackend(), 'paris', keys=FileRecordKeys('paris', *files)
        )
        self._store = ChunkStore(directory / 'chunks')
        self.agent = Agent(
            runtime,
            AgentSettings('paris', 'paris/paris'),
            self.records,
            self._store,
            dict.fromkeys(others, Address('127.0.0.1', 1)),
            lambda: HTTPSTransport(
                credentials.client, 5.0, MinimumRatePolicy()
            ),
            keys=credentials,
        )
        self.others = others
        self.port = servers.free_port()
        self.url = f'http://127.0.0.1:{self.port}/'
        for sync in self.agent.syncs.values():
            sync.peer.reachable = True
        self._page = self.agent.monitor.page('127.0.0.1')
        self._count = 0
        self._writers = {}
        self.listen()

    def listen(self):
        self.serving = serve_page(self._page, ('127.0.0.1', self.port))

    def stop(self):
        self.agent.monitor.stop()
        self.agent.stop()
        self.serving.stop()
        self._store.close()

    def follow(self):
        self.agent.storage.watcher.run_once()

    def get(self, path, **headers):
        return httpx.get(
            self.url + path, headers=headers, timeout=60, trust_env=False
        )

    def event(self, kind):
        """Return the first event of a kind."""
        with httpx.stream(
            'GET', f'{self.url}events', timeout=60, trust_env=False
        ) as answer:
            lines = answer.raise_for_status().iter_lines()
            for _, line in zip(range(300), lines, strict=False):
                if line == f'event: {kind}':
                    return json.loads(next(lines).removeprefix('data: '))
        raise AssertionError(f'no such {kind}')

    def image(self, name, **properties):
        """Create an image that is newer than all others; return its ID."""
        self._count += 1
        image = str(uuid.UUID(int=self._count << 96))
        uploads.record(
            self.records, 'paris', image, MANIFEST, SIZE, **properties
        )
        fields = {'name': name, 'created_at': self._count}
        self.records.update('image', image, lambda _: fields)
        return image

    def report_replica(self, image, site, percent=100, node=None, **pull):
        """Write a site's replica report for an image."""
        value = {
            'image': image,
            'site': site,
            'node': node_name(site, node),
            'manifest': MANIFEST.hex(),
            'here': percent,
            'total': 100,
            'stored': percent,
            'data': -(-SIZE * percent // 100),
            'source': 'paris',
            **({'pull': {'since': 1, **pull}} if pull else {}),
        }
        # Only a site itself may write its reports.
        writer = self._writers.setdefault(
            site, RecordStore(MemoryBackend(), site)
        )
        if site == self.records.site:
            writer = self.records
        report = writer.update(
            'holding',
            report_id(image, node_name(site, node)),
            lambda _: {'holding': value},
        )
        if writer is not self.records:
            self.records.merge(report)
            self.records.replication.advance(writer.replication.vector())
            self.records.changed()

    def conflict(self, image, field='prop:os'):
        """Change a property here and at rennes at the same time."""
        other = RecordStore(MemoryBackend(), 'rennes')
        other.merge(self.records.get('image', image))
        for records in (other, self.records):
            value = {'value': f'secret of {records.site}', 'removed': False}
            records.update('image', image, lambda _, its=value: {field: its})
        self.records.merge(other.get('image', image))


@pytest.fixture
def site(tmp_path):
    watched_site = WatchedSite(tmp_path)
    yield watched_site
    watched_site.stop()


def one_of_500(directory, rng):
    """Return one of 500 sites in six zones; edge-007 is down."""
    site = WatchedSite(
        directory, [f'edge-{number:03}' for number in range(499)]
    )
    for number, name in enumerate(site.others):
        zone = number % len(_ZONES)
        fields = {'site': {'name': name, 'zone': _ZONES[zone]}}
        site.records.update('site', name, lambda _, its=fields: its)
        sync = site.agent.syncs[name]
        sync.peer.is_gossip_peer = number % 71 == 7
        sync.peer.reachable = (
            sync.peer.is_gossip_peer or number % 5 > 0
        ) or None
        sync.peer.estimated_rtt = (
            (12, 35, 25, 45, 130, 8)[zone] * rng.uniform(0.5, 2) / 1000
        )
    down = site.agent.syncs['edge-007'].peer
    down.reachable, down.error = False, 'connection timed out'
    return site
