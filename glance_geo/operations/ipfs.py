# SPDX-License-Identifier: Apache-2.0
"""Files that this site keeps at its node of IPFS, and freeing space there."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.agent import AgentCalls

if TYPE_CHECKING:
    from glance_geo.store.ipfs.node import IPFSNode


@dataclasses.dataclass(frozen=True)
class StoreNode:
    """A store of this site that uses IPFS, and its node.

    :ivar publishes: it is a geo store, whose chunks are published there
    """

    store: str
    publishes: bool
    node: IPFSNode


@dataclasses.dataclass(frozen=True, order=True)
class Kept:
    """A file that a node keeps for an image.

    :ivar why: ``published``, ``replica`` or ``uploaded here``
    :ivar pinned: all of it is there
    :ivar asked: its deletion was asked for
    """

    store: str
    image: str
    cid: str
    why: str
    pinned: bool
    asked: bool


def kept(stores: Iterable[StoreNode]) -> list[Kept]:
    """Return the files that the nodes of some stores keep.

    :raises StoreUnusable: a node does not answer
    """
    return sorted(each for its in stores for each in _kept(its))


def _kept(its: StoreNode) -> Iterator[Kept]:
    from glance_geo.store.ipfs.pins import PinReferences

    refs = PinReferences(its.node, its.store)
    pinned, asked = its.node.pins(), set(refs.unpin_requests())
    for ref in refs.all():
        why = 'replica' if ref.nonce == COPY else 'uploaded here'
        yield Kept(
            its.store,
            ref.image,
            ref.cid,
            'published' if its.publishes else why,
            ref.cid in pinned,
            ref in asked,
        )


def unpin(agent: AgentCalls) -> str | None:
    """Make an agent unpin what no image refers to any more.

    :returns: why it did not, if so
    """
    try:
        agent.call('/pins', {})
    except errors.Unreachable as error:
        return str(error)
    return None


@dataclasses.dataclass(frozen=True)
class Freed:
    """Blocks that a node removed.

    :ivar node: its address
    """

    node: str
    blocks: int
    bytes: int


def collect(stores: Iterable[StoreNode]) -> list[Freed]:
    """Let the nodes of some stores remove what is not pinned.

    :raises StoreUnusable: a node does not answer
    """
    nodes = {its.node.address: its.node for its in stores}
    return [_collect(node) for node in nodes.values()]


def _collect(node: IPFSNode) -> Freed:
    before, _ = node.space()
    blocks = node.collect()
    return Freed(node.address, blocks, before - node.space()[0])
