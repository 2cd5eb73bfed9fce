# SPDX-License-Identifier: Apache-2.0
"""A chunk store, and images in it."""

import io
import random

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from glance_geo.store.upload import upload

IMAGE = '11111111-2222-3333-4444-555555555555'


OTHER = '11111111-2222-3333-4444-666666666666'


@pytest.fixture
def store(tmp_path):
    chunk_store = ChunkStore(tmp_path / 'chunks')
    yield chunk_store
    chunk_store.close()


def data_of(size, seed=1, holes=True):
    rng = random.Random(seed)
    data = rng.randbytes(size)
    if holes:
        data = data[: size // 3] + bytes(size // 3) + data[2 * (size // 3) :]
    return data


def put(store, data, image=IMAGE, nonce='0' * 16, size=None):
    return upload(
        store,
        image,
        nonce,
        io.BytesIO(data),
        len(data) if size is None else size,
        'sha512',
    )


def get(store, stored, start=0, length=None, source=None, image=IMAGE):
    reader = ImageReader(store, image, stored.manifest, source or NoSource())
    stream, size = reader.read(start, length)
    return b''.join(stream)


def read_local(node, image):
    """Return an image's data from a node's own chunk store only."""
    (manifest,) = read_image_info(node.records.get('image', image)).manifests
    pieces, _ = ImageReader(node.store, image, manifest, NoSource()).read()
    return b''.join(pieces)


def release(store, image):
    """Release the data of a deleted image, as the agent does."""
    return store.release_obsolete(image, frozenset(), deleted=True)
