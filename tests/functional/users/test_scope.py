# SPDX-License-Identifier: Apache-2.0
"""``openstack --os-scope`` at three real sites, each with a Keystone."""

import json
import os
import signal

import pytest
from geolab import accounts, processes
from geolab.tokens import project_id

from tests.support.sites.labs import signed_in, wait
from tests.support.sites.users import LONG_WAIT, User

pytestmark = pytest.mark.real_servers

BOTH = '--os-scope "rennes & nantes" image'
EITHER = """--os-scope '{"image": "nantes | rennes"}' image"""


@pytest.fixture
def alice(keystone_lab):
    return User(keystone_lab, 'alice')


@pytest.fixture
def file(tmp_path, rng):
    path = tmp_path / 'image.raw'
    path.write_bytes(rng.randbytes(3_000_001))
    return path


def test_an_image_is_made_read_and_deleted_at_two_sites(alice, file):
    created = alice.json(f'{BOTH} create --file {file} two --wait {LONG_WAIT}')
    image = created['id']
    assert alice.replica_state('nantes', image) == 'complete'
    placed = alice.json(f'image placement show {image}', OS_SCOPE='nantes')
    assert (placed['home'], placed['policy']) == ('rennes', 'sites')
    assert placed['sites'] == ['rennes', 'nantes']
    saved = file.with_suffix('.saved')
    assert not alice.run(f'{BOTH} save --file {saved} {image}').stderr
    assert saved.read_bytes() == file.read_bytes()
    alice.run(f'{BOTH} del {image} {LONG_WAIT}')  # abbreviated
    assert alice.at['nantes'].show(image) is None


@pytest.fixture
def capitalized_region(keystone_lab):
    """Move the image endpoint of rennes to the region Rennes."""
    admin = signed_in(keystone_lab, 'paris', 'admin').http
    url = keystone_lab.sites['paris']['keystone']['public']
    endpoint = accounts.endpoint_id('image', 'rennes', 'public')

    def move(region):
        admin.patch(
            f'{url}/endpoints/{endpoint}',
            json={'endpoint': {'region_id': region}},
        ).raise_for_status()

    admin.put(f'{url}/regions/Rennes', json={'region': {}}).raise_for_status()
    move('Rennes')
    yield
    move('rennes')
    admin.delete(f'{url}/regions/Rennes').raise_for_status()


@pytest.mark.long
def test_a_region_name_selects_its_site(alice, capitalized_region):
    assert 'Rennes' in alice.run('catalog show image').stdout
    created = alice.json(
        f'image create capital {LONG_WAIT}', OS_SCOPE='Rennes & nantes'
    )
    placed = alice.json(
        f'image placement show {created["id"]}', OS_SCOPE='rennes'
    )
    assert (placed['home'], placed['sites']) == (
        'rennes',
        ['rennes', 'nantes'],
    )


def test_an_unknown_site_is_refused_before_anything_runs(alice):
    result = alice.run('--os-scope "paris | renes" image create misspelt', 2)
    (line,) = result.stderr.splitlines()
    assert 'did you mean rennes?' in line
    assert not alice.at['paris'].listed(name='misspelt')


def test_a_disconnected_site_is_reported_as_lagging(alice, keystone_lab):
    image = alice.image('before')
    keystone_lab.isolate('nantes')
    result = alice.run(
        f'{BOTH} set --name after {image} --wait-timeout 0.5', 4
    )
    assert result.stderr.startswith(f'nantes: the change to image {image}')
    shown = alice.json(result.stderr.partition('with: openstack ')[2])
    assert shown['name'] == {'rennes': 'after', 'nantes': 'before'}
    assert 'name' in shown['differences'] and 'id' not in shown['differences']
    listed = alice.json('image list', OS_SCOPE='{"image": "rennes & n*"}')
    (row,) = (row for row in listed if row['ID'] == image)
    assert row['Site'] == ['rennes', 'nantes']
    assert row['Differs At'] == ['nantes']
    keystone_lab.heal()
    alice.run(f'{BOTH} set --tag healed {image} {LONG_WAIT}')
    assert alice.at['nantes'].show(image)['tags'] == ['healed']


def test_a_site_that_is_down_is_named(alice, keystone_lab):
    image = alice.image('outage')
    keystone_lab.kill('nantes', 'glance-api')
    result = alice.run(f'{BOTH} list -f json', 3)
    assert image in [row['ID'] for row in json.loads(result.stdout)]
    reason, advice = result.stderr.splitlines()
    assert reason.startswith('nantes: ') and 'connection refused' in reason
    assert 'from rennes only' in advice
    assert alice.json(f'{EITHER} show {image}')['name'] == 'outage'
    result = alice.run(
        f'--os-scope nantes&rennes image set --tag x {image}', 3
    )
    assert 'Accepted at rennes' in result.stderr
    assert alice.at['rennes'].show(image)['tags'] == ['x']
    alice.run('--os-scope nantes&rennes image create homeless', 1)
    assert not alice.at['rennes'].listed(name='homeless')


@pytest.mark.long
def test_an_unresponsive_site_times_out_and_ctrl_c_interrupts(
    alice, keystone_lab
):
    running = processes.running(keystone_lab.directory)
    pids = [pid for pid in running if running[pid] == 'nantes/glance-api']
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        result = alice.run(
            '--os-scope nantes image list', 1, OS_SCOPE_TIMEOUT='1'
        )
        assert 'timed out after 1 s' in result.stderr
        with alice.terminal(f'{BOTH} list') as terminal:
            terminal.expect('Waiting for rennes, nantes')
            assert terminal.interrupt() == 130
        (line,) = terminal.lines()
        assert line.startswith('Interrupted')
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.long
def test_the_local_site_as_scope_changes_no_output(alice):
    image = alice.image('same')
    for line in ('list --long', f'member list {image}', 'import info'):
        stock = alice.run(f'image {line}')
        scoped = alice.run(f'image {line}', OS_SCOPE_IMAGE='paris')
        assert (scoped.stdout, scoped.stderr) == (stock.stdout, stock.stderr)
    alice.run('catalog list', OS_SCOPE='(')
    alice.run('--os-scope rennes catalog list', 2)


@pytest.mark.long
def test_around_uses_measured_round_trip_times(alice):
    def distances():
        sites = alice.at['rennes'].http.get('/v2/geo/sites').json()['sites']
        return all(site['rtt_ms'] or site['local'] for site in sites)

    wait(distances, 180)
    for reach, count in (('0ms', 1), ('100s', 3)):
        scope = f'around(rennes, {reach})'
        sites = alice.json('image import info', OS_SCOPE=scope)['answered_by']
        assert (sites[0], len(sites)) == ('rennes', count)


@pytest.mark.long
def test_a_spread_image_is_read_at_both_sites(alice, file):
    created = alice.json(
        f'image create --file {file} spread --wait {LONG_WAIT}',
        OS_SCOPE='rennes % nantes',
    )
    assert created['properties']['geo_policy'] == 'spread'
    assert alice.replica_state('nantes', created['id']) == 'shard'
    for site in ('rennes', 'nantes'):
        assert alice.at[site].read(created['id']).content == file.read_bytes()


@pytest.mark.long
def test_delayed_image_data_is_reported_and_can_be_watched(
    alice, keystone_lab, file
):
    admin = User(keystone_lab, 'admin')
    admin.run('--os-scope nantes image transfer pause')
    try:
        line = f'{BOTH} create --file {file} late --wait'
        with alice.terminal(line) as terminal:
            terminal.expect('Copying: +0%')
            assert terminal.wait() == 4
    finally:
        admin.run(f'{BOTH} transfer resume')
    state, advice = terminal.lines()[-2:]
    assert state.startswith('nantes: data ')
    rows = alice.json(advice.partition('with: openstack ')[2])
    assert {row['Site']: row['State'] for row in rows}['nantes'] == 'complete'


@pytest.mark.long
def test_an_import_is_awaited(alice, file):
    image = alice.at['rennes'].create(
        'imported', geo_policy='sites', geo_sites='rennes,nantes'
    )
    alice.run(f'{BOTH} stage --file {file} {image} {LONG_WAIT}')
    alice.run(f'{BOTH} import {image} --wait {LONG_WAIT}')
    assert alice.replica_state('nantes', image) == 'complete'
    result = alice.run(
        f'{BOTH} import {alice.at["rennes"].create("lost")} --wait '
        f'{LONG_WAIT} --method web-download --uri https://127.0.0.1/none',
        1,
    )
    assert result.stderr.startswith('rennes: ') and '400' in result.stderr
    wrong = alice.at['rennes'].create('no qcow2', disk_format='qcow2')
    alice.run(f'--os-scope rennes image stage --file {file} {wrong}')
    result = alice.run(f'{BOTH} import {wrong} --wait {LONG_WAIT}', 1)
    assert 'has failed' in result.stderr


@pytest.mark.long
def test_members_and_definitions_have_barriers_too(keystone_lab):
    admin, other = User(keystone_lab, 'admin'), project_id('other')
    image, doomed = admin.image('shared'), admin.image('doomed')
    keystone_lab.isolate('nantes')
    for line in (
        f'add project {image} {other}',
        'metadef namespace create OS::Scoped',
        f'delete {doomed}',
    ):
        admin.run(f'{BOTH} {line} --wait-timeout 0.5', 4)
    (row,) = admin.json(f'{BOTH} member list {image}')
    assert row['Site'] == ['rennes']
    keystone_lab.heal()
    admin.run(f'{BOTH} metadef namespace set OS::Scoped --public {LONG_WAIT}')
    path = '/v2/metadefs/namespaces/OS::Scoped'
    assert admin.at['nantes'].http.get(path).json()['visibility'] == 'public'
    admin.run(f'{BOTH} metadef namespace delete OS::Scoped {LONG_WAIT}')
    assert admin.at['nantes'].http.get(path).status_code == 404
    admin.run(f'{BOTH} delete {image} {LONG_WAIT}')
