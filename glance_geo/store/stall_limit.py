# SPDX-License-Identifier: Apache-2.0
"""Keeps threads of glance-api free while a link is down (guarantee P3).

A download is *stalled* if it waits for data whose sources are silent. A few
stalled downloads may wait for the link to return, and any further one fails.
Downloads over a link that works are never limited, however slow it is.
"""

from __future__ import annotations

import contextlib
import functools
import math
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent import futures
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ChunkSource

_T = TypeVar('_T')
_POLL_SECONDS = 0.25


@contextlib.contextmanager
def _helper_thread() -> Iterator[ThreadPoolExecutor]:
    """Provide a thread whose call the download can stop waiting for."""
    pool = ThreadPoolExecutor(1, thread_name_prefix='geo-wait')
    try:
        yield pool
    finally:
        pool.shutdown(wait=False)


class StallLimit:
    """Limits the number of stalled downloads of one process. Thread-safe.

    The methods take a function ``is_stalled``, which must return quickly. It
    is called only while more downloads wait for data than may be stalled.

    :param limit: the number of downloads that may be stalled; 0 for no limit
    """

    def __init__(self, limit: int):
        self._limit = limit or math.inf
        self._lock = threading.Lock()
        self._waiting: set[Future[Any]] = set()
        self._stalled: set[Future[Any]] = set()

    def call(
        self, fetch: Callable[[], _T], is_stalled: Callable[[], bool]
    ) -> _T:
        """Return the result of ``fetch``, which needs data from another node.

        :raises ImageDataUnavailable: too many downloads are stalled; ``fetch``
            may still be running
        """
        # Fail before the call, so that a queue of requests drains quickly.
        if len(self._stalled) >= self._limit and is_stalled():
            raise self._error()
        with _helper_thread() as pool:
            return self._wait(pool.submit(fetch), is_stalled)

    def stream(
        self, pieces: Iterator[bytes], is_stalled: Callable[[], bool]
    ) -> Iterator[bytes]:
        """Yield ``pieces``, each of which may come from another node.

        :raises ImageDataUnavailable: too many downloads are stalled
        """
        take = functools.partial(next, pieces, None)
        with _helper_thread() as pool:
            while (
                piece := self._wait(pool.submit(take), is_stalled)
            ) is not None:
                yield piece

    def _wait(self, future: Future[_T], is_stalled: Callable[[], bool]) -> _T:
        with self._lock:
            self._waiting.add(future)
        try:
            while not futures.wait([future], _POLL_SECONDS).done:
                if len(self._waiting) > self._limit:
                    self._update(future, is_stalled())
            return future.result()
        finally:
            with self._lock:
                self._waiting.discard(future)
                self._stalled.discard(future)

    def _update(self, future: Future[Any], is_stalled: bool) -> None:
        with self._lock:
            self._stalled.discard(future)
            if is_stalled and not future.done():
                if len(self._stalled) >= self._limit:
                    raise self._error()
                self._stalled.add(future)

    def _error(self) -> errors.ImageDataUnavailable:
        return errors.ImageDataUnavailable(
            f'no source of the image responds, and {self._limit} downloads '
            'of this process are already waiting (max_stalled_downloads)',
            'no site that has the data responds',
        )


class LimitedSource:
    """A ``ChunkSource`` whose callers are subject to a ``StallLimit``.

    :param is_stalled: given an image ID and a manifest hash, tells whether the
        image's sources are silent
    """

    def __init__(
        self,
        source: ChunkSource,
        is_stalled: Callable[[str, bytes], bool],
        limit: StallLimit,
    ):
        self._source = source
        self._is_stalled = is_stalled
        self._limit = limit

    def ensure(
        self,
        image_id: str,
        manifest: bytes,
        names: Sequence[bytes],
        *arguments: Any,
        **options: Any,
    ) -> Mapping[bytes, bytes]:
        return self._limit.call(
            lambda: self._source.ensure(
                image_id, manifest, names, *arguments, **options
            ),
            lambda: self._is_stalled(image_id, manifest),
        )
