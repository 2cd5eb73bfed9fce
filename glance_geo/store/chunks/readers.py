# SPDX-License-Identifier: Apache-2.0
"""Read locks: a running download keeps its chunks from garbage collection.

A lock is an empty, locked file in the store's ``sessions`` directory whose
name holds the manifest and the deduplication domain. The kernel releases the
lock when the process ends, and the next collection removes the file.
"""

import contextlib
import logging
import re
import uuid
from collections.abc import Iterable, Iterator

from glance_geo.store.chunks import packs
from glance_geo.store.chunks.shared_state import OpenStore

LOG = logging.getLogger(__name__)

_NAME = re.compile(r'read-([0-9a-f]{64})-([0-9]+)-[0-9a-f]{32}')


def lock(
    store: OpenStore, manifest: bytes, domains: Iterable[int]
) -> contextlib.ExitStack:
    """Protect the chunks of a manifest until the returned object is closed.

    Never fails: a full or read-only disk must not prevent reads, which are
    unprotected then.
    """
    held = contextlib.ExitStack()
    for domain in domains:
        name = f'read-{manifest.hex()}-{domain}-{uuid.uuid4().hex}'
        try:
            file = packs.locked_file(store.folder.sessions / name)
        except OSError as error:
            LOG.debug('No read lock in %s: %s', store.path, error)
        else:
            held.callback(file.close)
            held.callback(_remove, store, name)
    return held


def _remove(store: OpenStore, name: str) -> None:
    with contextlib.suppress(OSError):
        store.remove_session_file(name)


def locked(store: OpenStore) -> Iterator[tuple[bytes, int]]:
    """Yield (manifest, domain) for each running download."""
    for path in store.folder.sessions.iterdir():
        match = _NAME.fullmatch(path.name)
        if match and store.alive(path.name):
            yield bytes.fromhex(match[1]), int(match[2])
