# SPDX-License-Identifier: Apache-2.0
"""The plugin's commands in the real ``openstack``, at three real sites."""

import subprocess

import pytest

from tests.support.sites.labs import wait
from tests.support.sites.users import LONG_WAIT, User

pytestmark = pytest.mark.real_servers


def column(rows, name):
    return {row['Site']: row[name] for row in rows}


def test_p9_an_owner_places_an_image_and_sees_it_arrive(keystone_lab):
    alice = User(keystone_lab, 'alice')
    image = alice.image('placed by name', b'x' * 5000)
    alice.run(
        'image placement set "placed by name" --policy sites --sites rennes'
    )
    rows = alice.json(f'image replica list {image} --watch --long')
    assert column(rows, 'State')['rennes'] == 'complete'
    assert column(rows, 'Present')['rennes'] == 5000
    rows = alice.json(f'image placement explain {image}')
    assert column(rows, 'Placement')['nantes'] == 'excluded'
    alice.run(f'image placement unset {image} --all')
    assert 'geo_sites' not in alice.at['paris'].show(image)
    done = User(keystone_lab, 'bob').run(f'image replica list {image}', 1)
    (line,) = done.stderr.splitlines()
    assert 'HTTP 404' in line


def test_colours_are_for_terminals_only(keystone_lab):
    alice = User(keystone_lab, 'alice')
    line = 'openstack image site list --sort-column RTT'
    argv, environment = keystone_lab.command('paris', line.split(), 'alice')
    # Without the preloaded modules, so that a missing import is noticed.
    table = subprocess.check_output(argv, env=environment, text=True)
    assert 'rennes' in table and '\x1b' not in table
    with alice.terminal('image site list') as terminal:
        assert terminal.wait() == 0
    assert '\x1b[32malive' in terminal.text


@pytest.mark.long
def test_a_paused_transfer_is_watched_until_it_is_resumed(keystone_lab, rng):
    admin = User(keystone_lab, 'admin')
    assert admin.json('image site show paris')['local']
    assert 'cmds_image_replica_list=' in admin.run('complete').stdout
    image = admin.image('watched', rng.randbytes(3_000_000))
    at_rennes = '--os-scope rennes image transfer'
    admin.run(f'{at_rennes} pause --image {image}')
    rows = admin.json(f'{at_rennes} list')
    assert [row['Name'] for row in rows if row['Paused Since']] == [image]
    admin.run(f'image placement set {image} --policy sites --sites rennes')
    with admin.terminal(f'image replica list {image} --watch') as terminal:
        terminal.expect(r'\x1b\[\d+F')
        admin.run(f'{at_rennes} resume --image {image}')
        assert terminal.wait() == 0
    assert terminal.text.rpartition('\x1b[J')[2].count('complete') == 2
    admin.run(f'image placement unset {image} --policy')
    assert 'policy' in admin.json(f'image placement show {image}')['defaults']


@pytest.mark.long
def test_conflicts_and_trash_from_a_partition_are_resolved(keystone_lab):
    admin = User(keystone_lab, 'admin')
    paris, nantes = admin.at['paris'], admin.at['nantes']
    renamed, deleted = admin.image('renamed'), admin.image('deleted')
    keystone_lab.isolate('nantes')
    paris.set(renamed, name='by paris')
    paris.delete(deleted)
    for image in (renamed, deleted):
        nantes.set(image, name='by nantes')
    keystone_lab.heal()
    wait(lambda: renamed in paris.http.get('/v2/geo/conflicts').text, 180)
    wait(lambda: deleted in paris.http.get('/v2/geo/trash').text, 180)
    rows = admin.json(f'image conflict list --image {renamed}')
    assert column(rows, 'Value') == {
        'paris': 'by paris',
        'nantes': 'by nantes',
    }
    admin.run(
        f'image conflict resolve {renamed} name --keep paris {LONG_WAIT}',
        OS_SCOPE='*',
    )
    assert nantes.show(renamed)['name'] == 'by paris'
    assert deleted in admin.run('image trash list').stdout
    back = admin.json(
        f'image trash restore {deleted} {LONG_WAIT}', OS_SCOPE='*'
    )
    assert nantes.read(back['id']).content == b'data'
