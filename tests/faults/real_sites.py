# SPDX-License-Identifier: Apache-2.0
"""Sites whose agents are real processes, with one controllable link per pair
and direction.
"""

import functools
import itertools
import os
import signal
import time

from geolab import processes

from glance_geo.core import errors
from glance_geo.core.records.authority import PURGED
from glance_geo.core.topology import node_name
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support import preloaded
from tests.support.disks import SmallDisks
from tests.support.links import Links
from tests.support.servers import free_port, until

UPLOAD_RESERVE = 40
"""Percentage of a chunk store that is reserved for uploads."""

_START_SECONDS = 60
STALL_SECONDS = 2 * _START_SECONDS + 10
"""How long reads wait for a source. A fault may restart an agent twice in a
row, and a shorter timeout would limit how slowly an agent may start."""

# The long timeout tolerates a busy machine. The failure detector still notices
# unresponsive peers quickly.
_CONF = """\
[DEFAULT]
config_source = glance_geo
enabled_backends = geo:geo
log_file = {directory}/agent.log
[glance_store]
default_backend = geo
[glance_geo]
driver = glance_geo
site_name = {site}
node_name = {site}
metadata_backend = sqlite:///{directory}/metadata.db
fence_dir = {directory}
agent_socket = {directory}/agent.sock
location_keys_file = {directory}/keys/location.keys
ca_file = {directory}/keys/ca.crt
cert_file = {directory}/keys/site.crt
key_file = {directory}/keys/site.key
listen = 127.0.0.1:{port}
peers = {peers}
sync_interval = 1
peer_timeout = 20
advertise_address = none
tombstone_gc_interval = 1
{more}
[geo]
geo_store_datadir = {directory}/chunks
geo_upload_reserve = {reserve}
"""


class Node:
    """The only node of a site, whose agent starts quickly.

    :ivar values: the values of the configuration file's template
    """

    def __init__(self, directory, authority, name):
        self.site, self.name = name, node_name(name, name)
        self.directory, self.port = directory / name, free_port()
        ca.create_node(
            authority, self.directory / 'keys', name, name, ['127.0.0.1']
        )
        (self.directory / 'chunks').mkdir()
        self.values = {
            'directory': self.directory,
            'site': name,
            'port': self.port,
            'reserve': UPLOAD_RESERVE,
        }
        self.process = None
        self.agent = self.source = LocalAgent(
            f'{self.directory}/agent.sock', STALL_SECONDS
        )

    @functools.cached_property
    def records(self):
        return RecordStore(
            open_backend(f'sqlite:///{self.directory}/metadata.db'),
            self.site,
            self.source.changed,
            fence_dir=str(self.directory),
        )

    @functools.cached_property
    def store(self):
        store = ChunkStore(self.directory / 'chunks')
        store.request_space = self._make_room  # as its glance-api does
        return store

    def _make_room(self):
        try:
            return self.agent.call('/room', {})['made']
        except errors.GeoError:
            return False

    def holds(self, manifest, image):
        """Return whether this node has a complete replica of an image."""
        present, total, _ = self.store.view([image], manifest).chunk_counts()
        return bool(total) and present == total

    def status(self):
        """Return the agent's status, or None if it does not respond."""
        try:
            return self.agent.call('/status', {})
        except errors.GeoError:
            return None

    def start(self):
        path = self.directory / 'glance-api.conf'
        path.write_text(_CONF.format(**self.values))
        self.process = preloaded.start(
            ['glance-geo-agent', f'--config-file={path}']
        )

    def _answers(self):
        if self.process.poll() is not None:
            self.start()  # as systemd does after a failed start
        return self.agent.runs() and self.status()

    def wait(self):
        """Return when the agent answers."""
        until(self._answers, _START_SECONDS, f'agent of {self.site}')

    def kill(self):
        os.kill(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def collect(self):
        self.agent.call('/collect', {})

    @property
    def memory(self):
        """The agent's peak memory in bytes since ``forget_memory``."""
        return processes.memory(self.process.pid, 'VmHWM')

    def forget_memory(self):
        processes.reset_peak_memory(self.process.pid)


class Cloud:
    """A group of single-node sites.

    :param more: configuration to add to the defaults of the tests
    :ivar nodes: the node of each site
    :ivar links: the ``Link`` of each (client site, server site)
    """

    def __init__(self, directory, names, more=''):
        self.authority = directory / 'ca'
        ca.create_authority(self.authority)
        self._relays = Links()
        self.nodes = {
            name: Node(directory, self.authority, name) for name in names
        }
        for node in self.nodes.values():
            node.values['more'] = more
        self.links = {}

    def __getitem__(self, name):
        return self.nodes[name]

    def __iter__(self):
        return iter(self.nodes.values())

    def start(self, beside=None):
        """Start all agents and wait until they respond.

        :param beside: ports of additional peers, by site name
        """
        ports = {name: node.port for name, node in self.nodes.items()}
        ports.update(beside or {})
        self.links = {
            (name, other): self._relays.to(ports[other])
            for name, other in itertools.permutations(ports, 2)
        }
        for name, node in self.nodes.items():
            node.values['peers'] = ','.join(
                f'{other}@127.0.0.1:{link.port}'
                for other, link in self.of(name)
            )
            node.start()
        for node in self.nodes.values():
            node.wait()

    def of(self, name):
        """Return (server site, link) for each outgoing link of a site."""
        return [
            (other, link)
            for (asks, other), link in self.links.items()
            if asks == name
        ]

    def stop(self):
        for node in self.nodes.values():
            if node.process.poll() is None:
                node.kill()
            node.store.close()
            node.records.backend.close()
        self._relays.stop()


class ReusableSites:
    """Sites that are reused until a round fails on them.

    :param make: creates the sites, given a directory and a function that
        mounts a small disk
    """

    def __init__(self, directories, make):
        self._directories, self._make = directories, make
        self._disks = SmallDisks()
        self._sites = None

    def get(self):
        if self._sites is not None and not self._sites.is_sound:
            self.stop()
        if self._sites is None:
            self._sites = self._make(
                self._directories.mktemp('sites'),
                self._disks.mount if os.geteuid() == 0 else None,
            )
        return self._sites

    def stop(self):
        if self._sites is not None:
            self._sites.stop()
            self._sites = None
        self._disks.close()
        self._disks = SmallDisks()


def delete(site, image):
    """Delete an image at a core site, and purge it from the trash."""
    deletion = {
        'status': 'deleted',
        'deleted': True,
        'deleted_at': time.time_ns() // 1000,
    }
    changes = {'deletion': deletion, PURGED: True}
    site.records.update('image', image, lambda present: changes)
