# SPDX-License-Identifier: Apache-2.0
"""Setup of IPFS nodes, and sites that have only an ipfs store."""

import hashlib
import json
import subprocess

import pytest

from tests.support.image_data.ipfs_files import data_of
from tests.support.servers import kubo
from tests.support.sites.ipfs_images import of, replica_states
from tests.support.sites.labs import Client, Lab, Stores, command, wait

pytestmark = pytest.mark.real_servers


@pytest.mark.long
def test_a_site_with_only_an_ipfs_store(tmp_path):
    kubo.skip_if_unavailable()
    lab = Lab(tmp_path / 'lab')
    lab.up(['lyon', 'metz'], stores=Stores(('swarm',)))
    try:
        lyon, metz = Client(lab, 'lyon'), Client(lab, 'metz')
        data = data_of(3_000_000, 16)
        image = lyon.create(data=data, geo_policy='everywhere')
        metz.wait_active(image)
        assert (
            hashlib.md5(metz.read(image).content).digest()
            == hashlib.md5(data).digest()
        )
        wait(lambda: replica_states(lab, 'lyon', image)['metz'] == 'complete')
        for words in (['store', 'gc'], ['status'], ['image', 'list']):
            command(lab, 'lyon', 'glance-geo', *words)
        shown = command(
            lab, 'lyon', 'glance-geo', 'store', 'show', check=False
        )
        assert shown.returncode == 1 and 'type geo' in shown.stderr
        assert lyon.delete(image).status_code == 204
        command(lab, 'lyon', 'glance-geo', 'trash', 'purge', image)
        wait(lambda: not of(lab, 'metz', image))
    finally:
        lab.down()


def test_ipfs_init_reports_errors_and_is_repeatable(tmp_path):
    from geolab.processes import program

    kubo.skip_if_unavailable()
    repo = tmp_path / 'repo'

    def init(*words):
        return subprocess.run(
            [
                program('glance-geo'),
                'ipfs',
                'init',
                '--repo',
                str(repo),
                '--ipfs',
                kubo.ipfs.require_binary(),
                *words,
            ],
            capture_output=True,
            text=True,
        )

    for words, text in (
        ([], '--new-swarm-key'),
        (['--swarm-key', '/nowhere'], 'No such'),
        (['--swarm-key', __file__], 'not a swarm key'),
        (['--new-swarm-key', '--peer', 'paris'], '/p2p/'),
        (['--new-swarm-key', '--ipfs', 'no-such-kubo'], 'install Kubo'),
    ):
        result = init(*words)
        assert result.returncode == 1 and text in result.stderr, result.stderr
        assert len(result.stderr.splitlines()) == 1
    auth = tmp_path / 'auth'
    result = init(
        '--new-swarm-key',
        '--auth-file',
        str(auth),
        '--api',
        '/ip4/127.0.0.1/tcp/5999',
        '-f',
        'json',
    )
    assert result.returncode == 0, result.stderr
    created = json.loads(result.stdout)
    assert auth.read_text().strip() not in result.stdout
    for path in (repo / 'swarm.key', repo / 'config'):
        assert path.stat().st_mode & 0o077 == 0
    # If root owns the directory, Glance reads the file through its group.
    assert auth.stat().st_mode & 0o037 == 0
    config = json.loads((repo / 'config').read_text())
    assert config['Bootstrap'] == [] and config['Routing']['Type'] == 'none'
    # Running it again with a new peer preserves the existing configuration.
    peer = f'/ip4/10.0.0.2/tcp/4001/p2p/{created["peer_id"][:-1]}X'
    again = json.loads(init('--peer', peer, '-f', 'json').stdout)
    assert again['peer_id'] == created['peer_id'] and len(again['peers']) == 1
    assert again['ipfs_api'] == '/ip4/127.0.0.1/tcp/5999/http'
    assert len(json.loads(init('-f', 'json').stdout)['peers']) == 1
