# SPDX-License-Identifier: Apache-2.0
"""Faults that involve several features, tested through HTTP and the
commands.
"""

import contextlib
import json
import uuid

import pytest

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from tests.support.records import forgery
from tests.support.sites import geo_api
from tests.support.sites.labs import (
    Client,
    ask_agent,
    collect,
    command,
    figures,
    purge,
    wait,
)

pytestmark = [pytest.mark.real_servers, pytest.mark.usefixtures('healed')]

SITES = ('paris', 'rennes', 'nantes')


@pytest.fixture
def sites(lab):
    """An administrator at each site."""
    return [Client(lab, site, 'root:demo:admin') for site in SITES]


def geo(lab, site, *arguments):
    return command(lab, site, 'glance-geo', *map(str, arguments), check=False)


def configure(lab, site, directory, *lines):
    """Return the arguments that give a command further options."""
    extra = directory / 'extra.conf'
    extra.write_text('\n'.join(['[glance_geo]', *lines]))
    own = lab.directory / site / 'etc' / 'glance-api.conf'
    return '--config-file', own, '--config-file', extra


def records_of(lab, site):
    url = f'sqlite:///{lab.directory / site}/metadata.db'
    return contextlib.closing(open_backend(url))


def has_replica(user, image, site):
    replica = geo_api.replicas(user, image).get(site)
    return replica is not None and replica['state'] == 'complete'


def in_conflict(lab, paris, rennes, image, one, other):
    wait(lambda: rennes.show(image))
    lab.isolate('rennes')
    paris.set(image, **one)
    rennes.set(image, **other)
    lab.heal()
    wait(lambda: 'os_geo_conflicts' in paris.show(image), 60)


# -- data loss ---------------------------------------------------------------


def trash(lab, sites, image):
    """Delete an image at paris while the disconnected nantes changes it."""
    paris, rennes, nantes = sites
    nantes.wait_active(image)
    lab.isolate('nantes')
    assert paris.delete(image).status_code == 204
    nantes.set(image, note='still in use')
    lab.heal()
    for user in sites:
        wait(lambda at=user: image in at.http.get('/v2/geo/trash').text, 60)


def test_p8_a_restored_image_keeps_its_data_at_another_site(lab, sites, rng):
    paris, _, nantes = sites
    data = rng.randbytes(500_000)
    image = paris.create(data=data, tags=['red'])
    nantes.wait_active(image)
    assert nantes.read(image).content == data
    wait(lambda: has_replica(paris, image, 'nantes'), 60)
    trash(lab, sites, image)
    restored = geo_api.ask(paris, f'POST /trash/{image}/restore', {})['id']
    nantes.wait_active(restored)
    assert nantes.show(restored)['tags'] == ['red']
    assert 'os_geo_conflicts' not in nantes.show(restored)

    purge(lab, 'paris', image)
    wait(lambda: image not in nantes.http.get('/v2/geo/trash').text, 60)
    for site in SITES:
        collect(lab, site)
    for user in sites:
        user.wait_active(restored)
        assert user.read(restored).content == data


def test_p8_a_download_survives_deletion_and_garbage_collection(
    lab, sites, rng
):
    # In a project of its own, the image shares no chunks with other tests.
    paris = Client(lab, 'paris', 'carol:download:member')
    data = rng.randbytes(50_000_000)
    image = paris.create(data=data)
    before = figures(lab, 'paris')
    with paris.http.stream('GET', f'/v2/images/{image}/file') as answer:
        pieces = answer.iter_bytes()
        first = next(pieces)
        assert paris.delete(image).status_code == 204
        purge(lab, 'paris', image)
        collect(lab, 'paris')
        ask_agent(lab, 'paris', '/compact')
        assert figures(lab, 'paris').images < before.images
        assert first + b''.join(pieces) == data
    wait(
        lambda: (
            collect(lab, 'paris')
            and figures(lab, 'paris').stored_bytes
            <= before.stored_bytes - len(data)
        )
    )


# -- input validation --------------------------------------------------------
@pytest.mark.parametrize('value', ['NaN', '1e999', '[' * 40 + ']' * 40])
def test_p4_an_import_that_peers_would_reject_is_refused(sites, value):
    paris = sites[0]
    image = paris.create()
    assert paris.stage(image, b'data').status_code == 204

    def start(value):
        return paris.http.post(
            f'/v2/images/{image}/import',
            content=f'{{"method": {{"name": "glance-direct"}}, "x": {value}}}',
            headers={'Content-Type': 'application/json'},
        )

    assert start(value).status_code == 400
    assert start('1').status_code == 202
    paris.wait_active(image)


def test_a_conflict_is_not_resolved_to_a_value_that_glance_rejects(lab, sites):
    paris, rennes, _ = sites
    image = paris.create(visibility='public')
    in_conflict(
        lab,
        paris,
        rennes,
        image,
        {
            'min_ram': 1,
            'name': 'a',
            'geo_policy': 'local',
            'geo_zones': 'paris',
        },
        {
            'min_ram': 2,
            'name': 'b',
            'geo_policy': 'everywhere',
            'geo_zones': 'rennes',
        },
    )
    for field, value in [
        ('min_ram', -1),
        ('min_ram', 2**31),
        ('name', 'x' * 256),
        ('geo_policy', 'lokal'),
        ('geo_zones', 'ue-*'),
    ]:
        body = {'id': image, 'field': field, 'value': value}
        geo_api.ask(paris, 'POST /conflicts/resolve', body, 409)
    body = {'id': image, 'field': 'min_ram', 'value': 3}
    geo_api.ask(paris, 'POST /conflicts/resolve', body)
    assert paris.listed()[image]['min_ram'] == 3


_LOCATION = {
    'url': 'http://example.org/image',
    'metadata': '{}',
    'status': 'active',
    'removed': False,
    'order': [0, 0],
    'site': None,
}
# Odd values that the validator accepts from a peer.
ODD_VALUES = [
    *((name, None) for name in ('visibility', 'min_ram', 'created_at')),
    *((name, None) for name in ('updated_at', 'protected', 'owner', 'home')),
    ('name', '\U0001f600' * 1024),
    ('disk_format', 'unknown'),
    ('created_at', -62_135_596_800_000_000),
    ('data', {}),
    ('data', {'status': 'deleted'}),
    ('data', {'status': 'active', 'size': 2**62}),
    ('prop:id', {'value': None, 'removed': False}),
    ('prop:geo_zones', {'value': '[', 'removed': False}),
    ('tag:', []),
    ('loc:1', {**_LOCATION, 'url': 'geo://geo/malformed'}),
    ('loc:1', {**_LOCATION, 'url': 'unknown://x'}),
]


@pytest.mark.parametrize(
    ('field', 'value'), ODD_VALUES, ids=range(len(ODD_VALUES))
)
def test_a_stored_image_can_be_listed_shown_and_deleted(
    lab, sites, field, value
):
    paris = sites[0]
    image = paris.create()
    with records_of(lab, 'paris') as backend:
        RecordStore(backend, 'paris').update(
            'image', image, lambda present: {field: value}
        )
    try:
        paris.listed()
        assert paris.show(image)
    finally:
        assert paris.delete(image).status_code == 204


def test_p1_the_agent_completes_an_interrupted_deletion(lab, sites, rng):
    paris = sites[0]
    image = paris.create(data=rng.randbytes(1000))
    with records_of(lab, 'paris') as backend:
        RecordStore(backend, 'paris').update(
            'image', image, lambda present: {'deletion': {'status': 'deleted'}}
        )
    wait(lambda: image not in paris.listed())
    assert paris.show(image) is None


def test_p9_a_site_reports_and_can_delete_an_invalid_image(lab, sites):
    """An earlier version of the validator accepted the value."""
    paris, rennes, _ = sites
    image = paris.create(visibility='public')
    wait(lambda: rennes.show(image))
    with records_of(lab, 'paris') as backend, forgery.without_validation():
        RecordStore(backend, 'paris').update(
            'image', image, lambda present: {'min_disk': -1}
        )
    wait(lambda: ask_agent(lab, 'paris', '/status')['invalid_records'])
    assert image in geo(lab, 'paris', 'check').stdout
    assert image in paris.listed() and image in rennes.listed()
    ask_agent(lab, 'paris', '/drain')
    try:
        wait(
            lambda: (
                'reject the image record'
                in str(ask_agent(lab, 'paris', '/drained'))
            )
        )
    finally:
        ask_agent(lab, 'paris', '/stay')
    assert paris.delete(image).status_code == 204
    wait(lambda: not rennes.show(image))
    assert not ask_agent(lab, 'paris', '/status')['invalid_records']


def test_p7_zones_apply_to_uploads_imports_and_local_replicas(sites):
    paris, rennes, _ = sites
    wait(lambda: len(geo_api.listed(paris, '/sites', 'sites')) == len(SITES))
    image = paris.create(geo_zones='rennes,nantes')
    download = {
        'method': {'name': 'web-download', 'uri': 'http://192.0.2.1/image'}
    }
    for answer in (
        paris.upload(image, b'data'),
        paris.stage(image, b'data'),
        paris.http.post(f'/v2/images/{image}/import', json=download),
    ):
        assert answer.status_code == 403, answer.text
    assert paris.show(image)['status'] == 'queued'

    wait(lambda: rennes.show(image))
    assert rennes.upload(image, b'data').status_code == 204
    assert rennes.read(image).content == b'data'
    rennes.set(image, geo_zones='paris')
    refused = rennes.read(image)
    assert refused.status_code == 403 and 'geo_zones' in refused.text
    # Paris made that change itself, perhaps before it learned of the upload.
    paris.wait_active(image)
    assert paris.show(image)['geo_zones'] == 'paris'
    assert paris.read(image).content == b'data'


def test_an_id_may_have_capital_letters(sites):
    paris, rennes, _ = sites
    image = f'ABCDEF{str(uuid.uuid4())[6:].upper()}'
    assert paris.create(id=image, data=b'data') == image
    rennes.wait_active(image)
    assert rennes.read(image).content == b'data'
    wait(lambda: has_replica(paris, image, 'rennes'), 60)


def test_conflicts_are_bounded_and_outside_the_property_quota(lab, sites):
    paris, rennes, _ = sites
    image = paris.create()
    names = [f'property-{number}' for number in range(127)]
    one, other = (dict.fromkeys(names, letter * 300) for letter in 'é€')
    in_conflict(lab, paris, rennes, image, one, other)
    text = paris.show(image)['os_geo_conflicts']
    shown = json.loads(text)
    assert len(text.encode()) <= 16 * 1024
    assert shown.pop('geo_omitted') + len(shown) == len(names)
    paris.set(image, last='fits')
    too_many = paris.patch(image, {'op': 'add', 'path': '/x', 'value': 'x'})
    assert too_many.status_code == 413


# -- commands ----------------------------------------------------------------
def test_p7_names_do_not_control_the_terminal(lab, sites):
    paris, _, nantes = sites
    name = 'evil\x1b[2J\x9b\r\nforged'
    image = nantes.create(name, b'data')
    paris.wait_active(image)
    for arguments in (
        ('image', 'list'),
        ('image', 'list', '-f', 'value'),
        ('site', 'retire', 'nantes'),
    ):
        result = geo(lab, 'paris', *arguments)
        text = result.stdout + result.stderr
        assert 'evil' in text and '\nforged' not in text
        assert not {'\x1b', '\x9b'} & set(text)
    assert nantes.delete(image).status_code == 204


def test_a_batch_skips_and_names_an_image(lab):
    user = Client(lab, 'paris', 'bob:batch:member')
    usual = user.create(data=b'usual')
    local = user.create(data=b'local', geo_policy='local')
    result = geo(
        lab,
        'paris',
        *(
            'prefetch',
            '--project',
            user.show(usual)['owner'],
            '--sites',
            'rennes',
        ),
        *('--wait', '-f', 'json'),
    )
    assert (
        result.returncode == 1 and f'Skipped: image {local}' in result.stderr
    )
    (row,) = json.loads(result.stdout)
    assert (row['image'], row['state']) == (usual, 'complete')


def test_a_drain_ends_at_a_staged_image(lab, sites):
    nantes = sites[2]
    image = nantes.create()
    assert nantes.stage(image, b'data').status_code == 204
    try:
        result = geo(lab, 'nantes', 'site', 'drain', '-f', 'json')
    finally:
        ask_agent(lab, 'nantes', '/stay')
    assert result.returncode == 1
    assert 'import the image' in json.loads(result.stdout)['stuck'][image]


def test_check_names_options_that_match_nothing(lab, tmp_path):
    options = configure(
        lab,
        'paris',
        tmp_path,
        'site_transfer_rate = renes 2M,nantes 2M',
        'default_placement = geo_policy=sites geo_sites=lyon,rennes',
        'default_placement = geo_zones=eu-*,paris',
    )
    result = geo(lab, 'paris', *options, 'check')
    assert result.returncode != 0
    assert result.stdout.count('unknown site') == 2
    for name in ('site renes', 'site lyon', 'geo_zones=eu-*'):
        assert name in result.stdout


def test_an_audit_that_fails_for_a_peer_exits_with_1(lab):
    assert geo(lab, 'paris', 'audit').returncode == 0
    lab.isolate('nantes')
    result = geo(lab, 'paris', 'audit')
    assert result.returncode == 1 and 'failed for: nantes' in result.stderr
