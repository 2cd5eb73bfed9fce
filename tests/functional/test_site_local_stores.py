# SPDX-License-Identifier: Apache-2.0
"""Real sites, each with a site-local file store beside the geo store."""

import json
import time
from pathlib import Path

import pytest

from tests.support.disk_images import text_of
from tests.support.labs import Client, Lab, Stores, command, purge, wait

SITES = ('paris', 'rennes')


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('own') / 'lab')
    deployment.up(
        SITES,
        stores=Stores(('geo', 'file')),
        extra=[
            'show_multiple_locations = true',
            'delayed_delete = false',
            'enabled_import_methods = [glance-direct,copy-image]',
            # The credentials with which agents call Glance.
            '[keystone_authtoken]',
            'auth_type = admin_token',
            'endpoint = http://127.0.0.1',
            'token = root:demo:admin',
        ],
    )
    yield deployment
    deployment.down()


def admin(lab, site):
    return Client(lab, site, 'root:demo:admin')


def bring_in(client, image, stores, method='glance-direct', status=202):
    answer = client.http.post(
        f'/v2/images/{image}/import',
        json={'method': {'name': method}, 'stores': stores},
    )
    assert answer.status_code == status, answer.text


def stored(client, data, *stores, **values):
    image = client.create(**values)
    assert (
        client.http.put(
            f'/v2/images/{image}/stage',
            content=data,
            headers={'Content-Type': 'application/octet-stream'},
        ).status_code
        == 204
    )
    bring_in(client, image, list(stores))
    wait(
        lambda: (
            set(stores)
            <= set((client.show(image) or {}).get('stores', '').split(','))
        ),
        60,
    )
    client.wait_active(image)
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
        rows = json.loads(
            command(
                lab, site, 'glance-geo', 'image', 'show', image, '-f', 'json'
            )
        )
        assert {(row['site'], row['store'], row['state']) for row in rows} == {
            ('paris', 'file', 'complete'),
            ('rennes', None, 'none'),
        }
        assert {
            row['id']: row['complete_at']
            for row in json.loads(
                command(lab, site, 'glance-geo', 'image', 'list', '-f', 'json')
            )
        }[image] == 'paris'
    # The other site can update the image, and adds no location to it.
    rennes.set(image, name='renamed')
    wait(lambda: paris.show(image)['name'] == 'renamed')
    assert len(paris.show(image)['locations']) == 1
    # The other site has no data to copy.
    bring_in(admin(lab, 'rennes'), image, ['geo'], 'copy-image')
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


@pytest.mark.long
def test_p10_glance_scrubber_leaves_the_trash_of_the_home(lab, paris, rennes):
    """With delayed deletion, regardless of the site that runs each step."""
    own = stored(paris, text_of(500_000, 3), 'file')
    both = stored(paris, text_of(500_000, 4), 'geo', 'file')
    for image in (own, both):
        rennes.wait_active(image)
    for site in SITES:
        path = lab.directory / site / 'etc' / 'glance-api.conf'
        if not path.exists():
            (path,) = (lab.directory / site).rglob('glance-api.conf')
        path.write_text(
            path.read_text().replace(
                'delayed_delete = false', 'delayed_delete = true'
            )
        )
        lab.kill(site, 'glance-api')
        lab.start(site, 'glance-api')
    for image in (own, both):
        answer = wait(lambda image=image: _delete(rennes, image), 60)
        assert answer.status_code == 204, answer.text
        wait(lambda image=image: paris.show(image) is None)
        assert files(lab, 'paris', image)
    for site in ('paris', 'rennes'):
        command(
            lab,
            site,
            'glance-scrubber',
            '--config-file',
            str(next((lab.directory / site).rglob('glance-api.conf'))),
        )
    for image in (own, both):
        assert files(lab, 'paris', image)
        purge(lab, 'paris', image)
        wait(lambda image=image: not files(lab, 'paris', image))


def _delete(client, image):
    import httpx

    try:
        return client.delete(image)
    except httpx.HTTPError:
        time.sleep(0.2)
        return None


@pytest.mark.long
def test_p4_a_retired_site_rejects_writes(lab, paris, rennes):
    """Must run last: the site stays retired."""
    held = stored(rennes, text_of(300_000, 5), 'geo')
    own = stored(rennes, text_of(300_000, 6), 'file')
    for image in (held, own):
        paris.wait_active(image)
    refused = command(
        lab, 'paris', 'glance-geo', 'site', 'retire', 'rennes', check=False
    )
    assert refused.returncode == 1 and '--force' in refused.stderr
    assert held in refused.stderr and own in refused.stderr
    assert rennes.create()  # it is still a member
    result = command(
        lab,
        'paris',
        'glance-geo',
        'site',
        'retire',
        'rennes',
        '--force',
        check=False,
    )
    assert (
        result.returncode == 0
        and held in result.stderr
        and own in result.stderr
    )
    rows = json.loads(
        command(
            lab, 'paris', 'glance-geo', 'image', 'show', held, '-f', 'json'
        )
    )
    assert {row['site'] for row in rows} == {'paris'}
    assert all(row['state'] == 'none' for row in rows)

    def refused_upload():
        answer = rennes.http.post(
            '/v2/images',
            json={
                'name': 'x',
                'disk_format': 'raw',
                'container_format': 'bare',
            },
        )
        return answer if answer.status_code != 201 else None

    answer = wait(refused_upload, 60)
    assert answer.status_code == 409
    assert 'it was retired' in answer.text
    assert rennes.delete(own).status_code == 409
    assert rennes.show(own) and rennes.read(held).content


def test_images_are_materialized_where_placement_requires_them(
    lab, paris, rennes
):
    """A file store stands in for rbd."""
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
