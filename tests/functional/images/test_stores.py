# SPDX-License-Identifier: Apache-2.0
"""The geo store beside a file store: imports, maintenance and conversion."""

import json
import shutil
import subprocess
import time

import pytest

from glance_geo.replication.transfer.encodings import MIN_IMAGE_BYTES
from tests.support.image_data.disk_images import text_of
from tests.support.image_data.packs import flip_data
from tests.support.sites.labs import Client, command, figures, geo_json, wait

pytestmark = pytest.mark.real_servers


def test_import_into_both_stores_and_out_of_each(paris, admin):
    data = text_of(3_000_000, 1)
    # If other sites could read the image, its geo location would be required.
    image = paris.staged(data, geo_policy='local')
    paris.import_into(image, ['geo', 'file'])
    assert paris.stores(image) == {'file', 'geo'}
    assert paris.read(image).content == data
    for store, left in (('geo', 'file'), ('file', 'geo')):
        answer = admin.http.delete(f'/v2/stores/{store}/{image}')
        assert answer.status_code == 204, answer.text
        assert paris.stores(image) == {left}
        assert paris.read(image).content == data
        admin.import_into(image, [store], 'copy-image')
        assert paris.stores(image) == {'file', 'geo'}
    # The last location cannot be deleted.
    assert admin.http.delete(f'/v2/stores/geo/{image}').status_code == 204
    assert admin.http.delete(f'/v2/stores/file/{image}').status_code == 403
    assert paris.delete(image).status_code == 204


def test_data_deleted_from_the_geo_store_is_freed(lab, paris, admin, rng):
    image = paris.staged(rng.randbytes(2_000_000), geo_policy='local')
    paris.import_into(image, ['geo', 'file'])
    before = figures(lab, 'paris').stored_bytes
    assert admin.http.delete(f'/v2/stores/geo/{image}').status_code == 204

    def freed():
        command(lab, 'paris', 'glance-geo', 'store', 'gc', '--compact')
        return figures(lab, 'paris').stored_bytes < before - 1_900_000

    wait(freed, 30)


def test_compressed_qcow2_is_converted_on_import(lab, paris, tmp_path):
    if not shutil.which('qemu-img'):
        pytest.skip('needs qemu-utils')
    raw, path = tmp_path / 'i.raw', tmp_path / 'i.qcow2'
    data = text_of(6_000_000, 4) + bytes(2 << 20)
    data = data[: len(data) // 512 * 512]
    raw.write_bytes(data)
    subprocess.run(
        ['qemu-img', 'convert', '-c', '-O', 'qcow2', str(raw), str(path)],
        check=True,
    )
    image = paris.staged(path.read_bytes(), disk_format='qcow2')
    paris.import_into(image, ['geo'])
    assert paris.show(image)['disk_format'] == 'raw'
    assert paris.read(image).content == data
    # A direct upload is stored without conversion.
    unconverted = paris.create(disk_format='qcow2')
    assert paris.upload(unconverted, path.read_bytes()).status_code == 204
    assert paris.read(unconverted).content == path.read_bytes()


def test_p7_projects_share_nothing_but_public_images(lab, rng):
    data = rng.randbytes(2_000_000)
    alice, bob = (
        Client(lab, 'paris', f'{who}:{who}:admin') for who in ('alice', 'bob')
    )

    def grown(action):
        before = figures(lab, 'paris').stored_bytes
        action()
        return figures(lab, 'paris').stored_bytes - before

    images = []
    assert grown(lambda: images.append(alice.create(data=data))) > 1_900_000
    assert grown(lambda: bob.create(data=data)) > 1_900_000
    assert grown(lambda: alice.create(data=data)) < 10_000
    alice.set(images[0], visibility='public')
    carol = Client(lab, 'paris', 'carol:carol:member')
    deadline = time.monotonic() + 30
    # The agent applies the visibility change after a short delay.
    while (
        grown(lambda c=carol: c.create(data=data + rng.randbytes(10)))
        > 500_000
    ):
        assert time.monotonic() < deadline
        carol = Client(lab, 'paris', f'carol:c{time.monotonic_ns()}:member')


def test_p2_damage_is_repaired_from_another_site(lab, paris, rennes, rng):
    """First by the command, and then by a read."""
    # The agent encodes a larger image some seconds after its first download,
    # and the encoder could find the damage before the command does.
    data = rng.randbytes(MIN_IMAGE_BYTES - 1)
    image = paris.create(data=data)
    rennes.wait_active(image)
    assert rennes.read(image).content == data
    packs = lab.directory / 'paris' / 'chunks' / 'packs'
    flip_data(packs, data, 100_000, 500_000, 900_000)
    check = 'glance-geo', 'store', 'check', '--read-data=100%', '-f', 'json'
    checked = command(lab, 'paris', *check, check=False)
    assert checked.returncode == 2
    rows = json.loads(checked.stdout)
    assert {row['kind'] for row in rows} >= {'chunk', 'image'}
    assert figures(lab, 'paris').damaged_chunks >= 3
    rows = geo_json(lab, 'paris', 'store', 'check', '--repair')
    assert [row['state'] for row in rows if row['kind'] == 'image'] == [
        'repaired'
    ]
    assert geo_json(lab, 'paris', 'store', 'check', '--read-data') == []

    flip_data(packs, data, 300_000)
    assert paris.read(image).content == data
