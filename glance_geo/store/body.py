# SPDX-License-Identifier: Apache-2.0
"""Reads the body of an upload in blocks and computes Glance's checksums.

MD5, the multihash and the consumer of the blocks run in parallel, a few blocks
apart, because the hash libraries release the GIL. A body that is smaller than
one block is processed in the calling thread, since starting threads would take
longer than the work.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any, Protocol

from glance_geo.core import errors

BLOCK = 2 * 1024 * 1024
_BLOCKS_IN_FLIGHT = 5


class Readable(Protocol):
    """A source of bytes with a file-like ``read`` method."""

    def read(self, size: int) -> bytes: ...


class SizeMismatch(errors.GeoError):
    """An upload is shorter or longer than the size that the client
    declared.
    """


class _InlineExecutor(Executor):
    """An executor that runs each task immediately in the calling thread."""

    def submit(
        self, call: Callable[..., Any], /, *arguments: Any, **keywords: Any
    ) -> Future[Any]:
        future: Future[Any] = Future()
        try:
            future.set_result(call(*arguments, **keywords))
        except Exception as error:
            future.set_exception(error)
        return future


class ImageBody:
    """A single-use iterator over the 2 MiB blocks of an upload, which hashes
    them.

    Use it as a context manager. Entering it reads the first block. Iteration
    raises SizeMismatch if the data does not have the declared size.

    :param image: image id, for error messages
    :param declared_size: size in bytes that the client declared; 0 if unknown
    :param hashing_algo: ``hashlib`` name of the multihash algorithm
    :param verifier: Glance's signature verifier, which is updated with each
        block
    :ivar size: number of bytes read so far
    """

    def __init__(
        self,
        image: str,
        source: Readable,
        declared_size: int,
        hashing_algo: str,
        verifier: Any = None,
    ):
        self._image = image
        self._source = source
        self._declared_size = declared_size
        self._verifier = verifier
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._multihash = hashlib.new(hashing_algo)
        self._workers = ExitStack()
        self._first = b''
        self._surplus = b''
        self.size = 0

    def __enter__(self) -> ImageBody:
        self._first = self._read_block()
        return self

    def __exit__(self, *_: Any) -> None:
        self._workers.close()

    def create_executor(self, threads: int) -> Executor:
        """Create an executor for work on the blocks, shut down when the
        context exits.

        For a body smaller than one block, the executor runs tasks in the
        calling thread.

        :param threads: number of threads; with one thread, tasks run in order
        """
        return self._workers.enter_context(
            _InlineExecutor()
            if len(self._first) < BLOCK
            else ThreadPoolExecutor(threads)
        )

    def _read_block(self) -> bytes:
        """Read one full block, or the remainder at the end of the body.

        A source may return fewer bytes than requested. Glance 30 under uWSGI
        may also return more, because it returns entire HTTP chunks.
        """
        parts = [self._surplus] if self._surplus else []
        length = len(self._surplus)
        while length < BLOCK and (data := self._source.read(BLOCK - length)):
            parts.append(data)
            length += len(data)
        buffered = parts[0] if len(parts) == 1 else b''.join(parts)
        self._surplus = buffered[BLOCK:]
        return buffered[:BLOCK]

    def _blocks(self) -> Iterator[bytes]:
        block, self._first = self._first, b''
        while block:
            yield block
            block = self._read_block() if len(block) == BLOCK else b''

    def __iter__(self) -> Iterator[bytes]:
        hashing: deque[list[Future[Any]]] = deque()
        md5_worker, multihash_worker = (
            self.create_executor(1),
            self.create_executor(1),
        )
        for block in self._blocks():
            self.size += len(block)
            if self._declared_size and self.size > self._declared_size:
                raise SizeMismatch.public(
                    f'image {self._image}: the upload is longer than the '
                    f'declared size of {self._declared_size} bytes. Upload it '
                    'again with the correct size'
                )
            hashing.append(
                [
                    md5_worker.submit(self._md5.update, block),
                    multihash_worker.submit(self._multihash.update, block),
                ]
            )
            if self._verifier is not None:
                self._verifier.update(block)
            yield block
            if len(hashing) >= _BLOCKS_IN_FLIGHT:
                for future in hashing.popleft():
                    future.result()
        for futures in hashing:
            for future in futures:
                future.result()
        if self._declared_size and self.size != self._declared_size:
            raise SizeMismatch.public(
                f'image {self._image}: the upload has {self.size} bytes, but '
                f'the declared size is {self._declared_size} bytes. Check the '
                'size and upload it again'
            )

    @property
    def checksum(self) -> str:
        """The MD5 of the upload in hex, valid after all blocks have been
        read.
        """
        return self._md5.hexdigest()

    @property
    def multihash(self) -> str:
        """Glance's ``os_hash_value`` in hex, valid after all blocks have been
        read.
        """
        return self._multihash.hexdigest()
