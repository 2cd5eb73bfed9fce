# SPDX-License-Identifier: Apache-2.0
"""Running agents discover each other through site records, without a change to
``peers`` or a restart.
"""

from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import Address
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import discovery, retirement, trust
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync.gossip import PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync
from tests.support import agents, forgery
from tests.support.agents import IMAGE, Site, data_of, on_response, read, wait
from tests.support.peers import peer_table, sync_context

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def make(tmp_path, authority):
    """Return a function that starts a site with the given ``peers``."""
    started = []

    def begin(name, *peers, finds=True):
        site = Site(name, tmp_path, authority)
        site.serve()
        site.connect(peers, finds)
        site.expire_trust_cache()
        started.append(site)
        site.run()
        return site

    yield begin
    for site in started:
        site.stop()


def knows(site, *names):
    return lambda: (
        {
            name
            for name, sync in site.agent.syncs.items()
            if sync.peer.reachable
        }
        == {*names}
    )


def vouch(member, *names):
    """Trust these sites, as if they were added to ``peers``."""
    member.agent.contacts.admission.named |= {*names}
    member.agent.contacts.publisher.peers = sorted(
        member.agent.contacts.admission.named - {member.name}
    )
    member.agent.contacts.publisher.announce()
    member.agent.sync_service.written()


def test_p3_a_site_trusted_by_one_member_is_discovered_by_all(make):
    paris = make('paris')
    rennes = make('rennes', paris)
    vouch(paris, 'rennes', 'lyon')
    wait(knows(paris, 'rennes'))
    lyon = make('lyon', paris)
    for site in (paris, rennes, lyon):
        wait(knows(site, *{'paris', 'rennes', 'lyon'} - {site.name}))
    assert rennes.agent.peers['lyon'].address == f'127.0.0.1:{lyon.port}'
    # A discovered site serves image data like any other.
    manifest = lyon.create(data_of(300_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data_of(300_000)


def test_p3_a_retired_site_is_dropped_and_one_that_moves_is_followed(make):
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    vouch(paris, 'rennes', 'lyon')
    wait(knows(rennes, 'paris', 'lyon'))
    before = rennes.agent.peers['lyon']
    lyon.serving.stop()
    lyon.serve()
    lyon.agent.contacts.publisher.announce()
    lyon.agent.sync_service.written()
    wait(
        lambda: (
            'lyon' in rennes.agent.peers
            and rennes.agent.peers['lyon'].address == f'127.0.0.1:{lyon.port}'
        )
    )
    wait(knows(rennes, 'paris', 'lyon'))
    # The old client raises the same error as for an unreachable site.
    with pytest.raises(errors.Unreachable, match='no longer a peer'):
        before.notify()
    retirement.retire(paris.records, 'lyon', 'paris', True)
    paris.agent.sync_service.written()
    wait(lambda: 'lyon' not in rennes.agent.peers)
    wait(lambda: 'lyon' not in paris.agent.peers)


def test_a_site_that_advertises_no_address_is_not_contacted(make):
    old = make('old', finds=False)
    vouch(old, 'paris')
    paris = make('paris', old)
    rennes = make('rennes', paris)
    vouch(paris, 'rennes', 'old')
    wait(lambda: rennes.records.get('site', 'old'))
    runs = rennes.agent.sync_service.discovery.task.status().runs
    wait(
        lambda: (
            rennes.agent.sync_service.discovery.task.status().runs > runs + 1
        )
    )
    assert (
        'address'
        not in resolved_values(rennes.records.get('site', 'old'))['site']
    )
    assert 'old' not in rennes.agent.peers
    assert rennes.agent.contacts.admission.is_trusted('old')
    assert not old.agent.peers


def test_a_peer_dropped_during_a_response_is_unreachable(make):
    paris = make('paris')
    peer = make('rennes').client('paris', paris.port)

    def check(response):
        """Simulate another thread closing the client inside ``ssl``."""
        socket = response.extensions['network_stream'].get_extra_info('socket')
        peer.close()
        socket._sslobj.getpeercert()

    on_response(peer, check)
    with pytest.raises(errors.Unreachable, match='no longer a peer'):
        peer.notify()


def test_p7_a_wrong_address_cannot_impersonate_a_site(make):
    """The record of one site has the address of another site."""
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    # Lyon's requests advertise the wrong port too, since they override its
    # record.
    lyon.port = paris.port
    lyon.agent.contacts.publisher.announce()
    vouch(paris, 'rennes', 'lyon')

    def is_refused():
        sync = rennes.agent.syncs.get('lyon')
        return sync and 'is site paris, not lyon' in (sync.peer.error or '')

    wait(is_refused)
    wait(lambda: rennes.agent.peer_table['lyon'].reachable is False)
    wait(knows(rennes, 'paris'))
    # The address in ``peers`` takes precedence.
    assert rennes.agent.peers['paris'].address == f'127.0.0.1:{paris.port}'


def test_p6_fake_sites_do_not_delay_replication(make):
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    fake_sites = [f'x{number}' for number in range(200)]
    for name in fake_sites:
        lyon.records.update(
            'site', name, lambda present: {'site': {'address': '127.0.0.1:1'}}
        )
    vouch(lyon, *fake_sites)
    vouch(paris, 'rennes', 'lyon')
    wait(lambda: 'lyon' in rennes.agent.peers)
    untried = sum(
        sync.peer.reachable is None for sync in rennes.agent.syncs.values()
    )
    assert untried <= discovery._UNTRIED
    manifest = paris.create(data_of(300_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data_of(300_000)


def test_p3_discovery_continues_beyond_the_untried_limit(
    monkeypatch, threaded_runtime
):
    """The sites respond, and most of them are not gossip peers."""

    def answers(sync):
        sync.peer.reachable = True
        return True

    monkeypatch.setattr(PeerSync, 'attempt', answers)
    records = RecordStore(MemoryBackend(), 'paris')
    others = [f'x{number}' for number in range(4 * discovery._UNTRIED)]
    for name in others:
        records.merge(
            RecordStore(MemoryBackend(), name).create(
                'site', name, lambda _: {'site': {'address': '10.0.0.1:1'}}
            )
        )
    peers = peer_table('paris', records)
    syncs = PeerSyncs(sync_context(threaded_runtime, records, peers))
    site_discovery = discovery.Discovery(
        threaded_runtime,
        trust.Admission(SystemClock(), records, 'paris', others),
        peers,
        lambda site, address: mock.Mock(
            site=site, host='10.0.0.1', rtt=None, vector=None
        ),
        10.0,
    )
    syncs.start()
    wait(site_discovery.run_once)
    assert peers.keys() == {*others}
    wait(lambda: syncs.keys() == {*others})
    syncs.stop()


def test_p6_the_number_of_discovered_sites_is_limited():
    trusted = {f'x{number}': 'here' for number in range(5000)}
    addresses = dict.fromkeys(trusted, Address('a', 1))
    selected = discovery.select_peers(
        trusted, addresses, discovery.MAX_DISCOVERED_SITES
    )
    assert len(selected) == discovery.MAX_DISCOVERED_SITES


@pytest.mark.parametrize(
    'text',
    ['', 'x', ':1', 'x:0', 'x:65536', 'x:1/a', 'a@b:1', 'x y:1', 'x:1\n', 7],
)
def test_p7_an_invalid_address_is_ignored(text, make):
    paris = make('paris')
    paris.reconfigure(address=lambda: text)
    with forgery.without_validation():
        paris.agent.contacts.publisher.announce()
    assert trust.address_of(paris.records.get('site', 'paris')) is None
