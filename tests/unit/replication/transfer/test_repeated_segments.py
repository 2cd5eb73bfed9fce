# SPDX-License-Identifier: Apache-2.0
"""P7: a manifest of a few kilobytes can describe petabytes by repeating one
segment, so each distinct segment must be read only once.
"""

import struct

import pytest

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import name_of, parse_root
from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.transfer import encoder
from glance_geo.replication.transfer.local_image import LocalImage
from glance_geo.store.chunks.view import LocalChunkView
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE

store = chunks.store  # a fixture

TIMES = 10_000
HERE = b'some bytes'
AWAY = b'others'


def stored(store):
    """Store a manifest with one present chunk and one missing chunk."""
    session = store.session()
    session.put(name_of(HERE), *compression.compress(HERE), len(HERE))
    segment = b'GGS1' + b''.join(
        struct.pack('<I', len(data)) + name_of(data) for data in (HERE, AWAY)
    )
    size = len(HERE) + len(AWAY)
    name = session.put_blob(segment)
    root = struct.pack('<4sQI', b'GGM1', TIMES * size, TIMES)
    root += TIMES * struct.pack('<QI32s', size, len(segment), name)
    manifest = session.put_blob(root)
    session.commit((IMAGE, manifest, '0' * 16))
    return manifest


def test_p7_each_segment_is_read_once(store, monkeypatch):
    data = ImageData(IMAGE, stored(store))
    view = store.view([IMAGE], data.manifest)
    reads, read = [], LocalChunkView.read
    monkeypatch.setattr(
        LocalChunkView,
        'read',
        lambda *arguments: reads.append(arguments) or read(*arguments),
    )
    assert view.chunk_counts()[:2] == (3, 4)
    coverage = view.coverage()
    assert coverage.size == TIMES * (len(HERE) + len(AWAY))
    assert coverage.present == TIMES * len(HERE)
    assert coverage.missing == len(AWAY)
    (block,) = LocalImage(store, data).index.data_blocks()
    assert block.names == [name_of(HERE), name_of(AWAY)]
    job = encoder.Job(data, [data], [[block.number]])
    assert list(encoder.run(store, job)) == [encoder.Output(0)]
    assert len(reads) < 20


def test_p7_segment_listed_with_different_sizes_is_rejected():
    refs = [(length, 40, bytes(32)) for length in (1, 2)]
    root = struct.pack('<4sQI', b'GGM1', 3, 2)
    root += b''.join(struct.pack('<QI32s', *ref) for ref in refs)
    with pytest.raises(errors.ManifestInvalid, match='different sizes'):
        parse_root(root)
