# SPDX-License-Identifier: Apache-2.0
"""Processes that share one chunk store and can be killed at any instant.

Each process reports acknowledged uploads, intended deletions and errors to its
parent, as lines on a pipe.
"""

import hashlib
import io
import os
import random
import uuid

from glance_geo.core import errors
from glance_geo.store import body, upload
from glance_geo.store.chunks import compact, packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource

ROLES = ('write', 'write', 'read', 'tidy')
_PROJECTS = ('red', 'blue', '')
_MAX_LIVE_IMAGES = 25  # maximum live images per writer


def small():
    """Make packs and blocks small, so that every step occurs often."""
    packs.PACK_MAXIMUM = 600_000
    compact._SMALL = 100_000
    compact._SMALL_PACKS = 3
    body.BLOCK = 128 * 1024


def data_of(seed):
    """Return image data that mixes shared and unique parts."""
    rng = random.Random(seed)
    parts = []
    for _ in range(rng.randrange(1, 6)):
        shared = random.Random(rng.randrange(10))
        parts.append(shared.randbytes(shared.randrange(30_000, 150_000)))
        parts.append(bytes(rng.choice((0, 70_000, 200_000))))
    parts.append(rng.randbytes(rng.randrange(40_000)))
    return b''.join(parts)


def _report(pipe, *words):
    # A single short write to a pipe is atomic.
    os.write(pipe, (' '.join(map(str, words)) + '\n').encode())


def _delete(store, pipe, image, manifest):
    _report(pipe, 'del', image)
    store.refs.drop(image, manifest, '0' * 16)


def write(directory, pipe, seed):
    store, rng = ChunkStore(directory), random.Random(seed)
    live_images = []
    while True:
        number = rng.randrange(2**40)
        data, image = data_of(number), str(uuid.UUID(int=rng.getrandbits(128)))
        try:
            stored = upload.upload(
                store,
                image,
                '0' * 16,
                io.BytesIO(data),
                0,
                'sha512',
                project=rng.choice(_PROJECTS),
            )
        except errors.StoreFull:
            if live_images:
                _delete(
                    store,
                    pipe,
                    *live_images.pop(rng.randrange(len(live_images))),
                )
            continue
        if stored.multihash != hashlib.sha512(data).hexdigest():
            _report(pipe, 'bad', image, 'other hash')
        _report(pipe, 'ack', image, stored.manifest.hex(), number)
        live_images.append((image, stored.manifest))
        if rng.random() < 0.3:
            store.share(image, rng.choice(_PROJECTS))
        # Bound the live images, or long runs would keep slowing down.
        if len(live_images) > _MAX_LIVE_IMAGES or rng.random() < 0.6:
            _delete(
                store, pipe, *live_images.pop(rng.randrange(len(live_images)))
            )


def read(directory, pipe, seed):
    store, rng = ChunkStore(directory), random.Random(seed)
    while True:
        refs = store.refs.all()
        if not refs:
            continue
        ref = rng.choice(refs)
        try:
            for _ in ImageReader(
                store, ref.image, ref.manifest, NoSource()
            ).read()[0]:
                pass
        except errors.GeoError as error:
            if store.refs.all(ref.image):
                _report(pipe, 'bad', ref.image, str(error).replace('\n', ' '))


def tidy(directory, pipe, seed):
    store, rng = ChunkStore(directory), random.Random(seed)
    while True:
        rng.choice((store.collect, store.compact))()


def run(role, directory, pipe, seed):
    small()
    try:
        {'write': write, 'read': read, 'tidy': tidy}[role](
            directory, pipe, seed
        )
    except BaseException as error:
        _report(pipe, 'bad', role, repr(error)[:300].replace('\n', ' '))
        raise
