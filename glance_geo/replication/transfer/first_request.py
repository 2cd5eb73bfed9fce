# SPDX-License-Identifier: Apache-2.0
"""Beginning to read an image of which nothing is here.

The manifest, the segment that lists what is read first, and the first chunks
come in one answer: each would cost a round trip.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Protocol, runtime_checkable

from glance_geo.core import errors
from glance_geo.core.images.manifest import name_of, parse_root, parse_segment
from glance_geo.core.interfaces.sources import (
    Candidate,
    ChunkProvider,
    ReadPosition,
)
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import FirstRequest
from glance_geo.replication.transfer.failure_causes import (
    FAILURES,
    unavailable,
)
from glance_geo.replication.transfer.manifest_index import Table
from glance_geo.replication.transfer.pass_through import verified
from glance_geo.replication.transfer.waiters import Wanted

# Chunks that come with the manifest: some of them may be here already.
_FIRST = 1

Named = tuple[bytes, bytes]
"""(name, bytes) of a chunk."""


@runtime_checkable
class Opener(Protocol):
    """A provider that gives all that in one answer."""

    def opening(
        self, asked: FirstRequest
    ) -> AbstractContextManager[Iterable[bytes]]: ...


def opener(provider: ChunkProvider) -> Opener:
    """Return a provider that gives all that in one answer.

    :raises UnknownToPeer: it does not
    """
    if not isinstance(provider, Opener):
        raise errors.UnknownToPeer(f'{provider.label} has no such call')
    return provider


def open_manifest(
    wanted: Wanted,
    candidates: Iterable[Candidate],
    reading: ReadPosition | None,
    purpose: Priority,
    told: Callable[[int], None],
) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield (who gave it, name, bytes) of the manifest, and of what a reader
    needs next.

    :param told: called with how many other nodes fetch the image, if that is
        told
    :raises BitsUnavailable: nobody has it
    """
    asked: list[tuple[str, Exception | None]] = []
    for _, provider, _ in candidates:
        has_it, cause = False, None
        try:
            for name, data in _from(provider, wanted, reading, purpose, told):
                has_it = True
                yield provider.label, name, data
        except FAILURES as error:
            cause = error
        if has_it:
            return  # what did not come with it is fetched like the rest
        asked.append((provider.label, cause))
    raise unavailable(wanted.image, 1, asked)


def _from(
    provider: ChunkProvider,
    wanted: Wanted,
    reading: ReadPosition | None,
    purpose: Priority,
    told: Callable[[int], None],
) -> Iterator[Named]:
    if reading is not None:
        asked = FirstRequest(
            wanted.image,
            wanted.manifest,
            reading.start,
            reading.stop,
            _FIRST,
            purpose,
            told,
        )
        try:
            with opener(provider).opening(asked) as frames:
                yield from _checked(
                    provider.label, wanted.manifest, reading.start, frames
                )
            return
        except errors.UnknownToPeer:
            pass  # not an Opener (IPFS, for example): fetch the manifest alone
    for name, data in verified(
        provider, wanted.image, wanted.manifest, [wanted.manifest], purpose
    ):
        if data:
            yield name, data


def _checked(
    label: str, manifest: bytes, start: int, frames: Iterable[bytes]
) -> Iterator[Named]:
    """Yield what an answer has, each part verified by the one before.

    :raises PeerMisbehaved: something is not what its name says
    """
    expected: Iterator[bytes] = iter([manifest])
    table: Table | None = None
    is_listed = True
    for place, data in enumerate(frames):
        name = next(expected, None)
        # A node that lost what lists the rest has done no wrong.
        is_listed &= place > 1 or bool(data)
        if not data or not is_listed:
            continue
        if name is None or name_of(data) != name:
            raise errors.PeerMisbehaved(
                f'{label} sent wrong bytes for chunk {(name or b"").hex()}'
            )
        yield name, data
        if place == 0:
            root = parse_root(data)
            table = Table.of_root(root)
            ref = root.segments[table.under(start)] if root.segments else None
            expected = iter([ref.name] if ref else [])
        elif place == 1 and ref is not None and table is not None:
            its = Table(
                parse_segment(ref, data), table.starts[table.under(start)]
            )
            expected = map(its.__getitem__, range(its.under(start), len(its)))
