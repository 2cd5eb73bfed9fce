# SPDX-License-Identifier: Apache-2.0
"""The stored form of a block: chunks as they lie in the sender's packs."""

import collections
import functools
from unittest import mock

import pytest
import zstandard
from msgspec.structs import replace

from glance_geo.core.images import compression
from glance_geo.core.images.compression import StoredChunk
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.store.chunks.index import ChunkIndex
from glance_geo.store.chunks.packs import PackReader, PackWriter
from glance_geo.store.chunks.view import LocalChunkView
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read, stored_chunks
from tests.support.cloud.transfers import data_of, failures
from tests.support.image_data import packs
from tests.support.image_data.qcow2_images import disk


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(
        'paris', 'rennes', transfer_encoding='stored', read_stall_timeout=0
    )


@pytest.fixture
def data(rng):
    """Image data with compressible chunks, a hole and incompressible ones."""
    return disk(rng, MB) + bytes(300_000) + rng.randbytes(MB)


@pytest.fixture
def image(cloud, data):
    paris, _ = cloud
    return create_and_read(cloud, paris, data)


def test_p5_chunks_are_not_compressed_again(cloud, data, image):
    paris, rennes = cloud
    with mock.patch.object(compression, 'compress_all', None):
        assert rennes.images.download(image) == data
    origin, replica = (stored_chunks(node, image) for node in cloud)
    names = packs.names_of(origin)
    chunks = origin.load_stored(names)
    # Only the hole may be left out of the comparison.
    assert sum(chunk.raw for chunk in chunks.values()) >= len(data) - 300_000
    assert replica.load_stored(names) == chunks


def test_p2_a_sender_quarantines_a_corrupt_chunk(cloud, image):
    paris, rennes = cloud
    path, entry = packs.entry_at(paris.store, 20)
    packs.flip(path, entry.offset + entry.stored // 2)
    with pytest.raises(RequestFailed, match='paris does not'):
        rennes.images.download(image)
    assert stored_chunks(paris, image).missing([entry.name])


FORGERIES = {
    'other data': lambda chunk: {
        'stored': zstandard.compress(bytes(chunk.raw))
    },
    'inflates further': lambda chunk: {
        'stored': zstandard.compress(bytes(16 << 20))
    },
    'padded': lambda chunk: {'stored': chunk.stored + bytes(chunk.raw)},
    'trailing data': lambda chunk: {'stored': chunk.stored + b'GGCE'},
    'truncated': lambda chunk: {'stored': chunk.stored[:-1]},
    'empty': lambda chunk: {'stored': b'', 'raw': 0},
    'huge': lambda chunk: {'raw': 2**32 - 1},
    'unknown codec': lambda chunk: {'codec': 9},
}


def test_p2_a_forged_chunk_is_not_stored(cloud, image):
    paris, rennes = cloud

    def rewrite(forge, body):
        response = messages.decode(body, messages.BlockResponse, 'a block')
        chunks = {
            n: chunk._replace(**forge(chunk)) if chunk.raw > 8000 else chunk
            for n, chunk in response.chunks.items()
        }
        return messages.encode(replace(response, chunks=chunks))

    for name, forge in FORGERIES.items():
        paris.tamper['/v1/block'] = functools.partial(rewrite, forge)
        with pytest.raises(RequestFailed, match='invalid|match the hash'):
            rennes.images.download(image)
        # Only the root and the first segment of the manifest are stored.
        assert rennes.status().chunks_received == 2, name
    assert failures(rennes)['paris'].keys() == {'invalid'}


# -- costs --------------------------------------------------------------------
CALLS_PER_BLOCK = {
    ('paris', 'requests'): 1.2,
    ('paris', 'index queries'): 2.5,
    ('paris', 'disk reads'): 3.5,
    ('paris', 'hashed chunks'): 0.5,
    ('rennes', 'index queries'): 6,
    ('rennes', 'disk reads'): 1.5,
    ('rennes', 'disk syncs'): 1.2,
    ('rennes', 'local requests'): 1.2,
}


@pytest.fixture
def calls(cloud, monkeypatch):
    """Counts the expensive calls of the agents, by site and name."""
    counts = collections.Counter()

    def count(label, owner, name):
        original = getattr(owner, name)

        def counted(*arguments, **options):
            process = cloud.environment.clock.process
            for node in cloud:
                if process is node.agent_program.process or (
                    owner is LocalAgent and process.node is node
                ):
                    counts[node.site, label] += 1
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, counted)

    def start():
        count('index queries', ChunkIndex, 'locate')
        count('disk reads', PackReader, 'read')
        count('disk syncs', PackWriter, 'sync')
        count('hashed chunks', StoredChunk, 'unpack')
        count('local requests', LocalAgent, 'ensure')
        count('recounts', LocalChunkView, 'chunk_counts')
        return counts

    return start


@pytest.mark.parametrize('caller', ['read', 'pull'])
def test_p5_the_calls_per_block_are_few(cloud, rng, calls, caller):
    """Guards the CPU time of fast links. A block has 64 chunks."""
    paris, rennes = cloud
    image = create_and_read(cloud, paris, disk(rng, 32 * MB))
    index = LocalImage(paris.store, data_of(paris, image)).index
    count = len(list(index.data_blocks()))
    chunks = stored_chunks(paris, image).chunk_counts()[1]
    counts = calls()
    if caller == 'read':
        rennes.images.download(image)
    else:
        paris.images.update(image, geo_policy='everywhere')
        cloud.wait_for(lambda: rennes.status().chunks_received == chunks)
    counts['paris', 'requests'] = paris.requests.count('/v1/block')
    # The manifest and the first chunk take a few requests of their own.
    for call, limit in CALLS_PER_BLOCK.items():
        assert counts[call] <= limit * (count + 4), call
    assert chunks <= counts['rennes', 'hashed chunks'] <= chunks + 8
    assert counts['rennes', 'recounts'] <= 6
