# SPDX-License-Identifier: Apache-2.0
"""Both the reading and the sending site enforce ``geo_zones``."""

import pytest

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from tests.cloud.images import RequestFailed
from tests.cloud.replicas import MB, create_and_read, holders

ZONES = {'paris': 'eu-west', 'rennes': 'eu-north', 'nantes': 'us'}


@pytest.fixture
def cloud(make_cloud):
    cloud = make_cloud()
    for node in cloud:
        node.restart(zone=ZONES[node.site])
    cloud.sync()
    return cloud


def ignore_zones(node, monkeypatch):
    """Compromise a site, so that it requests data that it may not have."""
    denial = decisions.denial
    monkeypatch.setattr(
        decisions,
        'denial',
        lambda records, *rest: (
            None if records.site == node.site else denial(records, *rest)
        ),
    )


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
    (manifest,) = read_image_info(paris.records.get('image', image)).manifests

    def request_chunks(site):
        with nantes.agent.peers[site].chunks(image, manifest, [manifest]):
            pass

    for site in ('paris', 'rennes'):
        with pytest.raises(errors.PeerRefused, match='geo_zones='):
            nantes.agent_program.run(request_chunks, site)
    assert not nantes.has(image)


def test_p7_narrower_zones_stop_a_running_transfer(cloud, rng, monkeypatch):
    paris, _, nantes = cloud
    cloud.environment.network.bytes_per_second = 200_000
    image = create_and_read(cloud, paris, rng.randbytes(8 * MB))
    ignore_zones(nantes, monkeypatch)
    cloud.background(nantes.images.download, image)
    cloud.sleep(5)
    paris.images.update(image, geo_zones='eu-*')
    cloud.sleep(50)  # The whole transfer would take 40 seconds.
    assert not nantes.has(image)
    assert MB / 2 < cloud.environment.network.bytes['paris', 'nantes'] < 5 * MB
