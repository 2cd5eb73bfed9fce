# SPDX-License-Identifier: Apache-2.0
"""Every placement that there is, set by the real client at one of four real
sites, and what becomes of it at all of them."""

import json

import pytest

from tests.support.disk_images import text_of
from tests.support.labs import Client, Lab, Stores, command, openstack, wait

HOME, NEAR, *OVERSEAS = SITES = ('eu-paris', 'eu-rennes', 'us-york', 'us-rome')
COMPLETE, SHARD, NONE = 'complete', 'shard', 'none'
# Placement -> what each site has in the end, and who may read it.
EXPECTED = {
    (): ([COMPLETE, NONE, NONE, NONE], SITES),
    ('geo_policy=local',): ([COMPLETE, NONE, NONE, NONE], [HOME]),
    ('geo_policy=sites', 'geo_sites=us-york'): (
        [COMPLETE, NONE, COMPLETE, NONE],
        [HOME, 'us-york'],
    ),
    ('geo_policy=everywhere',): ([COMPLETE] * 4, SITES),
    ('geo_policy=everywhere', 'geo_zones=eu-*'): (
        [COMPLETE, COMPLETE, NONE, NONE],
        [HOME, NEAR],
    ),
    ('geo_policy=replicas', 'geo_zones=eu-*'): (
        [COMPLETE, COMPLETE, NONE, NONE],
        [HOME, NEAR],
    ),
    ('geo_policy=replicas', 'geo_replicas=4'): ([COMPLETE] * 4, SITES),
    # The home gives the rest up when it needs the room.
    ('geo_policy=spread',): ([COMPLETE, SHARD, SHARD, SHARD], SITES),
}


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    made = Lab(tmp_path_factory.mktemp('policies') / 'lab')
    made.up(SITES, stores=Stores(('geo',)))
    yield made
    made.down()


def held(lab, image):
    """Return what each site has of an image, as the last one knows."""
    found = json.loads(
        command(
            lab, SITES[-1], 'glance-geo', 'image', 'show', image, '-f', 'json'
        )
    )
    its = {row['site']: row['state'] for row in found}
    return [its.get(site) for site in SITES]


def test_p9_each_placement_does_what_it_says(lab, tmp_path):
    images = {}
    for number, placement in enumerate(EXPECTED):
        path = tmp_path / f'{number}.raw'
        path.write_bytes(text_of(1_500_000, number))
        arguments = [f'--property={each}' for each in placement]
        images[placement] = openstack(
            lab,
            HOME,
            *('image', 'create', '--public', '--file', str(path), *arguments),
            *('-f', 'value', '-c', 'id', ' '.join(placement) or 'default'),
        ).strip()
    for placement, image in images.items():
        expected, _ = EXPECTED[placement]
        wait(
            lambda its=image, has=expected: held(lab, its) == has,
            90,
            f'{placement}: not {expected}',
        )
    for number, (placement, image) in enumerate(images.items()):
        _, readers = EXPECTED[placement]
        for site in SITES:
            answer = Client(lab, site).read(image)
            if site in readers:
                assert answer.content == text_of(1_500_000, number), placement
            else:
                assert answer.status_code == 403, (placement, site)
