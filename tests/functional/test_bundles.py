# SPDX-License-Identifier: Apache-2.0
"""P5: a site that is cut off gets its images in a folder, and not again when
the link heals."""

import json

import pytest

from tests.support.labs import Client, Lab, command, wait


@pytest.fixture
def lab(tmp_path):
    made = Lab(tmp_path / 'lab')
    made.up(('paris', 'rennes'))
    yield made
    made.down()


def bundle(lab, site, *arguments):
    return json.loads(
        command(lab, site, 'glance-geo', 'bundle', *arguments, '-f', 'json')
    )


def test_p5_a_cut_site_boots_what_was_carried_there(lab, tmp_path, rng):
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    gone = paris.create('gone', b'gone', geo_policy='everywhere')
    rennes.wait_active(gone)
    assert rennes.read(gone).content == b'gone'
    lab.isolate('rennes')
    start = lab.bytes()['paris-rennes']
    contents = {}
    for number in range(3):
        data = rng.randbytes(4_000_000)
        image = paris.create(f'{number}', data, geo_policy='everywhere')
        contents[image] = data
    assert paris.delete(gone).status_code == 204
    usb, has = str(tmp_path / 'usb'), str(tmp_path / 'has.geo')

    assert bundle(lab, 'rennes', 'inventory', has)['images'] == 1
    wanted = ('--for', 'rennes', '--inventory', has, usb)
    planned = bundle(lab, 'paris', 'create', '--dry-run', *wanted)
    made = bundle(lab, 'paris', 'create', *wanted)
    assert planned['images'] == made['images'] == 3
    assert 12_000_000 < planned['chunk_bytes'] == made['chunk_bytes']
    assert made['chunk_bytes'] < 12_100_000
    assert set(
        bundle(lab, 'rennes', 'import', '--dry-run', usb)['images']
    ) == (contents.keys())
    assert rennes.listed().keys() == {gone}
    done = bundle(lab, 'rennes', 'import', usb)
    assert set(done['images']) == contents.keys() and not done['rejected']

    assert rennes.listed().keys() == contents.keys()
    for image, data in contents.items():
        assert rennes.read(image).content == data
        part = rennes.read(image, Range='bytes=3000000-3000099')
        assert part.content == data[3_000_000:3_000_100]

    lab.heal()
    # Its holdings came: it has taken part again.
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
