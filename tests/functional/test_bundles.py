# SPDX-License-Identifier: Apache-2.0
"""P5: a disconnected site imports images from a bundle, and does not transfer
them again when the link recovers.
"""

import json

import pytest

from tests.support.labs import Client, Lab, command, wait


@pytest.fixture
def lab(tmp_path):
    deployment = Lab(tmp_path / 'lab')
    deployment.up(('paris', 'rennes'))
    yield deployment
    deployment.down()


def bundle(lab, site, *arguments):
    return json.loads(
        command(lab, site, 'glance-geo', 'bundle', *arguments, '-f', 'json')
    )


def test_p5_a_disconnected_site_serves_images_from_a_bundle(
    lab, tmp_path, rng
):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    deleted = paris.create('gone', b'gone', geo_policy='everywhere')
    rennes.wait_active(deleted)
    assert rennes.read(deleted).content == b'gone'
    lab.isolate('rennes')
    start = lab.bytes()['paris-rennes']
    contents = {}
    for number in range(3):
        data = rng.randbytes(4_000_000)
        image = paris.create(f'{number}', data, geo_policy='everywhere')
        contents[image] = data
    assert paris.delete(deleted).status_code == 204
    usb, inventory = str(tmp_path / 'usb'), str(tmp_path / 'has.geo')

    assert bundle(lab, 'rennes', 'inventory', inventory)['images'] == 1
    options = ('--for', 'rennes', '--inventory', inventory, usb)
    planned = bundle(lab, 'paris', 'create', '--dry-run', *options)
    created = bundle(lab, 'paris', 'create', *options)
    assert planned['images'] == created['images'] == 3
    assert 12_000_000 < planned['chunk_bytes'] == created['chunk_bytes']
    assert created['chunk_bytes'] < 12_100_000
    assert set(
        bundle(lab, 'rennes', 'import', '--dry-run', usb)['images']
    ) == (contents.keys())
    assert rennes.listed().keys() == {deleted}
    imported = bundle(lab, 'rennes', 'import', usb)
    assert (
        set(imported['images']) == contents.keys() and not imported['rejected']
    )

    assert rennes.listed().keys() == contents.keys()
    for image, data in contents.items():
        assert rennes.read(image).content == data
        part = rennes.read(image, Range='bytes=3000000-3000099')
        assert part.content == data[3_000_000:3_000_100]

    lab.heal()
    # Wait for the replica reports of rennes, which show that it has
    # reconnected.
    wait(
        lambda: (
            not any(
                row['missing_at']
                for row in json.loads(
                    command(
                        lab,
                        'paris',
                        'glance-geo',
                        'image',
                        'list',
                        '-f',
                        'json',
                    )
                )
            )
        ),
        60,
    )
    assert lab.bytes()['paris-rennes'] - start < 400_000
