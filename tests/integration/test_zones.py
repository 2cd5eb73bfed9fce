# SPDX-License-Identifier: Apache-2.0
"""Both the reading and the sending site enforce ``geo_zones``."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from tests.cloud.images import RequestFailed
from tests.cloud.replicas import MB, create_and_read, holders, stored_chunks
from tests.support.packs import names_of

ZONES = {'paris': 'eu-west', 'rennes': 'eu-north', 'nantes': 'us'}


@pytest.fixture
def cloud(make_cloud):
    cloud = make_cloud()
    for node in cloud:
        node.restart(zone=ZONES[node.site])
    cloud.sync()
    return cloud


def request_chunks(node, source, image, names=None):
    """Request chunks as a compromised site does, without its own checks."""
    (manifest,) = read_image_info(source.records.get('image', image)).manifests

    def request():
        peer = node.agent.peers[source.site]
        with peer.chunks(image, manifest, names or [manifest]) as frames:
            return list(frames)

    return node.agent_program.run(request)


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
            request_chunks(nantes, source, image)
    assert not nantes.has(image)


def test_p7_narrower_zones_stop_a_running_response(cloud, rng):
    """Nantes ignores the change, and continues to read one long response."""
    paris, _, nantes = cloud
    cloud.environment.network.bytes_per_second = 200_000
    image = create_and_read(cloud, paris, rng.randbytes(8 * MB))
    names = names_of(stored_chunks(paris, image))
    frames = cloud.background(request_chunks, nantes, paris, image, names)
    cloud.sleep(5)
    paris.images.update(image, geo_zones='eu-*')
    cloud.wait_for(frames.done)
    assert frames.result()[0] and not frames.result()[-1]
