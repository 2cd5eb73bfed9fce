# SPDX-License-Identifier: Apache-2.0
"""Lists the files that this site pins in IPFS, and frees space on the node."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING

from glance_geo.core import errors
from glance_geo.core.images.unreferenced import COPY
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import Empty

if TYPE_CHECKING:
    from glance_geo.store.ipfs.node import IPFSNode


@dataclasses.dataclass(frozen=True)
class StoreNode:
    """This site's ``ipfs`` store, and its IPFS node."""

    store: str
    node: IPFSNode


@dataclasses.dataclass(frozen=True, order=True)
class PinnedFile:
    """A file that an IPFS node keeps for an image.

    :ivar reason: why the node keeps the file: ``replica`` (a copy from
        another site) or ``uploaded here``
    :ivar pinned: the IPFS node has pinned the complete file
    :ivar unpin_requested: deletion of the file has been requested
    """

    store: str
    image: str
    cid: str
    reason: str
    pinned: bool
    unpin_requested: bool


def list_pins(store_node: StoreNode) -> list[PinnedFile]:
    """Return the files that a store's IPFS node keeps for images, sorted.

    :raises StoreUnusable: the IPFS node does not respond
    """
    from glance_geo.store.ipfs.pins import PinReferences

    refs = PinReferences(store_node.node, store_node.store)
    pinned, unpin_requests = store_node.node.pins(), set(refs.unpin_requests())
    return sorted(
        PinnedFile(
            store_node.store,
            ref.image,
            ref.cid,
            'replica' if ref.nonce == COPY else 'uploaded here',
            ref.cid in pinned,
            ref in unpin_requests,
        )
        for ref in refs.all()
    )


def unpin(agent: AgentCalls) -> str | None:
    """Make the agent unpin the IPFS files that no image refers to.

    :returns: the error message if the agent is unreachable; otherwise None
    """
    try:
        local_messages.COLLECT_PINS.call(agent, Empty())
    except errors.Unreachable as error:
        return str(error)
    return None


@dataclasses.dataclass(frozen=True)
class IPFSGCResult:
    """The result of garbage collection on one IPFS node.

    :ivar node: API address of the node
    :ivar blocks: number of blocks removed
    :ivar bytes: disk space freed
    """

    node: str
    blocks: int
    bytes: int


def collect_garbage(node: IPFSNode) -> IPFSGCResult:
    """Run garbage collection on an IPFS node to remove unpinned blocks.

    :raises StoreUnusable: the IPFS node does not respond
    """
    before, _ = node.space()
    blocks = node.collect()
    return IPFSGCResult(node.address, blocks, before - node.space()[0])
