# SPDX-License-Identifier: Apache-2.0
"""The behaviour that Nova, Cinder and Terraform rely on, through HTTP."""

import contextlib
import json

import pytest

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.migration.read_only import BackendReader
from tests.support.sites.geo_api import ask
from tests.support.sites.labs import Client, wait

pytestmark = pytest.mark.real_servers

ADMIN = 'root:demo:admin'
RESOLVE = 'POST /conflicts/resolve'


def conflicts(client, image):
    return {*json.loads(client.show(image).get('os_geo_conflicts', '{}'))}


def make_conflicts(lab, image, at_paris, at_rennes):
    paris, rennes = (Client(lab, site, ADMIN) for site in ('paris', 'rennes'))
    wait(lambda: rennes.show(image), 120)
    lab.isolate('rennes')
    try:
        paris.set(image, **at_paris)
        rennes.set(image, **at_rennes)
    finally:
        lab.heal()
    wait(lambda: conflicts(paris, image) and conflicts(rennes, image), 120)


def test_p4_setting_the_shown_value_resolves_only_that_conflict(
    lab, paris, rennes
):
    image = paris.create()
    one = {'name': 'a', 'min_ram': 1, 'os': 'a', 'geo_fill': 'read'}
    other = {'name': 'b', 'min_ram': 2, 'os': 'b', 'geo_fill': 'always'}
    make_conflicts(lab, image, one, other)
    shown, remaining = rennes.show(image), {*one}
    rennes.set(image, unrelated='x')
    for name in one:
        assert conflicts(rennes, image) == remaining
        rennes.set(image, **{name: shown[name]})
        remaining.remove(name)
    wait(lambda: not conflicts(paris, image), 120)
    assert all(paris.show(image)[name] == shown[name] for name in one)


def test_p7_owners_resolve_conflicts_within_their_rights(lab, paris):
    image = paris.create()
    names = ('name', 'os', 'a~1b')
    make_conflicts(
        lab,
        image,
        {**dict.fromkeys(names, 'a'), 'visibility': 'public'},
        {**dict.fromkeys(names, 'b'), 'visibility': 'community'},
    )

    def resolve(client, field, status=200, **choice):
        body = {'id': image, 'field': field, **choice}
        return ask(client, RESOLVE, body, status)

    listing = f'GET /conflicts?id={image}'
    stranger = Client(lab, 'paris', 'bob:other:member')
    reader = Client(lab, 'paris', 'rita:demo:reader')
    assert len(ask(reader, listing)['conflicts']) == 4
    ask(stranger, listing, status=403)
    assert 'Specify the image' in ask(paris, 'GET /conflicts', status=403)
    for client in (stranger, reader):
        resolve(client, 'name', 403, keep_current=True)
    resolve(paris, 'visibility', 403, keep='paris')
    resolve(paris, 'visibility', 403, value='public')
    assert 'paris, rennes' in resolve(paris, 'name', 409, keep='lyon')
    assert 'no conflict' in resolve(paris, 'owner', 409, value='other')

    resolve(paris, 'visibility', keep_current=True)
    resolve(paris, 'a/b', value=None)
    resolve(paris, 'name', keep='paris')
    resolve(paris, 'os', keep_current=True)
    shown = paris.show(image)
    assert (shown['name'], shown['visibility']) == ('a', 'community')
    assert 'a/b' not in shown and not conflicts(paris, image)
    paris.set(image, visibility='private')
    ask(stranger, listing, status=404)


def test_p9_an_imported_snapshot_keeps_its_default_placement(paris, rennes):
    """Glance runs the import with an administrator's context."""
    image = paris.staged(b'snapshot' * 1000, image_type='snapshot')
    paris.import_into(image, ['geo'])
    assert 'geo_policy' not in paris.show(image)
    rennes.wait_active(image)
    answer = rennes.read(image)
    reason = 'geo_policy: default of site paris for image_type=snapshot'
    assert answer.status_code == 403 and reason in answer.text


def record_time(lab, image):
    """Return ``updated_at`` at rennes, more precisely than Glance."""
    url = f'sqlite:///{lab.directory}/rennes/metadata.db'
    with contextlib.closing(open_backend(url, read_only=True)) as backend:
        record = BackendReader(backend, 'rennes').get('image', image)
    return resolved_values(record)['updated_at']


@pytest.mark.parametrize('protected', [False, True])
def test_a_site_local_copy_does_not_change_updated_at(lab, paris, protected):
    admin = Client(lab, 'rennes', ADMIN)
    image = paris.create(data=b'data' * 1000, protected=protected)
    admin.wait_active(image)
    before = record_time(lab, image)
    admin.http.post(
        f'/v2/images/{image}/import',
        json={'method': {'name': 'copy-image'}, 'stores': ['file']},
    ).raise_for_status()
    tasks = f'/v2/images/{image}/tasks'
    wait(
        lambda: (
            admin.http.get(tasks).json()['tasks'][0]['status'] == 'success'
        ),
        120,
    )
    assert 'file' in admin.show(image)['stores']
    assert record_time(lab, image) == before
    admin.http.delete(f'/v2/stores/file/{image}').raise_for_status()
    assert record_time(lab, image) == before


def test_changes_that_all_sites_see_advance_updated_at(lab, rennes):
    image = rennes.create(data=b'data')
    for change in (
        lambda: rennes.set(image, os='linux'),
        lambda: rennes.set(image, tags=['one']),
        lambda: rennes.http.put(f'/v2/images/{image}/tags/two'),
        lambda: rennes.http.delete(f'/v2/images/{image}/tags/two'),
        lambda: rennes.http.post(f'/v2/images/{image}/actions/deactivate'),
    ):
        before = record_time(lab, image)
        change()
        assert record_time(lab, image) > before
