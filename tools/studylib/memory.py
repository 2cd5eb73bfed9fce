# SPDX-License-Identifier: Apache-2.0
"""Measure the memory of an agent whose site holds all images of a large cloud.

The figure is the resident set size, as ``ps`` and ``top`` show it. A cgroup is
also charged for the page cache, but reclaims it when needed.
"""

import contextlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from geolab import planning, processes, synthetic

from glance_geo.core import errors
from glance_geo.core.records.digest_tree import DIGITS, SUM_BYTES
from glance_geo.core.records.record import Context
from glance_geo.db.backends.sqlite.backend import SQLiteBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.peer_client import PeerClient, direct_client
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from studylib.cloud import Progress

_CHANGES = 1000
_SETTLES_SECONDS = 15.0
_STARTS_SECONDS = 7200.0
# The agent has started once each of these workers has run.
_WORKERS = frozenset(('watcher', 'index', 'gc'))
# Nothing listens at this address, so all other sites are down.
_UNREACHABLE_ADDRESS = '127.0.0.1:9'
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
metadata_backend = sqlite:///{folder}/metadata.db
fence_dir = {folder}
agent_socket = {folder}/agent.sock
location_keys_file = {folder}/keys/location.keys
ca_file = {folder}/keys/ca.crt
cert_file = {folder}/keys/site.crt
key_file = {folder}/keys/site.key
listen = 127.0.0.1:{port}
peers = {peers}
[geo]
geo_store_datadir = {folder}/chunks
"""
_AGENT = 'import sys; from glance_geo.cmd.agent import main; sys.exit(main())'


class _Running:
    """The running agent of the first site, and clients for it."""

    def __init__(self, folder: Path, names: Sequence[str]):
        self.folder, self.names = folder, names
        self._port = next(planning.free_ports())
        self.local = LocalAgent(f'{folder}/agent.sock')
        ca.create_authority(folder / 'ca')
        self._shown(names[0], folder / 'keys')
        (folder / 'agent.conf').write_text(
            _CONF.format(
                folder=folder,
                site=names[0],
                port=self._port,
                peers=', '.join(
                    f'{each}@{_UNREACHABLE_ADDRESS}' for each in names[1:]
                ),
            )
        )
        self.process = subprocess.Popen(
            [
                sys.executable,
                *('-W', 'ignore', '-c', _AGENT),
                *('--config-file', str(folder / 'agent.conf')),
            ]
        )

    def _shown(self, site: str, keys: Path) -> Credentials:
        ca.create_node(self.folder / 'ca', keys, site, site, ['127.0.0.1'])
        return Credentials(
            SystemClock(),
            site,
            *(str(keys / f) for f in ('ca.crt', 'site.crt', 'site.key')),
        )

    @contextlib.contextmanager
    def client(self, site: str) -> Iterator[PeerClient]:
        """Yield a client that connects to the agent as ``site``."""
        keys = self.folder / site
        client = direct_client(
            self.names[0],
            '127.0.0.1',
            self._port,
            self._shown(site, keys).client,
            600.0,
        )
        try:
            yield client
        finally:
            client.close()
            shutil.rmtree(keys)

    def resident(self) -> dict[str, int]:
        """Return the agent's resident, anonymous and peak memory in MB (10⁶
        bytes).
        """
        text = Path(f'/proc/{self.process.pid}/status').read_text()
        sizes = dict(re.findall(r'(\w+):\s+(\d+) kB', text))
        return {
            name: round(int(sizes[field]) * 1024 / 1e6)
            for name, field in (
                ('resident', 'VmRSS'),
                ('own', 'RssAnon'),
                ('most', 'VmHWM'),
            )
        }

    def has_begun(self) -> bool:
        """Return whether the agent has processed all images and records."""
        if self.process.poll() is not None:
            raise RuntimeError(
                f'the agent exited: see {self.folder}/agent.log'
            )
        try:
            workers = self.local.call('/status', {})['workers']
        except errors.GeoError:
            return False
        if _WORKERS - {worker['name'] for worker in workers if worker['runs']}:
            return False
        nothing = bytes(SUM_BYTES * len(DIGITS))
        with self.client(self.names[1]) as client:
            return client.ranges({'': nothing}) is not None


def run(
    sites: int, images: int, made: Path | None, progress: Progress
) -> dict[str, Any]:
    """Return an agent's resident memory after each kind of work.

    Sizes are in MB (10⁶ bytes).

    :param made: directory that caches the generated data, or None
    """
    names = [f's{number:03}' for number in range(sites)]
    with tempfile.TemporaryDirectory(prefix='geo-study-') as work:
        folder = Path(work) / 'node'
        data = (made or Path(work)) / f'made-{sites}-{images}'
        if not data.exists():
            new = data.with_suffix('.new')
            shutil.rmtree(new, ignore_errors=True)
            new.mkdir(parents=True)
            synthetic.cloud(new, names, images, progress)
            new.rename(data)
        shutil.copytree(data, folder)
        running = _Running(folder, names)
        try:
            return {'images': images, **_measured(running, progress)}
        finally:
            running.process.terminate()
            running.process.wait()


def _measured(running: _Running, progress: Progress) -> dict[str, Any]:
    progress('starting the agent')
    # With 500 sites, frequent status calls took half of the agent's CPU time.
    processes.wait_for(
        running.has_begun, 'the agent', _STARTS_SECONDS, interval=5.0
    )
    steps: dict[str, Callable[[_Running], object]] = {
        'idle': lambda _: None,
        'pulled from by all': _pulls,
        'audited': _audit,
        'fetched by a new site': _fetch,
        f'{_CHANGES:,} images changed': _change,
        'collected': lambda agent: agent.local.call('/collect', {}),
    }
    usage = {}
    for name, act in steps.items():
        progress(name)
        act(running)
        time.sleep(_SETTLES_SECONDS)
        usage[name] = running.resident()
    return {'steps': usage, 'most': running.resident()['most']}


def _pulls(running: _Running) -> None:
    """Pull new records from the agent as each of the other sites."""
    vector: Context = {}
    for name in running.names[1:]:
        with running.client(name) as client:
            if not vector:
                vector = client.digest(DigestRequest()).vector
            with client.records(vector) as frames:
                list(frames)


def _audit(running: _Running) -> None:
    """Make the agent read all records, then audit it record by record."""
    running.local.call('/audit', {})
    with running.client(running.names[1]) as client:
        for index in client.digest(DigestRequest()).indexes:
            after: bytes | None = b''
            while after is not None:
                after = client.digest(
                    DigestRequest(index=index, after=after)
                ).through


def _fetch(running: _Running) -> None:
    with (
        running.client(running.names[1]) as client,
        tempfile.TemporaryFile(dir=running.folder) as file,
    ):
        bootstrap.fetch(SystemClock(), client, file)


def _change(running: _Running) -> None:
    """Change images as the node's glance-api does."""
    backend = SQLiteBackend(str(running.folder / 'metadata.db'))
    synthetic.disable_fsync(backend._connections)
    records = RecordStore(
        backend,
        running.names[0],
        running.local.changed,
        fence_dir=str(running.folder),
    )
    for record, _ in zip(records.list('image'), range(_CHANGES), strict=False):
        records.update('image', record.id, lambda present: {'min_disk': 1})
    backend.close()
