# SPDX-License-Identifier: Apache-2.0
"""Chunks are stored alike, however zstandard was built."""

from types import SimpleNamespace

import zstandard

from glance_geo.core.images.manifest import name_of
from glance_geo.store.chunks import compression


def test_a_build_without_batches_compresses_one_by_one(rng, monkeypatch):
    plain = SimpleNamespace(compress=compression._compressor().compress)
    monkeypatch.setattr(compression, '_compressor', lambda: plain)
    monkeypatch.setattr(zstandard, 'backend_features', set())
    chunks = [b'text ' * 999, rng.randbytes(5000)]
    stored = compression.compress_all(chunks)
    assert [its[0] for its in stored] == [compression.ZSTD, compression.RAW]
    for data, its in zip(chunks, stored, strict=True):
        assert compression.unpack(name_of(data), *its, len(data)) == data
