# SPDX-License-Identifier: Apache-2.0
"""Real sites, each with a site-local file store beside the geo store."""

import json
from pathlib import Path

import pytest

from tests.support.image_data.disk_images import text_of
from tests.support.sites.labs import (
    Client,
    Stores,
    command,
    geo_json,
    purge,
    serve,
    wait,
)

pytestmark = pytest.mark.real_servers

SITES = ('paris', 'rennes')


def admin(lab, site):
    return Client(lab, site, 'root:demo:admin')


def stored(client, data, *stores):
    image = client.staged(data)
    client.import_into(image, stores)
    return image


def files(lab, site, image):
    return list((lab.directory / site).rglob(image))


def test_p4_a_geo_location_that_other_sites_need_cannot_be_removed(
    lab, paris, rennes
):
    data = text_of(2_000_000, 1)
    image = stored(paris, data, 'geo', 'file')
    rennes.wait_active(image)
    root = admin(lab, 'paris')
    answer = root.http.delete(f'/v2/stores/geo/{image}')
    assert answer.status_code == 409, answer.text
    assert 'geo_policy' in answer.text
    (place,) = [
        place
        for place, location in enumerate(root.show(image)['locations'])
        if location['url'].startswith('geo:')
    ]
    answer = root.patch(image, {'op': 'remove', 'path': f'/locations/{place}'})
    assert answer.status_code == 409, answer.text
    command(lab, 'paris', 'glance-geo', 'store', 'gc')
    assert rennes.read(image).content == data
    # The site-local copy can be deleted. As with any store, the last location
    # cannot.
    assert root.http.delete(f'/v2/stores/file/{image}').status_code == 204
    assert not files(lab, 'paris', image)
    assert root.http.delete(f'/v2/stores/geo/{image}').status_code == 403
    assert rennes.read(image).content == data
    assert paris.delete(image).status_code == 204


def test_p9_data_in_a_site_local_store_is_reported_and_freed_there(
    lab, paris, rennes
):
    data = text_of(1_000_000, 2)
    image = stored(paris, data, 'file')
    rennes.wait_active(image)
    assert paris.read(image).content == data
    for headers in ({}, {'Range': 'bytes=0-9'}):
        answer = rennes.read(image, **headers)
        assert answer.status_code == 403, answer.status_code
        assert 'site paris (store file)' in answer.text
    shown = rennes.show(image)
    assert 'stores' not in shown
    assert str(lab.directory) not in json.dumps(shown)
    for site in SITES:
        rows = geo_json(lab, site, 'image', 'show', image)
        assert {(row['site'], row['store'], row['state']) for row in rows} == {
            ('paris', 'file', 'complete'),
            ('rennes', None, 'none'),
            ('nantes', None, 'none'),
        }
        assert {
            row['id']: row['complete_at']
            for row in geo_json(lab, site, 'image', 'list')
        }[image] == 'paris'
    # The other site can update the image, and adds no location to it.
    rennes.set(image, name='renamed')
    wait(lambda: paris.show(image)['name'] == 'renamed')
    assert len(paris.show(image)['locations']) == 1
    # The other site has no data to copy.
    admin(lab, 'rennes').start_import(
        image, 'copy-image', ['geo']
    ).raise_for_status()
    wait(
        lambda: (
            'failure'
            in {
                task['status']
                for task in admin(lab, 'rennes')
                .http.get(f'/v2/images/{image}/tasks')
                .json()['tasks']
            }
        ),
        60,
    )
    # The site that has the data can copy it.
    wait(
        lambda: (
            admin(lab, 'paris')
            .http.post(
                f'/v2/images/{image}/import',
                json={'method': {'name': 'copy-image'}, 'stores': ['geo']},
            )
            .status_code
            == 202
        )
    )
    wait(lambda: (rennes.show(image) or {}).get('stores') == 'geo', 60)
    assert rennes.read(image).content == data
    assert files(lab, 'paris', image)
    assert rennes.delete(image).status_code == 204
    purge(lab, 'paris', image)
    wait(
        lambda: not files(lab, 'paris', image),
        what='the file of the deleted image stays',
    )


@pytest.fixture
def delaying_lab(tmp_path):
    yield from serve(
        tmp_path / 'lab',
        SITES,
        stores=Stores(('geo', 'file')),
        extra=['delayed_delete = true'],
    )


@pytest.mark.long
def test_p10_glance_scrubber_leaves_the_trash_of_the_home(delaying_lab):
    """With delayed deletion, regardless of the site that runs each step."""
    lab = delaying_lab
    paris, rennes = (Client(lab, site) for site in SITES)
    own = stored(paris, text_of(500_000, 3), 'file')
    both = stored(paris, text_of(500_000, 4), 'geo', 'file')
    for image in (own, both):
        rennes.wait_active(image)
        assert rennes.delete(image).status_code == 204
        wait(lambda image=image: paris.show(image) is None)
    for site in SITES:
        conf = lab.directory / site / 'etc' / 'glance-api.conf'
        command(lab, site, 'glance-scrubber', '--config-file', str(conf))
    for image in (own, both):
        assert files(lab, 'paris', image)
        purge(lab, 'paris', image)
        wait(lambda image=image: not files(lab, 'paris', image))


def test_images_are_materialized_where_placement_requires_them(
    lab, paris, rennes
):
    """With a file store; ``functional/consumers/test_ceph.py`` uses Ceph."""
    data = text_of(3_000_000, 9)
    image = paris.create(
        data=data,
        geo_policy='sites',
        geo_sites='rennes',
        geo_materialize='file',
    )
    for site in SITES:
        client = Client(lab, site, 'root:demo:admin')
        wait(
            lambda user=client: (
                'file' in (user.show(image) or {}).get('stores', '')
            ),
            60,
        )
        (own,) = [
            location['url']
            for location in client.show(image)['locations']
            if location['url'].startswith('file:')
        ]
        assert f'/{site}/' in own
        assert Path(own.removeprefix('file://')).read_bytes() == data
        # Glance removes its staged copy after it has added the location.
        wait(lambda at=site: len(files(lab, at, image)) == 1)
    assert rennes.delete(image).status_code == 204
    purge(lab, 'paris', image)
    wait(lambda: not any(files(lab, site, image) for site in SITES))
