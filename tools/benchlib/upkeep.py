# SPDX-License-Identifier: Apache-2.0
"""``tools/bench upkeep``: the cost of maintenance and of peer requests.

The images are synthetic: their records, references and manifests are
realistic, but they share one chunk. Times are CPU seconds, which excludes
other load on the machine.
"""

import contextlib
import functools
import itertools
import os
import random
import resource
import shutil
import tempfile
import time
import uuid
from pathlib import Path
from typing import Any

from geolab import synthetic, uploads

from benchlib import inprocess
from benchlib.inprocess import record_server
from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.images.manifest import Extent, ManifestBuilder
from glance_geo.core.topology import Address, node_name
from glance_geo.db.backends.sqlite.backend import SQLiteBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.agent import Agent
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_client import EmptyDirectory, PeerClient
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.runtime.runtime import Runtime
from glance_geo.replication.settings import AgentSettings
from glance_geo.replication.sync import anti_entropy, bootstrap
from glance_geo.store.chunks.chunkstore import ChunkStore


class Node:
    """One site's node, whose agent is not started."""

    def __init__(self, folder, site='paris'):
        backend = SQLiteBackend(str(folder / f'{site}.db'))
        self.records = RecordStore(backend, site, fence_dir=str(folder))
        self.store = ChunkStore(folder / f'{site}-chunks', limit=1 << 50)
        for connections in (
            backend._connections,
            self.store.index._connections,
        ):
            synthetic.disable_fsync(connections)
        self.site = site
        self.begin()

    def begin(self):
        self.agent = Agent(
            Runtime.system(),
            AgentSettings(self.site, node_name(self.site)),
            self.records,
            self.store,
            {},
            inprocess.no_transport,
        )

    def close(self):
        self.store.close()
        self.records.backend.close()


def _fill(folder, images, others, progress):
    """Create a node's data.

    :param others: number of records in addition to the image records
    """
    store = ChunkStore(folder / 'paris-chunks', limit=1 << 50)
    backend = synthetic.BulkSQLiteBackend(str(folder / 'paris.db'))
    records = RecordStore(backend, 'paris')
    manifests = dict(
        zip(
            synthetic.ids(images),
            synthetic.manifests(store, images),
            strict=True,
        )
    )
    for number, (id, manifest) in enumerate(manifests.items()):
        home = 'rennes' if number % 2 else 'paris'
        synthetic.record(records, home, id, number, manifest)
        if number % 1000 == 0:
            progress(f'{number:,} of {images:,} images')
    synthetic.add_references(store, manifests, copies=list(manifests)[1::2])
    synthetic.write_replica_index(records, 'paris', manifests)
    for number, id in zip(
        range(others), itertools.cycle(manifests), strict=False
    ):
        node = node_name('paris', f'x{number}')
        synthetic.write(
            records,
            report_id(id, node),
            {
                'holding': {
                    'image': id,
                    'site': 'paris',
                    'node': node,
                    'manifest': 'f' * 64,
                    'here': 1,
                    'total': 1,
                    'stored': 1,
                }
            },
        )
        if number % 1000 == 0:
            progress(f'{number:,} of {others:,} other records')
    backend.close()
    store.close()


class _Peer(PeerClient):
    """A client that calls a site's peer server in-process.

    :ivar longest: CPU seconds of the slowest request
    """

    def __init__(self, here, node):
        super().__init__(
            node.records.site,
            Address('here', 9494),
            inprocess.InProcessTransport(self._exchange),
            SystemClock(),
            EmptyDirectory(),
        )
        self.longest, self.requests = 0.0, 0
        self.cut, self.frames = None, 0
        self._here = here
        self._server = record_server(self.site, node.records, [here])

    def _exchange(self, path, body):
        caller = inprocess.certificate(self._here, 'n')
        started = time.process_time()
        response = inprocess.deliver(self._server, caller, path, body)
        response.app_iter = list(response.app_iter)
        self.longest = max(self.longest, time.process_time() - started)
        self.requests += 1
        return inprocess.certificate(self.site, 'n'), response

    @contextlib.contextmanager
    def _frames(self, route, document, maximum, passes=0, most=None):
        with super()._frames(route, document, maximum, passes, most) as reader:
            yield self._counted(reader)

    def _counted(self, reader):
        peer = self

        class Counted:
            last = property(lambda self: reader.last)

            def __iter__(self):
                for frame in reader:
                    peer.frames += 1
                    if peer.cut and peer.frames > peer.cut:
                        peer.cut = None
                        raise errors.Unreachable('cut off')
                    yield frame

        return Counted()


def _timed(action):
    started = time.process_time()
    result = action()
    return time.process_time() - started, result


def _holder(node, results):
    results['first_start'], _ = _timed(node.agent.storage.watcher.run_once)
    node.agent.chunks.collector.collect(always=False)
    node.begin()
    holder = node.agent.chunks
    results['start'], _ = _timed(node.agent.storage.watcher.run_once)
    collect = functools.partial(holder.collector.collect, always=False)
    collect()
    results['collection'], _ = _timed(collect)
    holder.maintenance.compact()  # merge the small packs first
    results['compaction'], _ = _timed(holder.maintenance.compact)


def _packs(node, count, results):
    for number in range(count):
        file = f'{number:032x}'
        node.store.index.register(file)
        (node.store.directory.packs / f'{file}.pack').write_bytes(b'')
    results['tight'] = (
        _timed(lambda: [node.store.capacity() for _ in range(100)])[0] / 100
    )


def _report(node, chunks, results):
    """Measure one progress report of a download."""
    store, id = node.store, str(uuid.UUID(int=0))
    builder, rows, session = ManifestBuilder(), [], store.session()
    rng = random.Random(7)
    with store.index.transaction() as connection:
        pack = store.index.insert_pack(connection, 'f' * 32)
    for _ in range(chunks):
        name = rng.randbytes(32)
        if rng.random() < 0.9:
            rows.append((name, 0, pack, 0, 12_000, 36_000, 1, 0))
        for part in builder.add(Extent(36_000, name)):
            session.put_blob(part)
    for part in builder.finish():
        session.put_blob(part)
    manifest = session.put_blob(builder.root())
    store.refs.add(id, manifest, 'copy', 0)
    session.commit()
    with store.index.transaction() as connection:
        connection.executemany(
            'INSERT INTO chunks VALUES (?, ?, ?, ?, ?, ?, ?, ?)', sorted(rows)
        )
    uploads.record(node.records, 'rennes', id, manifest, chunks * 36_000)
    agent = node.agent

    def report():
        agent.transfers.replica_changes.record_arrival(
            id, manifest, 128, 128 * 12_000, 'site rennes'
        )
        agent.chunks.inventory.report_touched()

    report()
    results['report'] = _timed(lambda: [report() for _ in range(5)])[0] / 5


def _peers(node, folder, results):
    other = Node(folder, 'lyon')
    peer = _Peer('lyon', node)
    total = sum(1 for _ in node.records.all_states())
    peer.cut = max(total // 2, framing.PAGE + 1)  # after at least one page
    results['bootstrap'], _ = _timed(
        lambda: bootstrap.run(SystemClock(), other.records, peer)
    )
    results['bootstrap_request'] = peer.longest
    results['sent_again'] = peer.frames - total
    peer = _Peer('lyon', node)
    results['audit'], done = _timed(
        lambda: anti_entropy.audit(other.records, peer)
    )
    results['audit_request'], results['audit_requests'] = (
        peer.longest,
        peer.requests,
    )
    if done.merged or done.dropped:
        raise AssertionError(f'equal sites differ: {done}')
    other.close()


def run(images, records, chunks, packs, directory, progress):
    """Run the benchmark; return its results.

    :param directory: caches the synthetic records between runs; None disables
        the cache
    """
    work = Path(
        tempfile.mkdtemp(prefix='geo-upkeep-', dir=os.environ.get('TMPDIR'))
    )
    cache_dir = (directory or work) / f'made-{images}-{records}'
    try:
        if not cache_dir.exists():
            (cache_dir / 'new').mkdir(parents=True)
            _fill(cache_dir / 'new', images, records - images, progress)
        shutil.copytree(cache_dir / 'new', work / 'node', dirs_exist_ok=True)
        results: dict[str, Any] = {}
        node = Node(work / 'node')
        for what, action in (
            ('holder', lambda: _holder(node, results)),
            ('report', lambda: _report(node, chunks, results)),
            ('peers', lambda: _peers(node, work, results)),
            ('packs', lambda: _packs(node, packs, results)),
        ):
            progress(what)
            action()
        node.close()
        results['resident'] = (
            resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024
        )
        return {
            'summary': {
                'images': images,
                'records': records,
                'chunks': chunks,
                'packs': packs,
                **{name: round(value, 5) for name, value in results.items()},
            }
        }
    finally:
        shutil.rmtree(work, ignore_errors=True)


def table(results):
    return '\n'.join(
        f'{name:28}{value:>20,}' for name, value in results['summary'].items()
    )
