# SPDX-License-Identifier: Apache-2.0
"""P5: a read downloads each chunk once, even if the store is nearly full."""

import pytest

from glance_geo.store.download import ImageReader
from tests.support import agents
from tests.support.agents import wait
from tests.support.small_stores import BIG, MB, SMALL, create, fetch

authority = agents.authority  # fixtures
sites = agents.sites


def start_read(site, image, manifest):
    wait(lambda: site.records.get('image', image))
    return ImageReader(site.store, image, manifest, site.agent.storage).read()[
        0
    ]


@pytest.mark.parametrize(
    'cached, limit',
    [
        pytest.param(0, 16 * MB, id='larger-than-the-store'),
        pytest.param(20 * MB, 30 * MB, id='fits-after-an-eviction'),
        pytest.param(20 * MB, 22 * MB, id='fills-the-store-twice'),
    ],
)
def test_p5_a_nearly_full_store_downloads_an_image_once(
    sites, rng, cached, limit
):
    paris, rennes, _ = sites
    if cached:
        fetch(rennes, SMALL, create(paris, SMALL, rng.randbytes(cached)))
    data = rng.randbytes(24 * MB)
    manifest = create(paris, BIG, data)
    rennes.store.limit = limit
    sent_before = paris.agent.block_server.sent
    received, next_collection = bytearray(), 0
    for piece in start_read(rennes, BIG, manifest):
        received += piece
        if len(received) > next_collection:
            next_collection += 3 * MB
            rennes.agent.chunks.collector.collect()
            rennes.store.compact()
    assert received == data
    _, chunks, _ = paris.store.view([BIG], manifest).chunk_counts()
    assert paris.agent.block_server.sent - sent_before <= 1.08 * chunks


def test_a_replica_is_evicted_only_after_its_read(sites, rng):
    paris, rennes, _ = sites
    manifest = create(paris, SMALL, rng.randbytes(3 * MB))
    fetch(rennes, SMALL, manifest)
    read = start_read(rennes, SMALL, manifest)
    next(read)
    rennes.store.limit = MB
    rennes.agent.chunks.collector.collect()
    assert rennes.store.replicas() == {(SMALL, manifest)}
    assert rennes.agent.chunks.evictor.retained == {
        SMALL: 'the image is being read'
    }
    read.close()
    rennes.agent.chunks.collector.collect()
    assert not rennes.store.replicas()
