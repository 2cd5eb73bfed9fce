# SPDX-License-Identifier: Apache-2.0
"""Timing side channels between projects."""

import time

import pytest

from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data.chunks import IMAGE, OTHER
from tests.support.image_data.packs import upload_as

pytestmark = pytest.mark.hostile


def test_p7_upload_time_reveals_nothing_about_other_projects(tmp_path, rng):
    """Uploads of known and unknown data have the same distribution of times.

    The test measures CPU time, which excludes other load; disk waits follow
    from the bytes written. The speed of a virtual machine drifts, so only the
    uploads of one turn are compared (a sign test). Chance differences stay
    below z = 4.
    """
    store = ChunkStore(tmp_path / 'c')
    words = [rng.randbytes(6).hex() for _ in range(2000)]

    def sample():
        return ' '.join(rng.choices(words, k=40_000)).encode()

    times = {'known': [], 'unknown': [], 'own': []}
    written = {'known': [], 'unknown': [], 'own': []}
    for turn in range(60):
        secret, fresh = sample(), sample()
        upload_as(store, secret, IMAGE, 'victim', f'{turn:016d}')
        upload_as(store, secret, IMAGE, 'self', f'{turn:016d}')
        kinds = [
            ('known', secret, 'prober'),
            ('unknown', fresh, 'prober'),
            ('own', secret, 'self'),
        ]
        rng.shuffle(kinds)
        for kind, data, project in kinds:
            began = time.process_time()
            stored = upload_as(
                store, data, OTHER, project, f'{kind[0]}{turn:015d}'
            )
            times[kind].append(time.process_time() - began)
            written[kind].append(stored.new_bytes)

    def z(one, other):
        pairs = zip(one, other, strict=True)
        return abs(sum((a > b) - (a < b) for a, b in pairs)) / len(one) ** 0.5

    assert z(times['known'], times['unknown']) < 4
    assert z(written['known'], written['unknown']) < 4
    # Control: deduplication within a project is clearly detected.
    assert z(times['own'], times['unknown']) > 4
    assert max(written['own']) * 100 < min(written['unknown'])
