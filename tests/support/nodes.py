# SPDX-License-Identifier: Apache-2.0
"""Nodes whose agents run as real processes. A site may have several."""

import os
import signal
import subprocess
import sys

from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.topology import node_name
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader
from tests.support import servers
from tests.support.agents import IMAGE

_CONF = """\
[DEFAULT]
config_source = glance_geo
enabled_backends = geo:geo
log_file = {folder}/agent.log
[glance_store]
default_backend = geo
[glance_geo]
driver = glance_geo
site_name = {site}
node_name = {node}
metadata_backend = {metadata}
fence_dir = {folder}
agent_socket = {folder}/agent.sock
location_keys_file = {folder}/keys/location.keys
ca_file = {folder}/keys/ca.crt
cert_file = {folder}/keys/site.crt
key_file = {folder}/keys/site.key
listen = 127.0.0.1:{port}
peers = {peers}
sync_interval = 1
peer_timeout = 3
tombstone_gc_interval = 1
{more}
[database]
connection = {database}
[geo]
geo_store_datadir = {folder}/chunks
"""
# Use the short same-site heartbeat across sites too, so that failures are
# detected within seconds.
_AGENT = """\
import sys
from glance_geo.cmd.agent import main
from glance_geo.db.records import node_registry
node_registry.ACROSS_SITES = node_registry.AT_SITE
sys.exit(main())
"""
_SQL = 'sql+'


class RunningNode:
    """A node's agent, as a process.

    :param metadata: the backend URL, or ``sql+`` and the URL of Glance's own
        database; None for a private SQLite file
    """

    def __init__(self, folder, authority, site, node, metadata=None):
        self.site = site
        self.name = node_name(site, node)
        self.folder = folder / f'{site}-{node}'
        self.port = servers.free_port()
        ca.create_node(
            authority, self.folder / 'keys', site, node, ['127.0.0.1']
        )
        (self.folder / 'chunks').mkdir()
        self.metadata = metadata or f'sqlite:///{self.folder}/metadata.db'
        self.values = {
            'folder': self.folder,
            'site': site,
            'node': node,
            'metadata': (
                'sql' if self.metadata.startswith(_SQL) else self.metadata
            ),
            'database': self.metadata.removeprefix(_SQL),
            'port': self.port,
            'peers': '',
            'more': '',
        }
        self.process = None
        self._records = self._store = None

    @property
    def agent(self):
        return LocalAgent(f'{self.folder}/agent.sock')

    @property
    def peer(self):
        """The entry for this node in other sites' ``peers`` option."""
        return f'{self.site}@127.0.0.1:{self.port}'

    def configure(self):
        """Write the node's configuration; return the file."""
        conf = self.folder / 'glance-api.conf'
        conf.write_text(_CONF.format(**self.values))
        return conf

    def start(self):
        conf = self.configure()
        self.process = subprocess.Popen(
            [sys.executable, '-c', _AGENT, '--config-file', conf],
            stderr=subprocess.PIPE,
            text=True,
        )

    def status(self):
        """Return the agent's status, or None if it does not respond."""
        try:
            return self.agent.call('/status', {})
        except errors.GeoError:
            assert self.process.poll() is None, self.process.stderr.read()
            return None

    @property
    def is_leader(self):
        return self.status()['nodes'].get(self.name, {}).get('state') == (
            'leader'
        )

    def signal(self, number):
        os.kill(self.process.pid, number)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        if self.process is not None and self.process.poll() is None:
            self.signal(signal.SIGCONT)
            self.kill()
        self.close()

    def close(self):
        """Close this process's handles on the node's stores."""
        if self._store is not None:
            self._store.close()
        if self._records is not None:
            self._records.backend.close()
        self._records = self._store = None

    # -- as its glance-api does -------------------------------------------
    @property
    def records(self):
        if self._records is None:
            self._records = RecordStore(
                open_backend(self.metadata.removeprefix(_SQL)),
                self.site,
                self.agent.changed,
                fence_dir=str(self.folder),
            )
        return self._records

    @property
    def store(self):
        if self._store is None:
            self._store = ChunkStore(self.folder / 'chunks')
        return self._store

    def create(self, data, image=IMAGE, **properties):
        """Upload an image at this node; return its manifest."""
        return uploads.create(
            self.records, self.store, self.site, image, data, **properties
        )

    def read(self, manifest, image=IMAGE):
        """Read an image at this node."""
        reader = ImageReader(self.store, image, manifest, self.agent)
        return b''.join(reader.read()[0])

    def holds(self, manifest, image=IMAGE):
        """Return whether this node has a complete replica of an image."""
        present, total, _ = self.store.view([image], manifest).chunk_counts()
        return bool(total) and present == total
