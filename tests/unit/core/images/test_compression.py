# SPDX-License-Identifier: Apache-2.0
"""Compression works with every build of zstandard."""

from types import SimpleNamespace

import zstandard

from glance_geo.core.images import compression
from glance_geo.core.images.manifest import name_of


def test_a_build_without_batches_compresses_one_by_one(rng, monkeypatch):
    plain = SimpleNamespace(compress=compression._compressor().compress)
    monkeypatch.setattr(compression, '_compressor', lambda: plain)
    monkeypatch.setattr(zstandard, 'backend_features', set())
    chunks = [b'text ' * 999, rng.randbytes(5000)]
    stored = compression.compress_all(chunks)
    assert [compressed[0] for compressed in stored] == [
        compression.ZSTD,
        compression.RAW,
    ]
    for data, compressed in zip(chunks, stored, strict=True):
        assert (
            compression.unpack(name_of(data), *compressed, len(data)) == data
        )
