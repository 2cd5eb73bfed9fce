# SPDX-License-Identifier: Apache-2.0
"""Sites that find each other by their records, with agents that run: nobody
edits ``peers``, nobody restarts."""

from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import Address
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import admission, discovery, retirement
from glance_geo.replication.sync.gossip import Intervals, PeerSyncs
from glance_geo.replication.sync.peer_sync import PeerSync
from tests.support import agents, forgery
from tests.support.agents import IMAGE, Site, data_of, read, wait

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


@pytest.fixture
def make(tmp_path, authority):
    """Return a function that makes a site that runs, with its ``peers``."""
    made = []

    def begin(name, *peers, finds=True):
        site = Site(name, tmp_path, authority)
        site.serve()
        site.connect(peers, finds)
        site.agent.contacts.admission._clock = lambda: float(
            'inf'
        )  # looks each time
        made.append(site)
        site.run()
        return site

    yield begin
    for site in made:
        site.stop()


def knows(site, *names):
    return lambda: (
        {name for name, sync in site.agent.syncs.items() if sync.reachable}
        == {*names}
    )


def lets_in(member, *names):
    """As if a site had these in its ``peers`` too."""
    member.agent.contacts.admission.named |= {*names}
    member.agent.contacts.publisher.peers = sorted(
        member.agent.contacts.admission.named - {member.name}
    )
    member.agent.contacts.publisher.announce()
    member.agent.sync_service.written()


def test_p3_a_site_that_one_names_is_found_by_all_without_a_restart(make):
    paris = make('paris')
    rennes = make('rennes', paris)
    lets_in(paris, 'rennes', 'lyon')
    wait(knows(paris, 'rennes'))
    lyon = make('lyon', paris)
    for site in (paris, rennes, lyon):
        wait(knows(site, *{'paris', 'rennes', 'lyon'} - {site.name}))
    assert rennes.agent.syncs['lyon'].peer.address == f'127.0.0.1:{lyon.port}'
    # It is a site as the others: bits go there and come from there.
    manifest = lyon.create(data_of(300_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data_of(300_000)


def test_p3_a_retired_site_is_dropped_and_one_that_moves_is_followed(make):
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    lets_in(paris, 'rennes', 'lyon')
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
    # Whoever still has the old client is told, as of any other that is away.
    with pytest.raises(errors.Unreachable, match='no longer a peer'):
        before.notify()
    retirement.retire(paris.records, 'lyon', 'paris', True)
    paris.agent.sync_service.written()
    wait(lambda: 'lyon' not in rennes.agent.peers)
    wait(lambda: 'lyon' not in paris.agent.peers)


def test_a_site_that_advertises_no_address_is_not_contacted(make):
    old = make('old', finds=False)
    lets_in(old, 'paris')
    paris = make('paris', old)
    rennes = make('rennes', paris)
    lets_in(paris, 'rennes', 'old')
    wait(lambda: rennes.records.get('site', 'old'))
    looks = rennes.agent.sync_service.discovery.worker.status()['runs']
    wait(
        lambda: (
            rennes.agent.sync_service.discovery.worker.status()['runs']
            > looks + 1
        )
    )
    assert (
        'address'
        not in resolved_values(rennes.records.get('site', 'old'))['site']
    )
    assert 'old' not in rennes.agent.peers
    assert rennes.agent.contacts.admission.is_trusted('old')
    assert not old.agent.peers


def test_a_peer_that_is_dropped_while_it_answers_is_out_of_reach(make):
    paris = make('paris')
    peer = make('rennes').client('paris', paris.port)

    def check(answer):
        """As when another thread comes between the lines of ``ssl``."""
        socket = answer.extensions['network_stream'].get_extra_info('socket')
        peer.close()
        socket._sslobj.getpeercert()

    peer._check = check
    with pytest.raises(errors.Unreachable, match='no longer a peer'):
        peer.notify()


def test_p7_a_wrong_address_reaches_nobody_in_the_name_of_a_site(make):
    """Where the record of a site says that it is where another one is."""
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    # It says so when it calls, too: that would count for more than its record.
    lyon.port = paris.port
    lyon.agent.contacts.publisher.announce()
    lets_in(paris, 'rennes', 'lyon')

    def is_refused():
        sync = rennes.agent.syncs.get('lyon')
        return sync and 'is site paris, not lyon' in (sync.error or '')

    wait(is_refused)
    wait(lambda: rennes.agent.syncs['lyon'].reachable is False)
    wait(knows(rennes, 'paris'))
    # What ``peers`` says wins: paris itself is asked where that has it.
    assert rennes.agent.peers['paris'].address == f'127.0.0.1:{paris.port}'


def test_p6_sites_that_a_member_makes_up_hold_nothing_up(make):
    paris = make('paris')
    rennes, lyon = make('rennes', paris), make('lyon', paris)
    made_up = [f'x{number}' for number in range(200)]
    for name in made_up:
        lyon.records.update(
            'site', name, lambda present: {'site': {'address': '127.0.0.1:1'}}
        )
    lets_in(lyon, *made_up)
    lets_in(paris, 'rennes', 'lyon')
    wait(lambda: 'lyon' in rennes.agent.peers)
    untried = sum(
        sync.reachable is None for sync in rennes.agent.syncs.values()
    )
    assert untried <= discovery._UNTRIED
    manifest = paris.create(data_of(300_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data_of(300_000)


def test_p3_a_site_finds_more_others_than_it_tries_at_a_time(monkeypatch):
    """Also if they answer, and most are none with which it exchanges."""

    def answers(sync):
        sync.reachable = True
        return True

    monkeypatch.setattr(PeerSync, 'attempt', answers)
    log = RecordStore(MemoryBackend(), 'paris')
    others = [f'x{number}' for number in range(4 * discovery._UNTRIED)]
    for name in others:
        log.merge(
            RecordStore(MemoryBackend(), name).create(
                'site', name, lambda _: {'site': {'address': '10.0.0.1:1'}}
            )
        )
    syncs = PeerSyncs('paris', log, [], Intervals(), bool, bool)
    found = discovery.Discovery(
        'paris',
        admission.Admission(log, 'paris', others),
        syncs,
        lambda site, address: mock.Mock(
            site=site, host='10.0.0.1', rtt=None, vector=None
        ),
        10.0,
    )
    syncs.start()
    wait(found.run_once)
    assert syncs.keys() == {*others}
    syncs.stop()


def test_p6_who_makes_up_sites_displaces_its_own_only():
    let_in = {
        'here': 'here',
        'evil': 'here',
        'good': 'here',
        **{f'x{number}': 'evil' for number in range(5000)},
        **{f'y{number}': 'good' for number in range(100)},
    }
    addresses = dict.fromkeys(let_in, Address('a', 1))
    found = discovery.select_peers(
        let_in, addresses, discovery.MAX_DISCOVERED_SITES
    )
    assert len(found) == discovery.MAX_DISCOVERED_SITES
    assert {'evil', 'good', *(f'y{n}' for n in range(100))} <= found.keys()


@pytest.mark.parametrize(
    'text',
    ['', 'x', ':1', 'x:0', 'x:65536', 'x:1/a', 'a@b:1', 'x y:1', 'x:1\n', 7],
)
def test_p7_what_is_no_address_is_none(text, make):
    paris = make('paris')
    paris.agent.contacts.publisher._address = lambda: text
    with forgery.without_validation():
        paris.agent.contacts.publisher.announce()
    assert admission.address_of(paris.records.get('site', 'paris')) is None
