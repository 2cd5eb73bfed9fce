# SPDX-License-Identifier: Apache-2.0
"""Checks each cell of the manual's table of features by metadata backend.

``test_NAME`` checks the row ``NAME`` of
``tests/support/manual/backend_features.py``. Where the table says No, the test
expects a clear refusal or no effect.
"""

import json

import pytest
from geolab import processes, services, tokens

from tests.support.harness import tiers
from tests.support.manual.backend_features import BACKENDS, FEATURES
from tests.support.servers import servers
from tests.support.sites import backend_labs, labs
from tests.support.sites.backend_labs import has_replica
from tests.support.sites.labs import Client, Stores, wait

pytestmark = pytest.mark.real_servers

_NEEDS_RECORDS = 'requires a glance_geo metadata backend'


@pytest.fixture(scope='module', params=tiers.variants(BACKENDS, ['sql']))
def lab(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp('features-lab')
    policy = directory / 'policy.yaml'
    guests = tokens.project_id('guests')
    policy.write_text(f'"geo:set_placement": "not project_id:{guests}"\n')
    with backend_labs.running(
        request.param,
        directory,
        options=[
            'default_placement = purpose=base geo_policy=everywhere',
            'metadata_project_limit = 1',
            'sql_retry_time = 2',
        ],
        defaults=['[oslo_policy]', f'policy_file = {policy}'],
        stores=Stores(('geo', 'file')),
    ) as deployment:
        yield deployment


@pytest.fixture
def supported(request, lab):
    """Whether the table says Yes for this test's feature and backend."""
    feature = FEATURES[request.node.originalname.removeprefix('test_')]
    return lab.backend not in feature.missing_from


def geo(lab, *arguments, site='paris'):
    return labs.command(lab, site, 'glance-geo', *map(str, arguments))


def assert_refused(lab, *arguments, reason=_NEEDS_RECORDS):
    done = labs.command(
        lab, 'paris', 'glance-geo', *map(str, arguments), check=False
    )
    assert done.returncode == 1 and reason in ' '.join(done.stderr.split())


def set_policy(client, image, policy):
    change = {'op': 'add', 'path': '/geo_policy', 'value': policy}
    return client.patch(image, change)


def test_main_job(supported, paris, rennes):
    image = paris.create(data=b'main job')
    rennes.wait_active(image)
    assert supported and image in rennes.listed()
    assert rennes.read(image).content == b'main job'
    assert rennes.delete(image).status_code == 204
    wait(lambda: paris.read(image).status_code == 404)


def test_placement(supported, lab, paris):
    refused = paris.create(geo_policy='everwhere', status=400)
    assert supported and 'use one of' in refused.text
    image = paris.create(data=b'placement')
    assert set_policy(paris, image, 'everwhere').status_code == 400
    assert set_policy(paris, image, 'everywhere').status_code == 200
    wait(lambda: has_replica(lab, 'rennes', image), 60)


def test_placement_rights(supported, lab):
    guest = Client(lab, 'paris', 'bob:guests:member')
    guest.create(geo_policy='everywhere', status=403)
    refused = set_policy(guest, guest.create(data=b'rights'), 'everywhere')
    assert supported and refused.status_code == 403
    assert 'geo:set_placement' in refused.text
    # The properties of lazy boot have rules of their own.
    guest.create(geo_lazy_boot='true', status=403)
    guest.create(geo_boot_profile='x' * 16_385, status=400)
    image = guest.create(data=b'profile')
    guest.set(image, geo_boot_profile='x' * 16_384)
    Client(lab, 'paris', 'root:admin:admin').set(image, geo_lazy_boot='true')
    shown = guest.show(image)
    names = ('geo_lazy_boot', 'geo_boot_profile', 'os_geo_boot_image')
    copied = {name: shown[name] for name in names}
    assert not copied.keys() & guest.show(guest.create(**copied))


def test_default_placement(supported, lab, paris):
    image = paris.create(data=b'default', purpose='base')
    assert supported and 'everywhere' not in json.dumps(paris.show(image))
    wait(lambda: has_replica(lab, 'rennes', image), 60)
    if lab.backend == 'sql':
        geo(lab, 'db', 'check')


def test_prefetch(supported, lab, paris):
    image = paris.create(data=b'prefetch')
    geo(lab, 'prefetch', '--image', image, '--sites', 'rennes')
    assert supported and wait(lambda: has_replica(lab, 'rennes', image), 60)


def test_merged_saves(supported, paris):
    image = paris.create('old')

    def body():
        yield b'merged '
        wait(lambda: paris.show(image)['status'] == 'saving')
        paris.set(image, name='new')
        yield b'saves'

    assert paris.upload(image, body()).status_code == 204
    assert supported and paris.show(image)['name'] == 'new'


def test_metadata_limit(supported, lab):
    user = Client(lab, 'paris', 'dave:verbose:member')
    properties = {name: 'x' * 60_000 for name in 'abc'}
    statuses = {
        user.http.post('/v2/images', json=properties).status_code
        for _ in range(10)
    }
    assert statuses == ({201, 413} if supported else {201})


def test_trash(supported, lab, paris, rennes):
    image = paris.create('deleted', data=b'trash')
    rennes.wait_active(image)
    assert rennes.delete(image).status_code == 204
    wait(lambda: paris.read(image).status_code == 404)
    if not supported:
        assert_refused(lab, 'trash', 'list')
        assert_refused(lab, 'trash', 'restore', image)
        return
    restored = geo(lab, 'trash', 'restore', image, '-f', 'value', '-c', 'id')
    assert paris.read(restored.strip()).content == b'trash'


def test_conflicts(supported, lab):
    if supported:
        assert json.loads(geo(lab, 'conflicts', 'list', '-f', 'json')) == []
    else:
        assert_refused(lab, 'conflicts', 'list')


def test_adoption(supported, lab, paris, rennes):
    image = paris.create()
    paris.upload(image, b'adoption', **{'X-Image-Meta-Store': 'file'})
    adopt = 'store', 'adopt', '--from', 'file'
    if supported:
        geo(lab, *adopt)
        wait(lambda: rennes.read(image).content == b'adoption')
    else:
        assert_refused(lab, *adopt)
        paris.delete(image)  # It would block a drain.


def test_backup(supported, lab, tmp_path):
    (tmp_path / 'lost+found').mkdir()  # as on a new file system
    create = 'backup', 'create', tmp_path
    if supported:
        geo(lab, *create)
    else:
        assert_refused(lab, *create, reason='cannot include the metadata')
        geo(lab, *create, '--no-metadata')


def test_drain(supported, lab, rennes):
    image = rennes.create(data=b'drain')
    geo(lab, 'site', 'drain', site='rennes')
    assert supported and has_replica(lab, 'paris', image)
    geo(lab, 'site', 'drain', '--cancel', site='rennes')


def test_several_nodes(supported, lab, tmp_path):
    port = servers.free_port()
    overrides = tmp_path / 'second.conf'
    overrides.write_text(
        f'[glance_geo]\nnode_name = second\nlisten = 127.0.0.1:{port}\n'
        f'agent_socket = {lab.directory}/paris/run/second.sock\n'
        f'[geo]\ngeo_store_datadir = {tmp_path}/chunks\n'
    )
    agent = services.BY_ROLE['agent'](lab, 'paris')
    argv = [*agent.argv, '--config-file', str(overrides)]
    if not supported:
        done = processes.run(argv, agent.environment)
        assert done.returncode and 'node' in done.stderr, done.stderr
        return

    def states():
        nodes = json.loads(geo(lab, 'node', 'list', '-f', 'json'))
        return {node['state'] for node in nodes}

    lab.spawn('paris', 'second', argv, agent.environment)
    try:
        wait(lambda: states() == {'leader', 'running'}, 120)
    finally:
        lab.kill('paris', 'second')


def test_disconnected_site(supported, lab, rennes):
    image = rennes.create(data=b'disconnected')
    lab.isolate('rennes')
    try:
        with lab.database_disconnected('refused'):
            rennes.create(status=201 if supported else 503)
            assert rennes.read(image).status_code == (
                200 if supported else 503
            )
    finally:
        lab.heal()
    wait(lambda: rennes.show(image), 60)
