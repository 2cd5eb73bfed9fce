# SPDX-License-Identifier: Apache-2.0
"""Read locks, which protect the chunks of running downloads from garbage
collection.

A lock is an empty, locked file in the store's ``sessions`` directory whose
name contains the manifest hash and the deduplication domain. The kernel
releases the lock when the process exits, and the next garbage collection
removes the file.
"""

import contextlib
import logging
import re
import uuid
from collections.abc import Iterable, Iterator

from glance_geo.store.chunks import packs
from glance_geo.store.chunks.shared_state import StoreState

LOG = logging.getLogger(__name__)

_NAME = re.compile(r'read-([0-9a-f]{64})-([0-9]+)-[0-9a-f]{32}')


def lock(
    store: StoreState, manifest: bytes, domains: Iterable[int]
) -> contextlib.ExitStack:
    """Protect an image's chunks from garbage collection during a read.

    The protection lasts until the returned object is closed. The call never
    fails: a full or read-only disk must not prevent reads, which then proceed
    without protection.

    :param manifest: hash of the manifest that lists the chunks
    :param domains: the deduplication domains (per-project or shared chunk
        namespaces) in which the chunks are stored
    """
    cleanup = contextlib.ExitStack()
    for domain in domains:
        name = f'read-{manifest.hex()}-{domain}-{uuid.uuid4().hex}'
        try:
            file = packs.create_locked_file(store.directory.sessions / name)
        except OSError as error:
            LOG.debug(
                'Chunk store %s: cannot create a read lock, so the download '
                'continues without one: %s',
                store.path,
                error,
            )
        else:
            cleanup.callback(file.close)
            cleanup.callback(_remove, store, name)
    return cleanup


def _remove(store: StoreState, name: str) -> None:
    with contextlib.suppress(OSError):
        store.remove_session_file(name)


def locked(store: StoreState) -> Iterator[tuple[bytes, int]]:
    """Yield the images being read, which garbage collection must keep.

    Each item is (manifest hash, number of the deduplication domain
    (per-project or shared chunk namespace) that contains the chunks).
    """
    for path in store.directory.sessions.iterdir():
        match = _NAME.fullmatch(path.name)
        if match and store.is_session_alive(path.name):
            yield bytes.fromhex(match[1]), int(match[2])
