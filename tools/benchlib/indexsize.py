# SPDX-License-Identifier: Apache-2.0
"""``tools/bench index``: the index of a large store of synthetic chunks.

The chunk data does not exist. The index, and the manifests that garbage
collection reads, are real.
"""

import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

from glance_geo.core.images.manifest import Extent, ManifestBuilder

_UNITS = {'GiB': 1 << 30, 'TiB': 1 << 40}
_AVERAGE = 36_000  # measured mean chunk size in bytes
_BATCH = 500_000
_LOOK_UPS = 200_000
_IMAGE = 10 << 30


def parse(text):
    """Parse a size such as 1TiB; return it in bytes."""
    match = re.fullmatch(r'(\d+)(GiB|TiB)', text)
    if match is None:
        raise ValueError(f'invalid size {text!r}: use a value such as 1TiB')
    return int(match[1]) * _UNITS[match[2]]


def _fill(store, chunks, seed, progress):
    """Insert synthetic chunks in name order, and images that use them.

    The manifests are real. Each of n images takes every nth chunk, so its
    chunk names span the whole range, as hashes do.
    """
    rng, step = random.Random(seed), 2**256 // chunks
    index, session = store.index, store.session()
    with index.transaction() as connection:
        packs = [
            index.insert_pack(connection, f'{n:032x}')
            for n in range(max(1, chunks // 20_000))
        ]
    images = max(1, chunks * _AVERAGE // _IMAGE)
    builders = [ManifestBuilder() for _ in range(images)]
    for start in range(0, chunks, _BATCH):
        rows = []
        for position in range(start, min(chunks, start + _BATCH)):
            name = (position * step + rng.randrange(step)).to_bytes(32, 'big')
            raw = rng.randrange(8192, 131072)
            rows.append(
                (
                    name,
                    0,
                    rng.choice(packs),
                    rng.randrange(1 << 28),
                    raw // 3,
                    raw,
                    1,
                    0,
                )
            )
            for part in builders[position % images].add(Extent(raw, name)):
                session.put_blob(part)
        with index.transaction(durable=False) as connection:
            connection.executemany(
                'INSERT INTO chunks VALUES (?, ?, ?, ?, ?, ?, ?, ?)', rows
            )
        progress(f'{start + len(rows):,} of {chunks:,} chunks')
    for number, builder in enumerate(builders):
        for part in builder.finish():
            session.put_blob(part)
        root = session.put_blob(builder.root())
        store.refs.add(str(uuid.UUID(int=number)), root, '0' * 16, 0)
    session.commit()


def _resident():
    with open('/proc/self/status') as status:
        return {
            line.split(':')[0]: int(line.split()[1]) * 1024
            for line in status
            if line.startswith(('VmHWM', 'VmRSS'))
        }


def _use(folder, seed):
    """Measure lookup and GC time and memory; runs in a separate process."""
    from glance_geo.store.chunks.chunkstore import ChunkStore

    store, rng = ChunkStore(folder), random.Random(seed)
    names = [
        row[0]
        for row in store.index.query(
            'SELECT name FROM chunks WHERE name > ? LIMIT 1000',
            (rng.randbytes(32),),
        )
    ]
    before = _resident()['VmRSS']
    started = time.perf_counter()
    for _ in range(_LOOK_UPS // 64):
        # Imitate an upload: batches in which half the chunks exist.
        store.index.protect_existing(
            1,
            0,
            rng.sample(names, 32) + [rng.randbytes(32) for _ in range(32)],
        )
    lookup_seconds = (time.perf_counter() - started) / _LOOK_UPS
    lookup_peak = _resident()['VmHWM']
    started = time.perf_counter()
    removed = store.collect().chunks
    return {
        'before': before,
        'look_ups': lookup_peak,
        'look_up_us': lookup_seconds * 1e6,
        'collection': _resident()['VmHWM'],
        'collection_seconds': time.perf_counter() - started,
        'removed': removed,
    }


def run(logical, progress):
    """Measure the index for ``logical`` bytes of images; return results."""
    from glance_geo.store.chunks.chunkstore import ChunkStore

    folder = Path(
        tempfile.mkdtemp(prefix='geo-index-', dir=os.environ.get('TMPDIR'))
    )
    try:
        chunks = logical // _AVERAGE
        store = ChunkStore(folder)
        _fill(store, chunks, 1, progress)
        store.index.query('PRAGMA wal_checkpoint(TRUNCATE)')
        progress('lookups and garbage collection')
        result = subprocess.run(
            [
                sys.executable,
                '-c',
                'import sys, json; sys.path.insert(0, '
                f'{str(Path(__file__).resolve().parents[1])!r}); '
                'from benchlib import indexsize; '
                f'print(json.dumps(indexsize._use({str(folder)!r}, 2)))',
            ],
            check=True,
            stdout=subprocess.PIPE,
        )
        import json

        usage = json.loads(result.stdout)
        if usage['removed']:
            raise AssertionError(
                'garbage collection deleted chunks that images refer to'
            )
        stored = store.index.query('SELECT sum(stored) FROM chunks')[0][0]
        size = (folder / 'index.db').stat().st_size
        return {
            'summary': {
                'logical_bytes': logical,
                'chunks': chunks,
                'index_bytes': size,
                'bytes_per_chunk': round(size / chunks, 1),
                'index_share': round(size / stored, 4),
                'resident_bytes': usage['look_ups'],
                'resident_bytes_collecting': usage['collection'],
                'look_up_microseconds': round(usage['look_up_us'], 2),
                'collection_seconds': round(usage['collection_seconds'], 1),
            }
        }
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def table(results):
    return '\n'.join(
        f'{name:28}{value:>20,}' for name, value in results['summary'].items()
    )
