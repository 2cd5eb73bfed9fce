# SPDX-License-Identifier: Apache-2.0
"""The least work that a verified, durable chunk transfer needs in Python.

The sender writes stored chunks to a TLS connection in batches. The receiver
decompresses and hashes each chunk, appends the batch to a pack, and commits
the index rows. The CPU time of both is the baseline for the agents' CPU time.
"""

import contextlib
import os
import socket
import sqlite3
import ssl
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import blake3
import zstandard

from glance_geo.replication.pki.tls import create_context
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.upload import upload

_BATCH = 128
_IMAGE = '00000000-0000-4000-8000-000000000000'

Batch = tuple[Path, list[packs.PackEntry]]
"""A pack file, and consecutive entries in that file."""


def _store(image: Path, directory: Path) -> list[Batch]:
    with (
        contextlib.closing(ChunkStore(directory)) as store,
        open(image, 'rb') as source,
    ):
        upload(store, _IMAGE, '0' * 16, source, 0, 'sha512')
    batches = []
    for pack in directory.glob('packs/*.pack'):
        entries = list(packs.entries(pack))
        for start in range(0, len(entries), _BATCH):
            batches.append((pack, entries[start : start + _BATCH]))
    return batches


def _length(entries: list[packs.PackEntry]) -> int:
    return entries[-1].offset + entries[-1].stored - entries[0].offset


def _secure(sock: socket.socket, keys: Path, is_server: bool) -> ssl.SSLSocket:
    context = create_context(
        ssl.Purpose.CLIENT_AUTH if is_server else ssl.Purpose.SERVER_AUTH,
        *(str(keys / name) for name in ('ca.crt', 'site.crt', 'site.key')),
    )
    context.check_hostname = False
    return context.wrap_socket(sock, server_side=is_server)


def _send(address: tuple[str, int], keys: Path, batches: list[Batch]) -> None:
    with _secure(socket.create_connection(address), keys, False) as stream:
        for pack, entries in batches:
            with open(pack, 'rb') as file:
                file.seek(entries[0].offset)
                stream.sendall(file.read(_length(entries)))
        stream.recv(1)  # Closing first could discard unread data.


def _receive(
    stream: ssl.SSLSocket, directory: Path, batches: list[Batch]
) -> None:
    decompressor = zstandard.ZstdDecompressor()
    with (
        stream.makefile('rb') as reader,
        open(directory / 'received.pack', 'wb', buffering=0) as pack,
        contextlib.closing(
            sqlite3.connect(directory / 'received.db')
        ) as index,
    ):
        index.execute('PRAGMA journal_mode=WAL')
        index.execute('CREATE TABLE chunks (name PRIMARY KEY, offset)')
        for _, entries in batches:
            received = reader.read(_length(entries))
            for entry in entries:
                start = entry.offset - entries[0].offset
                data = received[start : start + entry.stored]
                if entry.codec:
                    data = decompressor.decompress(data)
                if blake3.blake3(data).digest() != entry.name:
                    raise ValueError(f'chunk {entry.name.hex()} is corrupt')
            pack.write(received)
            os.fdatasync(pack)
            with index:
                index.executemany(
                    'INSERT OR IGNORE INTO chunks VALUES (?, ?)',
                    [(entry.name, entry.offset) for entry in entries],
                )


def cpu_seconds(image: Path, keys: Path) -> float:
    """Transfer an image over loopback; return the CPU seconds of both ends.

    :param keys: the key directory of any node
    """
    with (
        tempfile.TemporaryDirectory(prefix='geo-bench-') as work,
        ThreadPoolExecutor(1) as sender,
        socket.create_server(('127.0.0.1', 0)) as listener,
    ):
        batches = _store(image, Path(work, 'chunks'))
        before = time.process_time()
        sending = sender.submit(_send, listener.getsockname(), keys, batches)
        with _secure(listener.accept()[0], keys, True) as stream:
            _receive(stream, Path(work), batches)
        sending.result()
        return time.process_time() - before
