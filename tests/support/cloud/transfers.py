# SPDX-License-Identifier: Apache-2.0
"""Sends and observes the block requests between nodes."""

import dataclasses
import time

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import BlockRequest, BlockResponse
from glance_geo.replication.rpc.peer_client import PeerClient

FIRST_BLOCK = blocks.number_of(blocks.FIRST_CHUNK_LIST, 0)


def data_of(node, image):
    """Return the ``ImageData`` that an image's record lists."""
    (manifest,) = read_image_info(node.records.get('image', image)).manifests
    return ImageData(image, manifest)


def request_block(node, source, data, number=0, mask=1, **fields):
    """Request chunks as a compromised site does, without its own checks.

    By default, the request is for the root of the manifest.
    """
    request = BlockRequest(*data, number, messages.pack_mask(mask), **fields)
    return node.client(source).block(request)


def stats(node, image):
    """Return the ``TransferStats`` of an image's download, or None."""
    tracker = node.agent.transfers.traffic.tracker
    return node.agent_program.run(tracker.get_stats, *data_of(node, image))


def failures(node):
    """Return the counts of a node's failed requests, by site and reason."""
    return node.status().transfers.received.failures


def read_together(cloud, nodes, image):
    """Download an image at several nodes at once, and return the results."""
    reads = [cloud.background(node.images.download, image) for node in nodes]
    cloud.wait_for(lambda: all(read.done() for read in reads), 600)
    return [read.result() for read in reads]


@dataclasses.dataclass
class Exchange:
    """A block request between two sites, and its response once it arrives."""

    receiver: str
    sender: str
    started_at: float
    request: BlockRequest
    response: BlockResponse | None = None

    @property
    def size(self):
        """The bytes of image data in the response."""
        response = self.response or BlockResponse()
        chunks = response.chunks.values()
        return len(response.encoded) + sum(len(c.stored) for c in chunks)


def running_site(cloud):
    """Return the site whose program is executing; only in simulated time."""
    return cloud.environment.clock.process.node.site


def record_exchanges(cloud, monkeypatch):
    """Return a list that receives an ``Exchange`` for each block request."""
    exchanges, send = [], PeerClient.block

    def block(peer, request, *arguments):
        site = running_site(cloud)
        exchange = Exchange(site, peer.site, time.monotonic(), request)
        exchanges.append(exchange)
        exchange.response = send(peer, request, *arguments)
        return exchange.response

    monkeypatch.setattr(PeerClient, 'block', block)
    return exchanges
