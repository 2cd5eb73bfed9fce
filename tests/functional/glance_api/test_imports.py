# SPDX-License-Identifier: Apache-2.0
"""Glance's import methods, with several real sites.

Each site has a site-local file store beside the geo store, and caches images.
"""

import functools
import http.server
import json
import threading
import time

import pytest

from tests.support.image_data.disk_images import text_of
from tests.support.sites.labs import (
    Client,
    Lab,
    Stores,
    openstack,
    purge,
    wait,
)

pytestmark = pytest.mark.real_servers

SITES = ('paris', 'rennes')
ADMIN = 'root:demo:admin'


def _cache_images(lab):
    """Add Glance's cache to each site's pipeline, and start glance-api."""
    for site in SITES:
        etc = lab.directory / site / 'etc'
        paste = etc / 'glance-api-paste.ini'
        paste.write_text(
            paste.read_text().replace(
                'labtoken context', 'labtoken context cache cachemanage'
            )
        )
        conf = etc / 'glance-api.conf'
        conf.write_text(
            conf.read_text().replace(
                '[DEFAULT]\n',
                f'[DEFAULT]\nimage_cache_dir = {lab.directory / site}/cache\n',
                1,
            )
        )
        lab.kill(site, 'agent')
        for role in ('agent', 'glance-api'):
            lab.start(site, role)


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    deployment = Lab(tmp_path_factory.mktemp('imports') / 'lab')
    deployment.workers = 1
    deployment.up(
        SITES,
        apis=[],
        stores=Stores(('geo', 'file')),
        extra=[
            'show_multiple_locations = true',
            'enabled_import_methods = '
            '[glance-direct,web-download,copy-image,glance-download]',
            '[image_import_opts]',
            'max_parallel_stores = 2',
            '[import_filtering_opts]',
            'allowed_ports = []',
            'allowed_hosts = [127.0.0.1]',
        ],
    )
    _cache_images(deployment)
    yield deployment
    deployment.down()


@pytest.fixture(scope='module')
def web(tmp_path_factory):
    """A web server; yields its directory and its URL."""
    directory = tmp_path_factory.mktemp('web')
    server = http.server.ThreadingHTTPServer(
        ('127.0.0.1', 0),
        functools.partial(
            http.server.SimpleHTTPRequestHandler, directory=directory
        ),
    )
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield directory, f'http://127.0.0.1:{server.server_port}'
    server.shutdown()


def tasks(client, image):
    answer = client.http.get(f'/v2/images/{image}/tasks')
    if answer.status_code == 404:  # the image has not reached the site yet
        return []
    return [task['status'] for task in answer.json()['tasks']]


def wait_active(client, image):
    """Wait for an import, which takes many steps on a busy machine."""
    wait(lambda: (client.show(image) or {}).get('status') == 'active', 120)


def wait_imported(client, image, count=1):
    """Wait for the import tasks, which delete the staged data only after the
    image has become active and lists the store.
    """
    wait(lambda: tasks(client, image) == ['success'] * count, 120)


def internal_properties(shown):
    return [name for name in shown if name.startswith('os_glance_')]


def files(lab, image):
    return [
        path.relative_to(lab.directory).parts[:2]
        for path in lab.directory.rglob(image)
    ]


def test_other_sites_see_an_import_by_its_status_alone(lab, paris, rennes):
    """Import into two stores at once, for which Glance lists placeholders."""
    data = text_of(20_000_000, 1)
    image = paris.staged(data)
    assert (
        paris.start_import(image, 'glance-direct', ['geo', 'file']).status_code
        == 202
    )
    snapshots = []

    def over():
        snapshots.append(rennes.show(image) or {})
        return snapshots[-1].get('status') == 'active'

    wait(over, 120)
    for shown in snapshots[:-1]:
        assert not shown.get('locations') and 'stores' not in shown, shown
    assert not any(map(internal_properties, snapshots))
    (location,) = snapshots[-1]['locations']
    assert location['url'].startswith('geo:')
    assert rennes.read(image).content == data
    wait_imported(rennes, image)
    assert sorted(paris.show(image)['stores'].split(',')) == ['file', 'geo']
    for store in ('geo', 'file'):
        for client in (paris, rennes):
            answer = client.http.get(
                f'/v2/images/{image}/file', params={'prefer': store}
            )
            assert answer.content == data


def test_staged_data_is_imported_and_freed_at_the_staging_site(
    lab, paris, rennes
):
    image = paris.staged(b'x' * 100_000)
    wait(lambda: (rennes.show(image) or {}).get('status') == 'uploading')
    answer = rennes.start_import(image, 'glance-direct', ['geo'])
    assert answer.status_code == 409 and 'at site paris' in answer.text
    assert files(lab, image) == [('paris', 'staging')]
    assert rennes.delete(image).status_code == 204
    wait(lambda: not files(lab, image), what='the staged file stays')


def test_a_download_from_the_web_and_its_failure(paris, rennes, web):
    directory, address = web
    data = text_of(500_000, 2)
    (directory / 'x.raw').write_bytes(data)
    image = paris.create()
    paris.start_import(
        image, 'web-download', ['geo', 'file'], uri=f'{address}/x.raw'
    )
    wait_active(rennes, image)
    assert rennes.read(image).content == data
    lost = paris.create()
    paris.start_import(lost, 'web-download', ['geo'], uri=f'{address}/nothing')
    wait(lambda: tasks(paris, lost) == ['failure'], 120)
    assert paris.show(lost)['os_glance_failed_import'] == 'geo'
    wait(lambda: tasks(rennes, lost) == ['failure'], 120)
    assert not internal_properties(rennes.show(lost))
    # Another site may try.
    assert rennes.upload(lost, data).status_code == 204
    assert rennes.read(lost).content == data


def test_glance_download_treats_a_site_as_a_region(lab, paris, rennes):
    data = text_of(500_000, 3)
    source = paris.create(data=data, os_distro='debian')
    catalog = [
        {
            'type': 'image',
            'endpoints': [
                {'region': site, 'publicURL': lab.sites[site]['endpoint']}
                for site in SITES
            ],
        }
    ]
    image = rennes.create()
    answer = rennes.start_import(
        image,
        'glance-download',
        ['file'],
        {'X-Service-Catalog': json.dumps(catalog)},
        glance_region='paris',
        glance_image_id=source,
    )
    assert answer.status_code == 202, answer.text
    wait_active(rennes, image)
    assert rennes.show(image)['os_distro'] == 'debian'
    assert rennes.read(image).content == data


def test_sites_copy_an_image_to_their_own_stores_at_once(lab, paris, rennes):
    image = paris.create(data=text_of(5_000_000, 4))
    rennes.wait_active(image)
    for site in SITES:
        answer = Client(lab, site, ADMIN).start_import(
            image, 'copy-image', ['file']
        )
        assert answer.status_code == 202, answer.text
    for client in (paris, rennes):
        wait_imported(client, image, len(SITES))
        assert 'file' in client.show(image)['stores']
    assert sorted(files(lab, image)) == [(site, 'files') for site in SITES]
    assert rennes.delete(image).status_code == 204
    purge(lab, 'paris', image)
    wait(lambda: not files(lab, image))


def test_a_reconnected_site_frees_all_data_of_deleted_images(
    lab, healed, paris, rennes
):
    """This covers stored, staged and cached data."""
    data = text_of(300_000, 5)
    image, staged = paris.staged(data), paris.staged(data)
    paris.start_import(image, 'glance-direct', ['geo', 'file'])
    wait_imported(rennes, image)
    wait_active(rennes, image)
    wait(lambda: rennes.show(staged))
    for client in (paris, rennes):
        assert client.read(image).content == data
    # Glance moves a file into its cache after it has sent the last byte.
    expected = [('paris', 'cache'), ('paris', 'files'), ('rennes', 'cache')]
    wait(lambda: sorted(files(lab, image)) == expected)
    lab.isolate('paris')
    for item in (image, staged):
        started = time.monotonic()
        assert rennes.delete(item).status_code == 204
        assert time.monotonic() - started < 10  # no request goes to paris
    assert paris.read(image).content == data
    lab.heal()
    purge(lab, 'paris', image)
    wait(lambda: not files(lab, image) and not files(lab, staged), 120)
    cached = Client(lab, 'paris', ADMIN).http.get('/v2/cache').json()
    assert image not in {item['image_id'] for item in cached['cached_images']}


def test_our_stores_are_described_with_the_others(lab, paris):
    stores = json.loads(
        openstack(
            lab, 'paris', 'image', 'stores', 'list', '--detail', '-f', 'json'
        )
    )
    assert {store['ID']: store['Properties'] for store in stores} == {
        'geo': {
            'data_dir': str(lab.directory / 'paris' / 'chunks'),
            'dedup_scope': 'project',
            'thin_provisioning': True,
        },
        'file': {
            'data_dir': str(lab.directory / 'paris' / 'files'),
            'chunk_size': 65536,
            'thin_provisioning': False,
        },
    }
    assert paris.http.get('/v2/info/stores/detail').status_code == 403
