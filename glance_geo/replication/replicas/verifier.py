# SPDX-License-Identifier: Apache-2.0
"""Reads and verifies a local replica before the node grants a lease on it."""

import threading
import time
from collections.abc import Collection
from concurrent.futures import CancelledError, Future, ThreadPoolExecutor
from concurrent.futures import TimeoutError as FutureTimeout

from glance_geo.core.images.manifest import all_chunks
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.placement.shards import Shard

# A lease is granted only on data that was verified within this period.
_FRESH_SECONDS = 600.0
_CACHE_SIZE = 1000
# How long a lease request waits for the verification.
WAIT_SECONDS = 3.0

_VerificationKey = tuple[str, bytes, Shard | None]


class ReplicaVerifier:
    """Verifies local replicas one at a time in the background. Thread-safe."""

    def __init__(self, store: LocalChunks):
        self._store = store
        self._lock = threading.Lock()
        self._reader = ThreadPoolExecutor(1, 'verify')
        self._stopped = False
        self._verifications: dict[_VerificationKey, Future[bool]] = {}
        self._verified_at: dict[_VerificationKey, float] = {}

    def begin(
        self,
        names: Collection[str],
        manifest: bytes,
        shard: Shard | None = None,
    ) -> Future[bool] | None:
        """Start verifying a replica, or reuse a verification of the last 10
        minutes.

        :param names: the image IDs under which the replica may be stored
        :param shard: verify only these chunks; None verifies all
        :returns: a future that is True if the data is complete and intact;
            None if too many verifications are queued or the verifier was
            stopped
        """
        key = (min(names), manifest, shard)
        with self._lock:
            verification = self._verifications.get(key)
            if verification is not None and (
                not verification.done()
                or time.monotonic()
                <= self._verified_at.get(key, 0) + _FRESH_SECONDS
            ):
                return verification
            for old in [
                old
                for old, future in self._verifications.items()
                if future.done()
            ][: max(0, len(self._verifications) - _CACHE_SIZE)]:
                del self._verifications[old]
                self._verified_at.pop(old, None)
            if self._stopped or len(self._verifications) > _CACHE_SIZE:
                return None
            verification = self._verifications[key] = self._reader.submit(
                self._verify, names, key
            )
            return verification

    def stop(self) -> None:
        """Cancel waiting verifications and let the reader thread exit."""
        with self._lock:
            self._stopped = True
        self._reader.shutdown(wait=False, cancel_futures=True)

    def _verify(self, names: Collection[str], key: _VerificationKey) -> bool:
        _, manifest, shard = key
        is_intact = self._store.find_image_id(
            names, manifest
        ) is not None and self._store.view(names, manifest).verify(
            shard.has if shard else all_chunks
        )
        if is_intact:
            # Cache only successes, so that a failed replica is verified again.
            self._verified_at[key] = time.monotonic()
        return is_intact


def wait_for_verification(
    verification: Future[bool] | None, deadline: float
) -> bool | None:
    """Wait for a replica verification and return whether the data is intact.

    :param deadline: monotonic time at which to stop waiting
    :returns: None if the verification is unfinished, was cancelled or was
        never started
    """
    if verification is None:
        return None
    try:
        return verification.result(max(0.0, deadline - time.monotonic()))
    except (FutureTimeout, CancelledError):
        return None
