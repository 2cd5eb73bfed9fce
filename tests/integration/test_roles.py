# SPDX-License-Identifier: Apache-2.0
"""Only core sites administer the cluster and extend trust (P10)."""

import collections
import io
import json

import pytest

from glance_geo.cmd import confirmation
from glance_geo.cmd.ca import SiteInit
from glance_geo.cmd.keys import KeysRenew
from glance_geo.core import decisions, errors, overlay
from glance_geo.core.roles import Role
from glance_geo.operations import certificates, join
from glance_geo.operations import sites as operations
from glance_geo.replication.cluster import membership, trust
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.local_messages import InviteRequest
from glance_geo.replication.sync.pull import Paging, pull
from tests.support import agents, commands
from tests.support.manual_sync import client, sync, sync_sites

authority = agents.authority  # a fixture
ROLES = {'paris': Role.CORE, 'rennes': Role.EDGE, 'nantes': Role.EDGE}
REFUSAL = 'at the edge site rennes.*Use a core site: paris'


@pytest.fixture
def sites(tmp_path, authority):
    cloud = {
        name: agents.Site(name, tmp_path, authority, role=role, zone='eu')
        for name, role in ROLES.items()
    }
    for site in cloud.values():
        site.serve()
    for site in cloud.values():
        site.connect([peer for peer in cloud.values() if peer is not site])
        site.agent.contacts.publisher.announce()
    sync_sites(cloud)
    yield cloud
    for site in cloud.values():
        site.stop()


def test_p10_an_edge_site_refuses_to_administer(sites, authority):
    records = sites['rennes'].records
    before = records.replication.vector()
    for attempt in (
        lambda: operations.retire(records, 'nantes', 'rennes', None),
        lambda: operations.admit(records, 'lyon', 'rennes', is_new=True),
        lambda: operations.set_zone(records, 'rennes', 'eu'),
        lambda: certificates.revoke(
            records, sites['nantes'].credentials.certificate
        ),
        lambda: join.invite(
            None, records, 'rennes', authority, 'lyon', ['::1'], 1, 1
        ),
        lambda: client(sites, 'nantes', 'rennes').call(
            messages.LEAVE, messages.LeaveRequest({})
        ),
    ):
        with pytest.raises(errors.PeerRefused, match=REFUSAL):
            attempt()
    assert records.replication.vector() == before


def test_p10_only_core_sites_choose_zones(sites):
    def zones():
        sync_sites(sites)
        return decisions.member_zones(sites['nantes'].records.list('site'))

    paris = sites['paris']
    assert zones() == {'paris': 'eu', 'rennes': '', 'nantes': ''}
    operations.set_zone(paris.records, 'rennes', 'us')
    operations.set_zone(paris.records, 'paris', '')
    assert zones() == {'paris': '', 'rennes': 'us', 'nantes': ''}
    for site in sites.values():
        before = site.records.replication.vector()
        site.agent.contacts.publisher.announce()
        assert site.records.replication.vector() == before


def test_an_invited_site_gets_its_zone(sites):
    paris = sites['paris']
    token = paris.credentials.certificate._replace(site='lyon')
    invitations = paris.agent.sync_service.invitations
    invitations.offer(
        InviteRequest('lyon', token.issued, token.expires_at, b'', 'us')
    )
    invitations.take(token)
    assert decisions.zone_of(paris.records.get('site', 'lyon')) == 'us'


def test_p10_the_list_of_an_edge_site_confers_no_trust(sites):
    sites['rennes'].records.update(
        'site', 'rennes', lambda present: {'site': {'peers': ['lyon']}}
    )
    sync_sites(sites)
    for site in sites.values():
        assert site.agent.contacts.admission.refresh().keys() == ROLES.keys()


def test_an_edge_site_finds_the_cluster_through_an_edge_site(sites, runtime):
    admission = trust.Admission(
        runtime.clock, sites['nantes'].records, 'nantes', ['rennes']
    )
    assert admission.is_trusted('paris')


def test_p10_a_demoted_site_cannot_remain_a_core_site(sites, authority):
    paris, rennes = sites['paris'], sites['rennes']

    def change_role(role):
        ca.create_node(
            authority,
            rennes.keys,
            'rennes',
            'rennes',
            ['127.0.0.1'],
            True,
            role=role,
        )
        return ca.read_issued(rennes.keys / 'site.crt').certificate

    change_role(Role.CORE)
    rennes.agent.contacts.publisher.announce()
    sync_sites(sites)
    assert paris.agent.status().roles['rennes'] == 'core'
    certificates.revoke(paris.records, change_role(Role.EDGE))
    sync(sites, 'nantes', 'paris')
    status = sites['nantes'].agent.status()
    assert (status.roles, status.zones['rennes']) == (ROLES, '')


def test_leaving_succeeds_if_the_response_was_lost(sites):
    nantes = sites['nantes']
    request = messages.LeaveRequest(nantes.records.replication.vector())
    client(sites, 'nantes', 'paris').call(messages.LEAVE, request)
    with pytest.raises(errors.SiteRetired):
        nantes.agent.syncs['paris'].run_once()
    assert not nantes.agent.peer_table['paris'].reachable
    assert nantes.agent.storage.drain.leave() == 'paris'


def test_a_site_leaves_and_returns_through_a_core_site(sites):
    paris, nantes = sites['paris'], sites['nantes']
    with pytest.raises(errors.PeerRefused, match='last core site'):
        operations.check_can_leave(paris.records)
    with pytest.raises(errors.PeerRefused, match='no core site accepted'):
        paris.agent.storage.drain.leave()
    for peer in nantes.agent.peer_table.values():
        peer.record_success()
    assert nantes.agent.storage.drain.leave() == 'paris'
    operations.admit(paris.records, 'nantes', 'paris')
    sync(sites, 'rennes', 'paris')
    nantes.renew_keys()
    nantes.connect([paris, sites['rennes']])
    with pytest.raises(errors.PeerRefused, match=REFUSAL):
        list(
            Paging(client(sites, 'nantes', 'rennes'), {}, framing.FETCH).page()
        )
    pull(nantes.records, client(sites, 'nantes', 'paris'), bootstrap=True)
    assert not membership.retired(nantes.records.get('site', 'nantes'))


def test_the_ca_decides_the_default_role(tmp_path, authority):
    def run(kind, directory, *arguments, ca_dir=authority):
        paths = f'--ca-dir={ca_dir}', f'--dir={tmp_path / directory}'
        return json.loads(commands.run(kind, *arguments, *paths, '-fjson')[1])

    def init(site, **options):
        arguments = site, '--address=::1', '--overwrite', '--yes'
        return run(SiteInit, site, *arguments, **options)['role']

    assert [init(site) for site in 'abab'] == ['core', 'edge'] * 2
    run(KeysRenew, 'new', 'b', '--role=core')
    assert init('b') == 'core'
    ca.create_authority(tmp_path / 'forged')
    assert init('c', ca_dir=tmp_path / 'forged') == 'core'
    (row,) = run(KeysRenew, 'new', f'--certificate={tmp_path}/c/site.crt')
    assert row['role'] == 'edge'


def test_all_sites_take_turns_at_a_core_site():
    names = {f's{number}' for number in range(100)}
    turns = [
        (site, draw)
        for site in names - {'s0'}
        for draw in range(25)
        if overlay.core_peer(site, names - {site}, ['s0'], draw) == 's0'
    ]
    assert {site for site, _ in turns} == names - {'s0'}
    assert max(collections.Counter(draw for _, draw in turns).values()) == 4


@pytest.mark.parametrize(
    'line',
    [
        'site_retire a',
        'site_leave',
        'site_resume',
        'site_set a --zone b',
        'site_bootstrap --from a',
        'site_init a --ca-dir b --address c --overwrite',
        'keys_revoke a',
        'keys_rotate --remove a',
        'ca_finish --ca-dir a',
        'node_remove a',
        'quarantine_discard a',
    ],
)
def test_destructive_commands_ask_on_a_terminal(line, monkeypatch):
    name, *arguments = line.split()
    kind = commands.COMMANDS[name].load()
    calls = []

    def take_action(self, parsed_args):
        calls.append(parsed_args)
        return ('Done',), (True,)

    terminal = io.StringIO('n\ny\n')
    terminal.isatty = lambda: True
    monkeypatch.setattr(confirmation.sys, 'stdin', terminal)
    monkeypatch.setattr(kind, 'take_action', take_action)
    with pytest.raises(errors.ConfigurationInvalid, match='did not confirm'):
        commands.run(kind, *arguments, '-fjson')
    commands.run(kind, *arguments, '-fjson')
    commands.run(kind, *arguments, '-fjson', '--yes')
    assert len(calls) == 2
