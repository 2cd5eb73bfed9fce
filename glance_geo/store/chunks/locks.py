# SPDX-License-Identifier: Apache-2.0
"""Who works on a chunk store: told by locks, which the system frees when a
process ends."""

from __future__ import annotations

import fcntl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from glance_geo.disk import ownership
from glance_geo.store.chunks.directory import disk_errors
from glance_geo.store.chunks.shared_state import OpenStore

PATIENCE_SECONDS = 60.0
_LOOK_SECONDS = 0.05


@contextmanager
def exclusive(store: OpenStore, patience: float = 0.0) -> Iterator[bool]:
    """Say whether no other collection or compaction runs; keep it so.

    :param patience: seconds to wait for another to end
    """
    with disk_errors(str(store.path)):
        lock = open(store.path / 'collect.lock', 'w', opener=ownership.opener)
    ends = time.monotonic() + patience
    with lock:
        while not _locked(lock):
            if time.monotonic() >= ends:
                yield False
                return
            time.sleep(_LOOK_SECONDS)
        yield True


def _locked(lock: IO[str]) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def unlocked_packs(store: OpenStore) -> list[Path]:
    """Return the packs that no live writer can be writing."""
    return [path for path in store.pack_files() if is_unused(path)]


def is_unused(path: Path) -> bool:
    """Say whether no live writer can be writing a pack.

    A writer holds a lock on its pack's file while it lives.
    """
    try:
        with open(path, 'rb') as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            return True
    except (BlockingIOError, FileNotFoundError):
        return False
