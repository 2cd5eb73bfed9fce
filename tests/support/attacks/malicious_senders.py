# SPDX-License-Identifier: Apache-2.0
"""Nodes that send bad blocks, in simulated time.

An attack takes an ``Exchange`` with the honest response. It returns another
``BlockResponse``, or yields the pieces of a body.
"""

import contextlib
import dataclasses
import functools
import itertools
import time
from typing import NamedTuple

import msgspec
import webob
import zstandard
from msgspec.structs import replace

from glance_geo.core.images import compression
from glance_geo.core.transfer import blocks
from glance_geo.core.transfer.encoded_blocks import EncodedBlock, Piece
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.messages import BlockRequest, BlockResponse
from glance_geo.replication.transfer.local_image import LocalImage

_BOMB_BYTES = 32 << 20


class Exchange(NamedTuple):
    """A request, its block, and the response of an honest node."""

    request: BlockRequest
    block: blocks.Block
    honest: BlockResponse

    @property
    def mask(self):
        return messages.unpack_mask(self.request.mask)


@dataclasses.dataclass
class Attacker:
    """The node that misbehaves, once it is known, and what it was asked."""

    node: object = None
    requests: list[BlockRequest] = dataclasses.field(default_factory=list)


def has_data(response):
    return bool(response.chunks or response.encoded)


@contextlib.contextmanager
def first_source(cloud, nodes, attack, begins=has_data):
    """Make one of some nodes misbehave; yield the ``Attacker``.

    The attacker is the node that is asked first, so that a test does not
    depend on the order of sources.

    :param begins: given an honest response, returns True to begin the attack
    """
    attacker = Attacker()

    def serve(node, application, environ, start_response):
        http = webob.Request(environ)
        if http.path != messages.BLOCK.path or attacker.node not in (
            None,
            node,
        ):
            return application(environ, start_response)
        request = messages.decode(http.body, BlockRequest, 'request')
        response = http.get_response(application)
        if response.status_int == 200 and not request.verify:
            honest = messages.decode(response.body, BlockResponse, 'response')
            if has_data(honest) and (attacker.node or begins(honest)):
                attacker.node = node
                attacker.requests.append(request)
                data = blocks.ImageData(request.image, request.manifest)
                block = LocalImage(node.store, data).index.block(
                    request.number
                )
                body = attack(Exchange(request, block, honest))
                if isinstance(body, BlockResponse):
                    body = [messages.encode(body)]
                start_response(response.status, [])
                # A generator that sleeps cannot be closed.
                return itertools.chain(body)
        return response(environ, start_response)

    with contextlib.ExitStack() as stack:
        for node in nodes:
            server = cloud.environment.network.servers[node.address]
            stack.callback(setattr, server, 'application', server.application)
            server.application = functools.partial(
                serve, node, server.application
            )
        yield attacker


# -- damage to either form of a block -----------------------------------------
def _changed(honest, change):
    """Change the bytes of the encoded block, or else of the last chunk."""
    if honest.encoded:
        encoded = change(honest.encoded)
        growth = len(encoded) - len(honest.encoded)
        size = max(0, honest.encoded_size + growth)
        return replace(honest, encoded=encoded, encoded_size=size)
    position, chunk = max(honest.chunks.items())
    chunk = chunk._replace(stored=change(chunk.stored))
    return replace(honest, chunks=honest.chunks | {position: chunk})


def corrupt(exchange):
    def invert(data):
        start = len(data) // 2
        return (
            data[:start]
            + bytes(255 - b for b in data[start:][:64])
            + (data[start + 64 :])
        )

    return _changed(exchange.honest, invert)


def truncated(exchange):
    return _changed(exchange.honest, lambda data: data[:-9])


def oversized(exchange):
    return _changed(exchange.honest, lambda data: data + bytes(200_000))


def interrupt(exchange):
    yield messages.encode(exchange.honest)[:-100]


def endless(exchange):
    yield messages.encode(exchange.honest)
    while True:
        yield bytes(100_000)


@functools.cache
def _zeros(size):
    return zstandard.compress(bytes(size))


def bomb(exchange):
    """Send a small frame that expands to far more than the block."""
    frame = _zeros(_BOMB_BYTES)
    if exchange.honest.encoded:
        return forged(exchange, pieces=[Piece(_BOMB_BYTES)] * 4, frame=frame)
    chunk = compression.StoredChunk(compression.ZSTD, frame, _BOMB_BYTES)
    position = blocks.positions_in(exchange.mask)[0]
    return BlockResponse({position: chunk})


# -- well-formed encoded blocks -----------------------------------------------
def forged(exchange, **changes):
    """Send an encoded block of the right size that contains only zeros."""
    size = exchange.block.size_of(exchange.mask)
    block = EncodedBlock(exchange.mask, [Piece(size)], [], 0, _zeros(size))
    encoded = msgspec.msgpack.encode(replace(block, **changes))
    return BlockResponse(
        encoded=encoded, encoded_size=len(encoded), base=exchange.honest.base
    )


def beyond_the_base(exchange):
    return forged(exchange, references=[(1 << 60, 100, 0)])


def unoffered_base(exchange):
    return replace(forged(exchange), base=len(exchange.request.bases))


def foreign_zlib(exchange):
    """Send a block that the receiver cannot decode, even if it has asked for
    the stored form.
    """
    return forged(exchange, deflater=1)


# -- withholding --------------------------------------------------------------
def empty(exchange):
    return BlockResponse()


def lacks(exchange):
    return BlockResponse(lacking=exchange.request.mask)


def pending(exchange):
    return BlockResponse(is_pending=True)


def refers(exchange):
    """Claim that other nodes have been sent the block."""
    members = ['paris/paris', 'nantes/nantes', 'x/y']
    return BlockResponse(
        referred={exchange.request.number: 0}, members=members
    )


def stalls(exchange):
    yield from (messages.encode(exchange.honest)[:100], b'')
    time.sleep(3600)


def trickles(exchange):
    """Send the honest response just above the minimum rate."""
    body = messages.encode(exchange.honest)
    for start in range(0, len(body), 2000):
        yield from (body[start : start + 2000], b'')
        time.sleep(1)


def one_chunk(exchange):
    """Send one chunk per response, a little too soon to count as stalled."""
    time.sleep(1.5)
    return BlockResponse(dict(list(exchange.honest.chunks.items())[:1]))
