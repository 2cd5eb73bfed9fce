# SPDX-License-Identifier: Apache-2.0
"""An upload is read completely, whatever the size of its pieces."""

import io
from types import SimpleNamespace

import pytest

from glance_geo.store.body import BLOCK, ImageBody


@pytest.mark.parametrize('chunk', [1000, BLOCK, BLOCK + 1, 4 * BLOCK])
def test_p1_chunked_upload_under_uwsgi_is_complete(chunk, rng):
    data = rng.randbytes(5 * BLOCK + 7)
    sent = io.BytesIO(data)
    # Glance 30 returns whole HTTP chunks regardless of the requested size.
    source = SimpleNamespace(read=lambda size: sent.read(chunk))
    with ImageBody('image', source, 0, 'sha512') as body:
        blocks = list(body)
    assert [len(block) for block in blocks] == [BLOCK] * 5 + [7]
    assert b''.join(blocks) == data
