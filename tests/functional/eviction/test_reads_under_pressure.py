# SPDX-License-Identifier: Apache-2.0
"""P5: a read downloads each chunk once, even if the store is nearly full."""

import pytest

from glance_geo.store.download import ImageReader, NoSource
from tests.support.cloud.replicas import MB, create_and_read, stored_chunks
from tests.support.cloud.transfers import data_of


@pytest.mark.parametrize(
    'cached, limit',
    [
        pytest.param(0, 16 * MB, id='larger-than-the-store'),
        pytest.param(20 * MB, 30 * MB, id='fits-after-an-eviction'),
        pytest.param(20 * MB, 22 * MB, id='fills-the-store-twice'),
    ],
)
def test_p5_a_nearly_full_store_downloads_an_image_once(
    make_cloud, rng, cached, limit
):
    cloud = make_cloud('paris', 'rennes', transfer_encoding='stored')
    paris, rennes = cloud
    if cached:
        create_and_read(cloud, paris, rng.randbytes(cached), rennes)
    image = create_and_read(cloud, paris, data := rng.randbytes(24 * MB))
    store = rennes.agent.transfers.writer.store
    store.limit, sent_before = limit, paris.status().chunks_sent
    read = cloud.background(rennes.images.download, image)
    while not read.done():
        cloud.sleep(0.25)  # The link carries 3 MB in this time.
        rennes.agent_program.run(rennes.agent.chunks.collector.collect)
        rennes.agent_program.run(store.compact)
    assert read.result() == data
    _, chunks, _ = stored_chunks(paris, image).chunk_counts()
    assert paris.status().chunks_sent - sent_before <= 1.08 * chunks


def test_a_replica_is_evicted_only_after_its_read(cloud, rng):
    paris, rennes, _ = cloud
    image = create_and_read(cloud, paris, rng.randbytes(3 * MB), rennes)
    reader = ImageReader(rennes.store, *data_of(rennes, image), NoSource())
    pieces, _ = reader.read()
    next(pieces)
    rennes.agent.transfers.writer.store.limit = MB
    kept = rennes.attempt('store', 'gc').output['kept']
    assert kept == {image: 'the image is being read'} and rennes.has(image)
    pieces.close()
    rennes.run('store', 'gc')
    assert not rennes.has(image)
