# SPDX-License-Identifier: Apache-2.0
"""IPFS status and private network configuration (P7, P9)."""

from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.status import AgentStatus
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend, IPFSStore
from glance_geo.store.chunks.null_store import NullChunkStore
from glance_geo.store.ipfs import kubo_config


def test_p9_unreachable_node_appears_in_status_and_metrics(
    runtime, simulation
):
    pins = mock.Mock(all=list, unpin_requests=list, repair=list)
    probe = mock.Mock(side_effect=errors.Unreachable('connection refused'))
    store = IPFSStore('swarm', pins, probe)
    ipfs = IPFSBackend(runtime, 'paris', 'paris/paris', None, store)
    for task in ipfs.workers:
        task.start()

    def next_samples():
        simulation.run(11)
        status = AgentStatus('paris', ipfs=ipfs.status())
        return {
            (sample.name, sample.labels.get('store')): sample.value
            for metric in StatusCollector(lambda: status).collect()
            for sample in metric.samples
        }

    assert next_samples()['glance_geo_ipfs_reachable', 'swarm'] == 0
    assert 'refused' in ipfs.status().nodes['swarm'].error
    assert ipfs.status().traffic == 'unmetered'
    probe.side_effect = KeyError('RepoSize')
    assert next_samples()['glance_geo_ipfs_reachable', 'swarm'] == 0
    assert 'RepoSize' in ipfs.status().nodes['swarm'].error
    probe.side_effect = lambda: {'repository_bytes': 5}
    samples = next_samples()
    assert samples['glance_geo_ipfs_reachable', 'swarm'] == 1
    assert samples['glance_geo_ipfs_repository_bytes', 'swarm'] == 5
    assert samples['glance_geo_ipfs_pending_images', None] == 0


def test_node_without_a_chunk_store_raises_clear_errors():
    chunks = NullChunkStore()
    view = chunks.view(['i'], bytes(32))
    assert view.chunk_counts() == (0, 0, 0) and view.missing([b'a', b'a']) == [
        b'a'
    ]
    for call in (
        lambda: chunks.session(''),
        lambda: chunks.add_replica('i', bytes(32), ''),
    ):
        with pytest.raises(errors.StoreUnusable, match='geo store'):
            call()
    with pytest.raises(errors.ChunkMissing):
        view.manifest()


CONFIG = {
    'Identity': {'PeerID': 'me'},
    'Bootstrap': ['auto'],
    'Routing': {'Type': 'auto'},
    'Kept': {'by': 'the operator'},
    'Peering': {'Peers': [{'ID': 'old', 'Addrs': ['/a']}]},
}


def private(**changes):
    return kubo_config.make_private(
        CONFIG,
        **{
            'api': '/ip4/127.0.0.1/tcp/5001',
            'listen': ['/ip4/0.0.0.0/tcp/4001'],
            'announce': None,
            'peers': {},
            'secret': '',
            'storage_max': None,
            **changes,
        },
    )


def test_p7_private_node_contacts_only_its_peers():
    config = private(
        peers={'other': '/b', 'me': '/c'}, secret='bearer:s', storage_max='5GB'
    )
    assert config['Bootstrap'] == [] and config['Routing']['Type'] == 'none'
    assert config['Plugins']['Plugins']['telemetry']['Disabled']
    for path in ('AutoConf', 'AutoTLS', 'HTTPRetrieval', 'Provide'):
        assert config[path]['Enabled'] is False
    assert not config['Discovery']['MDNS']['Enabled']
    assert [peer['ID'] for peer in config['Peering']['Peers']] == [
        'old',
        'other',
    ]
    assert config['Kept'] == CONFIG['Kept']
    assert config['Datastore']['StorageMax'] == '5GB'
    rights = config['API']['Authorizations'][kubo_config.USER]
    assert rights['AuthSecret'] == 'bearer:s'
    assert not {'/api/v0', '/api/v0/shutdown', '/api/v0/config'} & set(
        rights['AllowedPaths']
    )
    assert CONFIG['Bootstrap'] == ['auto']  # the input is not modified


def test_compatible_settings_are_kept_by_default():
    again = kubo_config.make_private(
        private(api='/unix/run/x', listen=['/ip4/10.0.0.1/tcp/4009']),
        None,
        None,
        None,
        {},
        '',
        None,
    )
    assert again['Addresses']['API'] == '/unix/run/x'
    assert again['Addresses']['Swarm'] == ['/ip4/10.0.0.1/tcp/4009']
    fresh = kubo_config.make_private(
        {
            **CONFIG,
            'Addresses': {
                'Swarm': [
                    '/ip4/0.0.0.0/udp/4001/quic-v1',
                    '/ip4/0.0.0.0/tcp/4001/ws',
                    '/ip4/0.0.0.0/tcp/4001',
                ]
            },
        },
        None,
        None,
        None,
        {},
        '',
        None,
    )
    assert fresh['Addresses']['API'] == kubo_config.API
    assert fresh['Addresses']['Swarm'] == [kubo_config.LISTEN]


def test_announced_addresses_follow_the_option():
    assert 'NoAnnounce' not in private()['Addresses']
    nothing = private(announce=[])['Addresses']
    assert nothing['Announce'] == [] and nothing['NoAnnounce']
    some = private(announce=['/dns/x/tcp/4001'])['Addresses']
    assert some['Announce'] == ['/dns/x/tcp/4001'] and not some['NoAnnounce']


def test_keys_are_fresh_and_of_the_form_that_kubo_reads():
    key = kubo_config.generate_swarm_key()
    assert key != kubo_config.generate_swarm_key()
    assert len(bytes.fromhex(key.splitlines()[2])) == 32
    assert len(kubo_config.generate_bearer_secret()) > 40


@pytest.mark.parametrize(
    'text',
    [
        '',
        'paris',
        '/ip4/1.2.3.4/tcp/4001',
        '/ip4/1.2.3.4/tcp/1/p2p/../x',
        '/p2p/x',
    ],
)
def test_malformed_peer_address_is_rejected(text):
    with pytest.raises(errors.ConfigurationInvalid, match='/p2p/'):
        kubo_config.parse_peer(text)
