# SPDX-License-Identifier: Apache-2.0
"""The chunk store after a process crash, and its memory use."""

import subprocess
import sys
import tracemalloc

from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE

store = chunks.store  # a fixture


def test_p1_gc_removes_the_data_of_a_killed_writer(store):
    script = (
        'import io, os, sys, random\n'
        'from glance_geo.store.chunks.chunkstore import ChunkStore\n'
        'store = ChunkStore(sys.argv[1])\n'
        'session = store.session()\n'
        'for n in range(50):\n'
        '    session.put_blob(random.randbytes(30000))\n'
        'session.flush()\n'
        'session.put_blob(random.randbytes(30000))\n'
        'os.kill(os.getpid(), 9)\n'
    )
    result = subprocess.run([sys.executable, '-c', script, str(store.path)])
    assert result.returncode == -9
    assert store.index.totals()[0] == 50
    store.collect()
    assert store.index.totals()[0] == 0 and store.pack_files() == []
    assert store.dead_sessions() == []


def test_memory_stays_flat(store, rng):
    class Long:
        left = 300_000_000

        def read(self, size):
            part = min(size, self.left)
            self.left -= part
            return rng.randbytes(part)

    tracemalloc.start()
    stored = upload(store, IMAGE, '0' * 16, Long(), 0, 'sha512')
    written = tracemalloc.get_traced_memory()[1]
    tracemalloc.reset_peak()
    for _ in ImageReader(store, IMAGE, stored.manifest, NoSource()).read()[0]:
        pass
    read = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert written < 128 << 20 and read < 128 << 20
