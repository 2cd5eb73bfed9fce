# SPDX-License-Identifier: Apache-2.0
"""P7: the commands of the CA know which sites and nodes have left."""

import pytest

from glance_geo.replication.pki import ca


@pytest.fixture
def cloud(make_cloud):
    """paris and rennes, and the retired site nantes."""
    paris, _, nantes = cloud = make_cloud()
    nantes.renew_keys(days=10)
    nantes.restart()
    paris.run('sync')
    paris.run('site', 'retire', 'nantes')
    cloud.wait_for(lambda: nantes.status().retired)
    return cloud


def states(node, ca_dir):
    rows = node.run('keys', 'list', '--ca-dir', ca_dir)
    return {row['node']: row['state'] for row in rows}


def renew(node, ca_dir, *words):
    output = ('--dir', node.directory / 'renewed')
    return node.attempt('keys', 'renew', '--ca-dir', ca_dir, *output, *words)


def renewed(result):
    return {row['node'] for row in result.output}


def test_p7_a_retired_site_gets_no_keys_until_it_is_admitted(cloud):
    paris, _, nantes = cloud
    ca_dir = cloud.authority
    assert states(paris, ca_dir) == {
        'paris': 'valid',
        'rennes': 'valid',
        'nantes': 'retired',
    }
    result = renew(paris, ca_dir, '--all')
    assert renewed(result) == {'paris', 'rennes'}
    assert 'nantes (retired)' in result.messages
    assert not renewed(renew(paris, ca_dir, '--expiring-within', 30))
    init = ('site', 'init', 'nantes', '--ca-dir', ca_dir, '--address', 'x')
    init += ('--dir', paris.directory / 'new')
    for refused in (
        renew(paris, ca_dir, 'nantes'),
        renew(paris, ca_dir, '--certificate', nantes.keys / 'site.crt'),
        paris.attempt(*init),
    ):
        assert refused.status == 1 and 'site admit nantes' in refused.messages
    assert not [*paris.directory.glob('renewed/nantes')]

    paris.run('site', 'admit', 'nantes')
    assert states(paris, ca_dir)['nantes'] == 'revoked'
    assert 'nantes' not in renewed(renew(paris, ca_dir, '--all'))
    assert renewed(renew(paris, ca_dir, 'nantes')) == {'nantes'}
    paris.run(*init)
    assert states(paris, ca_dir)['nantes'] == 'valid'


def test_a_retired_site_does_not_delay_a_new_ca(cloud, tmp_path):
    paris, *_ = cloud
    ca.create_authority(tmp_path, cloud.authority)
    finish = ('ca', 'finish', '--ca-dir', tmp_path)
    assert ': paris, rennes would' in paris.attempt(*finish).messages
    renew(paris, tmp_path, '--all')
    paris.run(*finish)


def test_p9_a_retired_site_causes_no_expiry_warning(cloud, caplog):
    paris, rennes, nantes = cloud
    cloud.sleep(70)
    monitor = paris.agent._expiry
    nantes_client = paris.agent.peer_table['nantes'].client
    assert nantes_client.certificate.days_left(paris.records.now_us()) < 30
    caplog.clear()
    paris.agent_program.run(monitor._warn_about_expiry)
    assert 'expire soon' not in caplog.text
    assert 'nantes' not in paris.attempt('check', format=None).text


@pytest.mark.parametrize('host', ['retired', 'no metadata', 'other cloud'])
def test_a_host_without_current_metadata_reports_unknown(
    cloud, tmp_path, host
):
    node, _, nantes = cloud
    if host == 'retired':
        node = nantes
    elif host == 'no metadata':
        node.lose_disk()
    else:
        ca.create_authority(tmp_path)
        node.configure(ca_file=tmp_path / 'ca.crt')
    assert {*states(node, cloud.authority).values()} == {'unknown'}
    result = renew(node, cloud.authority, '--all')
    assert len(renewed(result)) == 3 and 'is retired' in result.messages
    assert host != 'no metadata' or not [*node.data.iterdir()]


def test_p7_a_removed_node_gets_no_keys(make_cloud):
    a, b, rennes = cloud = make_cloud('paris/a', 'paris/b', 'rennes')
    cloud.sleep(15)
    assert {*states(rennes, cloud.authority).values()} == {'valid'}
    cloud.remove(b)
    cloud.sleep(15)
    assert states(rennes, cloud.authority)['b'] == 'valid'
    a.run('node', 'remove', b.name)
    cloud.sync()
    assert states(rennes, cloud.authority)['b'] == 'unused'
    assert renewed(renew(rennes, cloud.authority, 'paris')) == {'a'}
    assert renewed(renew(rennes, cloud.authority, '--all')) == {'a', 'rennes'}
