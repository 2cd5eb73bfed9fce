# SPDX-License-Identifier: Apache-2.0
"""The body of an upload: blocks, and the hashes that Glance wants of them.

md5, the multihash and whoever takes the blocks run beside each other (the
libraries release the GIL), a few blocks apart. What fits into one block has
nothing to run beside: there threads would take longer than the work.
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
    def read(self, size: int) -> bytes: ...


class SizeMismatch(errors.GeoError):
    """The body is shorter or longer than announced."""


class _AtOnce(Executor):
    """Does what it is given at once, in the thread that gives it."""

    def submit(
        self, call: Callable[..., Any], /, *arguments: Any, **named: Any
    ) -> Future[Any]:
        done: Future[Any] = Future()
        try:
            done.set_result(call(*arguments, **named))
        except Exception as error:
            done.set_exception(error)
        return done


class ImageBody:
    """Iterates over a body's blocks, once; a context manager, which reads the
    first block when it is entered.

    :param announced: bytes; 0: unknown
    :param hashing_algo: of the multihash, as ``hashlib`` names it
    :param verifier: gets every block (Glance's signature check)
    :ivar size: bytes that came

    Iterating raises SizeMismatch, the latest at the end.
    """

    def __init__(
        self,
        image: str,
        source: Readable,
        announced: int,
        hashing_algo: str,
        verifier: Any = None,
    ):
        self._image = image
        self._source = source
        self._announced = announced
        self._verifier = verifier
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._multihash = hashlib.new(hashing_algo)
        self._workers = ExitStack()
        self._first = b''
        self._surplus = b''
        self.size = 0

    def __enter__(self) -> ImageBody:
        self._first = self._block()
        return self

    def __exit__(self, *_: Any) -> None:
        self._workers.close()

    def workers(self, threads: int) -> Executor:
        """Return what does the work on the blocks, for as long as the body is
        entered.

        :param threads: how many may work at a time; one keeps the order
        """
        return self._workers.enter_context(
            _AtOnce()
            if len(self._first) < BLOCK
            else ThreadPoolExecutor(threads)
        )

    def _block(self) -> bytes:
        """Return a block of full size, or what is left at the end; sources
        give as little as they like, and Glance 30 under uWSGI gives whole HTTP
        chunks, also if that is more than was asked for."""
        parts = [self._surplus] if self._surplus else []
        length = len(self._surplus)
        while length < BLOCK and (data := self._source.read(BLOCK - length)):
            parts.append(data)
            length += len(data)
        came = parts[0] if len(parts) == 1 else b''.join(parts)
        self._surplus = came[BLOCK:]
        return came[:BLOCK]

    def _blocks(self) -> Iterator[bytes]:
        block, self._first = self._first, b''
        while block:
            yield block
            block = self._block() if len(block) == BLOCK else b''

    def __iter__(self) -> Iterator[bytes]:
        hashing: deque[list[Future[Any]]] = deque()
        one, two = self.workers(1), self.workers(1)
        for block in self._blocks():
            self.size += len(block)
            if self._announced and self.size > self._announced:
                raise SizeMismatch.to_all(
                    f'image {self._image}: body is longer than the '
                    f'{self._announced} bytes announced. Upload it again with '
                    f'its true size'
                )
            hashing.append(
                [
                    one.submit(self._md5.update, block),
                    two.submit(self._multihash.update, block),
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
        if self._announced and self.size != self._announced:
            raise SizeMismatch.to_all(
                f'image {self._image}: body has {self.size} bytes, '
                f'{self._announced} were announced. Check its size, and '
                f'upload it again'
            )

    @property
    def checksum(self) -> str:
        """The md5, once all was iterated over."""
        return self._md5.hexdigest()

    @property
    def multihash(self) -> str:
        """The multihash, once all was iterated over."""
        return self._multihash.hexdigest()
