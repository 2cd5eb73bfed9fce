# SPDX-License-Identifier: Apache-2.0
"""``tools/bench store``: compare the geo store with Glance's file store.

Both run alternately through their glance_store drivers, on the same disk.
Every PUT is durable: the benchmark calls fsync on the file store's file and
directory, which its driver omits. Data that is read is sent to another process
through a TCP socket.
"""

import contextlib
import os
import platform
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

from benchlib import Unavailable, storehttp
from benchlib.rounds import Rounds
from benchlib.storeinputs import debian, local

_RANGE = 4 * 1024 * 1024
_RANGES = 48
_DRAIN = """
import socket
server = socket.create_server(("127.0.0.1", 0))
print(server.getsockname()[1], flush=True)
buffer = bytearray(1 << 20)
while True:
    one, _ = server.accept()
    while one.recv_into(buffer):
        pass
    one.sendall(b".")
    one.close()
"""


class Drain:
    """A process that discards all data that it receives."""

    def __init__(self):
        self._process = subprocess.Popen(
            [sys.executable, '-c', _DRAIN], stdout=subprocess.PIPE, text=True
        )
        assert self._process.stdout is not None
        self._port = int(self._process.stdout.readline())

    def send(self, pieces):
        with socket.create_connection(('127.0.0.1', self._port)) as connection:
            for piece in pieces:
                connection.sendall(piece)
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)

    def close(self):
        self._process.kill()
        self._process.wait()


class Stores:
    """Both drivers, as Glance would load them."""

    def __init__(self, directory):
        import glance_store
        from glance_store import location
        from oslo_config import cfg

        self.directory = directory
        (directory / 'files').mkdir()
        (directory / 'keys').write_text(f'k1 {"5a" * 32}\n')
        (directory / 'glance-api.conf').write_text(f"""
[DEFAULT]
enabled_backends = geo:geo,file:file
[glance_store]
default_backend = geo
[geo]
geo_store_datadir = {directory}/chunks
[file]
filesystem_store_datadir = {directory}/files
[glance_geo]
site_name = bench
metadata_backend = sqlite:///{directory}/metadata.db
agent_socket =
location_keys_file = {directory}/keys
""")
        conf = cfg.CONF
        with contextlib.suppress(cfg.DuplicateOptError):
            conf.register_opt(cfg.DictOpt('enabled_backends'))
        conf(['--config-file', str(directory / 'glance-api.conf')])
        glance_store.register_store_opts(conf)
        glance_store.create_multi_stores(conf)
        self._location = lambda uri, name: (
            location.get_location_from_uri_and_backend(uri, name, conf=conf)
        )
        self._drivers = {
            name: glance_store.get_store_from_store_identifier(name)
            for name in ('file', 'geo')
        }
        self.chunks = self._drivers['geo']._chunks()

    def put(self, name, path):
        """Store an image, durably; return its location."""
        image = str(uuid.uuid4())
        with open(path, 'rb') as source:
            uri = self._drivers[name].add(
                image, source, path.stat().st_size, 'sha512'
            )[0]
        if name == 'file':
            for each, flags in (
                (self.directory / 'files' / image, os.O_RDONLY),
                (self.directory / 'files', os.O_RDONLY | os.O_DIRECTORY),
            ):
                descriptor = os.open(each, flags)
                os.fsync(descriptor)
                os.close(descriptor)
        return self._location(uri, name)

    def get(self, name, location_of, start=0, length=None):
        return self._drivers[name].get(
            location_of, offset=start, chunk_size=length
        )[0]

    def forget(self, name, location_of):
        """Remove an image and the chunks that only this image used."""
        if name == 'file':
            self._drivers[name].delete(location_of)
            return
        geo = location_of.store_location.parsed
        self.chunks.refs.drop(geo.image, geo.manifest, geo.nonce)
        self.chunks.collect()

    def cool(self):
        """Evict the files of both stores from the page cache."""
        os.sync()
        for path in [
            *(self.directory / 'files').iterdir(),
            *self.chunks.pack_files(),
        ]:
            with open(path, 'rb') as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _warm(*paths):
    for path in paths:
        with open(path, 'rb') as file:
            while file.read(1 << 22):
                pass


def _input(stores, rounds, what, path, turn, drain, rng, more):
    """One round of one input on both stores."""
    _warm(path)
    size = path.stat().st_size
    location_of = {}
    names = ['file', 'geo'][:: 1 if turn % 2 else -1]
    for name in names:
        location_of[name] = rounds.take(
            f'put_{what}', name, lambda n=name: stores.put(n, path)
        )
    for name in names:
        rounds.take(
            f'get_{what}',
            name,
            lambda n=name: drain.send(stores.get(n, location_of[n])),
        )
    if more:
        starts = [rng.randrange(max(1, size - _RANGE)) for _ in range(_RANGES)]
        for name in names:
            rounds.take(
                'get_random',
                name,
                lambda n=name: drain.send(
                    piece
                    for start in starts
                    for piece in stores.get(n, location_of[n], start, _RANGE)
                ),
            )
        for name in names:
            stores.cool()
            rounds.take(
                'get_cold',
                name,
                lambda n=name: drain.send(stores.get(n, location_of[n])),
            )
    for name in names:
        stores.forget(name, location_of[name])


def _measure(stores, inputs, count, seed, progress):
    rounds, rng, drain = Rounds(), random.Random(seed), Drain()
    kinds = [('raw', inputs.raw, True), ('dense', inputs.dense, False)]
    if inputs.qcow2 is not None:
        kinds.append(('qcow2', inputs.qcow2, False))
    try:
        for turn in range(count):
            progress(f'round {turn + 1} of {count}')
            for what, path, more in kinds:
                _input(stores, rounds, what, path, turn, drain, rng, more)
            first = stores.put('geo', inputs.first)
            _input(
                stores,
                rounds,
                'updated',
                inputs.updated,
                turn,
                drain,
                rng,
                False,
            )
            stores.forget('geo', first)
    finally:
        drain.close()
    return rounds.times


def _stored(stores, inputs, progress):
    """Return the bytes that the image set occupies in each store."""
    progress('stored bytes: geo')
    for path in inputs.all:
        stores.put('geo', path)
    stores.chunks.index.query('PRAGMA wal_checkpoint(TRUNCATE)')
    sizes = {
        'geo': stores.chunks.used_bytes(),
        'file': sum(path.stat().st_size for path in inputs.all),
    }
    index = stores.chunks.directory.index.stat().st_size
    chunks = stores.chunks.index.totals()[0]
    return {'bytes': sizes, 'index': index, 'chunks': chunks}


def _ratios(times):
    """Return {operation: file store time / geo store time}.

    A ratio above 1 means that the geo store is faster. Ratios are computed per
    round, so background load affects both stores equally. The result has their
    median, minimum and maximum.
    """
    ratios = {}
    for what, by_store in times.items():
        per_round = [
            file_time / geo_time
            for file_time, geo_time in zip(
                by_store['file'], by_store['geo'], strict=True
            )
        ]
        ratios[what] = {
            'median': round(statistics.median(per_round), 3),
            'min': round(min(per_round), 3),
            'max': round(max(per_round), 3),
        }
    return ratios


def run(images, rounds, seed, quick, http, progress):
    """Run the benchmark; return its results.

    :raises Unavailable: a required program is missing
    """
    work = Path(
        tempfile.mkdtemp(prefix='geo-bench-', dir=os.environ.get('TMPDIR'))
    )
    try:
        progress('images')
        inputs = local(work, 48, seed) if quick else debian(images, work, seed)
        (work / 'stores').mkdir()
        stores = Stores(work / 'stores')
        times = _measure(stores, inputs, rounds, seed, progress)
        stored = _stored(stores, inputs, progress)
        http_times = (
            storehttp.run(inputs, rounds, work, progress) if http else {}
        )
        ratios = _ratios({**times, **http_times})
        geo = stored['bytes']['geo'] + stored['index']
        summary = {what: ratio['median'] for what, ratio in ratios.items()}
        summary['index_share'] = round(
            stored['index'] / stored['bytes']['geo'], 4
        )
        summary['stored_vs_file'] = round(geo / stored['bytes']['file'], 3)
        return {
            'summary': summary,
            'ratios': ratios,
            'stored': stored,
            'seconds': {
                what: {
                    name: [round(t, 4) for t in values]
                    for name, values in by_store.items()
                }
                for what, by_store in {**times, **http_times}.items()
            },
            'inputs': {
                name: [str(path.name), path.stat().st_size]
                for name, path in vars(inputs).items()
                if isinstance(path, Path)
            },
            'rounds': rounds,
            'seed': seed,
            'cpus': os.cpu_count(),
            'machine': platform.platform(),
        }
    finally:
        shutil.rmtree(work, ignore_errors=True)


__all__ = ['Unavailable', 'run']
