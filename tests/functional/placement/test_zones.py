# SPDX-License-Identifier: Apache-2.0
"""Both the reading and the sending site enforce ``geo_zones``."""

import pytest

from glance_geo.core import errors
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read, holders
from tests.support.cloud.transfers import (
    data_of,
    record_exchanges,
    request_block,
)

ZONES = {'paris': 'eu-west', 'rennes': 'eu-north', 'nantes': 'us'}


@pytest.fixture
def cloud(make_cloud):
    cloud = make_cloud()
    for node in cloud:
        node.restart(zone=ZONES[node.site])
    cloud.sync()
    return cloud


@pytest.mark.parametrize('zones', ['eu-*', 'eu-west,rennes'])
def test_p7_image_data_reaches_only_sites_in_its_zones(cloud, zones):
    paris, rennes, nantes = cloud
    image = create_and_read(
        cloud, paris, b'secret', geo_policy='everywhere', geo_zones=zones
    )
    assert holders(cloud, image) == [paris, rennes]
    with pytest.raises(RequestFailed, match='HTTP 403.*geo_zones='):
        nantes.images.download(image)
    # No site sends chunks to a compromised site that ignores the rule.
    for source in (paris, rennes):
        with pytest.raises(errors.PeerRefused, match='geo_zones='):
            request_block(nantes, source, data_of(source, image))
    assert not nantes.has(image)


def test_p7_narrower_zones_stop_a_running_download(cloud, rng, monkeypatch):
    """Nantes ignores the change. It gets only the blocks in flight."""
    paris, _, nantes = cloud
    cloud.environment.network.bytes_per_second = 500_000
    image = create_and_read(cloud, paris, rng.randbytes(12 * MB))
    monkeypatch.setattr(
        nantes.agent.transfers.sources, 'permit', lambda *_: ''
    )
    exchanges = record_exchanges(cloud, monkeypatch)
    read = cloud.background(nantes.images.download, image)
    cloud.sleep(1)
    paris.images.update(image, geo_zones='eu-*')
    earlier = len(exchanges)
    cloud.wait_for(read.done)
    assert isinstance(read.exception(), RequestFailed)
    assert exchanges[earlier:] and not nantes.has(image)
    assert not any(exchange.size for exchange in exchanges[earlier:])


def test_p7_an_excluded_site_serves_only_a_complete_replica(cloud, rng):
    """With a partial one, the response would end after the stored chunks."""
    paris, rennes, nantes = cloud
    rennes.restart(geo_fill='never')
    data = rng.randbytes(6 * MB)
    image = create_and_read(cloud, paris, data, nantes)
    rennes.images.download(image, 0, 1000)
    paris.images.update(image, geo_policy='local')
    cloud.sync()
    with pytest.raises(RequestFailed, match='HTTP 403.*cannot be read at'):
        rennes.images.download(image)
    assert nantes.images.download(image) == data
