# SPDX-License-Identifier: Apache-2.0
"""Run real agents on this machine, one process per site.

Each site has its own metadata, keys and chunk store.
"""

import datetime
import os
import re
import socket
import time
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from geolab import apart, planning, processes
from geolab.processes import program

from glance_geo.core.topology import node_name
from glance_geo.db.site_records import open_records
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.sync.peer_sync import Intervals
from studylib.cloud import creation
from studylib.network import Traffic
from studylib.relay import Address, Relay

_CONF = """\
[DEFAULT]
enabled_backends = geo:geo
log_file = {folder}/agent.log
# Only this logger, which has a line for each exchange.
default_log_levels = glance_geo.replication.rpc.peer_client=DEBUG
logging_debug_format_suffix =

[glance_geo]
site_name = {site}
metadata_backend = sqlite:///{folder}/metadata.db
agent_socket = {folder}/agent.sock
fence_dir = {folder}
listen = 127.0.0.1:{port}
advertise_address = {told}
peers = {peers}
ca_file = {folder}/keys/ca.crt
cert_file = {folder}/keys/site.crt
key_file = {folder}/keys/site.key
location_keys_file = {folder}/keys/location.keys
sync_interval = {sync}
tombstone_gc_interval = {tombstones}
audit_interval = {audit}

[geo]
geo_store_datadir = {folder}/chunks
"""
_LINE = re.compile(
    r'(\S+ \S+) \d+ DEBUG \S+ .*?Site (\S+), (/\S+): received \d+ bytes in '
    r'[\d.]+ s(?:; records or chunks: (\d+))?$'
)
_START_SECONDS = 120.0


class Exchange(NamedTuple):
    """One RPC from an agent to the agent of another site.

    :ivar at: time of the response, in seconds since 1970
    :ivar source: the site that served the request
    :ivar records: number of records received
    """

    at: float
    site: str
    source: str
    path: str
    records: int


class Agents:
    """A group of agents that connect to each other through a relay.

    :param folder: directory for all their files
    :param named: site -> the sites in its ``peers`` option
    :param latency: one-way delay in seconds for each pair of sites
    :ivar sites: the site names
    """

    def __init__(
        self,
        folder: Path,
        named: Mapping[str, Collection[str]],
        intervals: Intervals,
        latency: Mapping[tuple[str, str], float],
    ):
        self.sites = list(named)
        self._folder = folder
        self._sockets: dict[int, str] = {}
        self._pids: dict[str, int] = {}
        self._read: dict[str, int] = {}
        # Give each site its own IP address, as in a real cloud.
        hosts = {
            name: f'127.77.{number // 250}.{1 + number % 250}'
            for number, name in enumerate(named)
        }
        self.relay = Relay(
            self._whose, lambda one, other: latency[one, other], hosts
        )
        ports = planning.free_ports()
        listens = {name: next(ports) for name in named}
        advertised = {
            name: '{}:{}'.format(*self.relay.serve(name, ('127.0.0.1', port)))
            for name, port in listens.items()
        }
        ca.create_authority(folder / 'ca')
        for name, peers in named.items():
            site_dir = folder / name
            ca.create_node(
                folder / 'ca', site_dir / 'keys', name, name, [hosts[name]]
            )
            (site_dir / 'agent.conf').write_text(
                _CONF.format(
                    site=name,
                    folder=site_dir,
                    port=listens[name],
                    told=advertised[name],
                    peers=','.join(
                        f'{peer}@{advertised[peer]}' for peer in peers
                    ),
                    sync=intervals.sync,
                    tombstones=intervals.tombstones,
                    audit=intervals.audit,
                )
            )

    def _local(self, site: str) -> LocalAgent:
        return LocalAgent(str(self._folder / site / 'agent.sock'))

    def start(self, site: str) -> None:
        """Start a site's agent, and wait until it responds.

        :raises LabError: the agent does not start in time
        """
        own = self._folder / site
        process = processes.start(
            self._folder,
            f'{site}/agent',
            [
                program('glance-geo-agent'),
                *('--config-file', str(own / 'agent.conf')),
            ],
            own / 'output.log',
            {**apart.environment(own), 'PYTHONWARNINGS': 'ignore'},
        )
        self._pids[site] = process.pid
        processes.wait_for(
            self._local(site).runs,
            f'the agent of {site} did not start',
            _START_SECONDS,
            own / 'agent.log',
        )

    def stop(self) -> None:
        """Stop all agents and the relay."""
        processes.end(self._folder)
        self.relay.close()

    def write(self, site: str, *images: str) -> float:
        """Create image records at a site, as its glance-api would.

        :returns: the time when they were stored, in seconds since 1970
        """
        own = self._folder / site
        records = open_records(
            f'sqlite:///{own}/metadata.db',
            site,
            node_name(site),
            self._local(site),
            str(own),
            True,
            None,
        )
        try:
            for number, image in enumerate(images):
                records.create('image', image, creation(number))
            return time.time()
        finally:
            records.backend.close()

    def status(self, site: str) -> dict[str, Any]:
        """Return the status document of a site's agent.

        :raises AgentUnavailable: the agent has exited
        """
        return dict(self._local(site).call('/status', {}))

    def private_mb(self, site: str) -> float:
        """Return an agent's anonymous memory in MB, without its mapped
        database.
        """
        text = Path(f'/proc/{self._pids[site]}/status').read_text()
        match = re.search(r'RssAnon:\s+(\d+)', text)
        assert match is not None
        return int(match[1]) * 1024 / 1e6

    def traffic(self) -> dict[str, Traffic]:
        """Return the total bytes that each site has sent and received."""
        totals = {site: Traffic() for site in self.sites}
        for (caller, callee), (there, back) in self.relay.crossed().items():
            totals[caller].out += there
            totals[caller].into += back
            totals[callee].out += back
            totals[callee].into += there
        return totals

    def exchanges(self) -> list[Exchange]:
        """Return the RPCs that the agents logged since the previous call."""
        return sorted(
            exchange for site in self._pids for exchange in self._logged(site)
        )

    def _logged(self, site: str) -> Iterator[Exchange]:
        with open(self._folder / site / 'agent.log') as file:
            file.seek(self._read.get(site, 0))
            text = file.read()
        complete_lines = text[: text.rfind('\n') + 1]
        self._read[site] = self._read.get(site, 0) + len(
            complete_lines.encode()
        )
        for line in complete_lines.splitlines():
            if match := _LINE.match(line):
                at, source, path, count = match.groups()
                yield Exchange(
                    datetime.datetime.fromisoformat(at).timestamp(),
                    site,
                    source,
                    path,
                    int(count or 0),
                )

    # -- for the relay ----------------------------------------------------
    def _whose(self, near: Address, far: Address) -> str:
        """Return the site whose agent opened a connection."""
        inode = _inode(near, far)
        if inode not in self._sockets:
            self._sockets = {
                socket_inode: site
                for site, pid in self._pids.copy().items()
                for socket_inode in _sockets(pid)
            }
        return self._sockets.get(inode, '')


def _inode(near: Address, far: Address) -> int:
    """Return the inode of a connection's near socket, or 0 if it is closed."""
    ends = [
        f'{socket.inet_aton(host)[::-1].hex()}:{port:04x}'.upper()
        for host, port in (near, far)
    ]
    with open('/proc/net/tcp') as file:
        for line in file:
            fields = line.split()
            if fields[1:3] == ends:
                return int(fields[9])
    return 0


def _sockets(pid: int) -> Iterator[int]:
    """Yield the inodes of a process's sockets."""
    folder = f'/proc/{pid}/fd'
    for name in os.listdir(folder):
        try:
            target = os.readlink(f'{folder}/{name}')
        except FileNotFoundError:
            continue
        if target.startswith('socket:['):
            yield int(target[8:-1])
