# SPDX-License-Identifier: Apache-2.0
"""Only core sites administer the cluster and extend trust (P10)."""

import collections
import io
import json

import pytest

from glance_geo.cmd import confirmation
from glance_geo.cmd.ca import SiteInit
from glance_geo.cmd.keys import KeysRenew
from glance_geo.core import errors, overlay
from glance_geo.core.roles import Role
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc import messages
from tests.support.agents.membership import bootstrap, reachable, readmit
from tests.support.sites import commands

ROLES = {'paris': 'core', 'rennes': 'edge', 'nantes': 'edge'}
REFUSAL = 'at the edge site rennes'


@pytest.fixture
def cloud(make_cloud):
    return make_cloud(edge=['rennes', 'nantes'], zone='eu')


def test_p10_an_edge_site_refuses_to_administer(cloud):
    _, rennes, nantes = cloud
    before = rennes.status().vector
    for command in (
        'site retire nantes',
        'site admit lyon',
        'site set rennes --zone eu',
        'keys revoke nantes',
    ):
        error = rennes.attempt(*command.split()).messages
        assert REFUSAL in error and 'Use a core site: paris' in error
    with pytest.raises(errors.PeerRefused, match=REFUSAL):
        nantes.client(rennes).call(messages.LEAVE, messages.LeaveRequest({}))
    assert rennes.status().vector == before


def test_p10_only_core_sites_choose_zones(cloud):
    paris, _, nantes = cloud
    zones = nantes.status().member_zones
    assert zones == {'paris': 'eu', 'rennes': '', 'nantes': ''}
    paris.run('site', 'set', 'rennes', '--zone', 'us')
    paris.run('site', 'set', 'paris', '--zone', '')
    cloud.sync()
    for node in cloud:
        node.restart()
    cloud.sync()
    zones = nantes.status().member_zones
    assert zones == {'paris': '', 'rennes': 'us', 'nantes': ''}


def test_p10_an_edge_site_confers_no_trust_but_leads_to_the_core(cloud):
    paris, rennes, nantes = cloud
    rennes.restart(peers=f'{cloud.peers_option()},lyon@127.0.0.1:1')
    nantes.restart(peers=f'rennes@{rennes.address}')
    cloud.sleep(40)
    for node in (paris, nantes):
        assert node.status().trusted_sites.keys() == ROLES.keys()
    assert reachable(nantes) == {'paris', 'rennes'}


def test_p10_a_demoted_site_cannot_remain_a_core_site(make_cloud):
    cloud = make_cloud(edge=['nantes'], zone='eu')
    paris, rennes, nantes = cloud
    assert nantes.status().roles['rennes'] == 'core'
    # Rennes shows its new certificate, but it cannot publish its new role.
    rennes.tamper['/v1/records'] = lambda body: b''
    rennes.renew_keys(role=Role.EDGE)
    rennes.restart()
    paris.run('keys', 'revoke', 'rennes')
    cloud.sync(paris, nantes)
    status = nantes.status()
    assert (status.roles, status.zones['rennes']) == (ROLES, '')


def test_a_site_leaves_and_returns_through_a_core_site(cloud):
    paris, rennes, nantes = cloud
    assert 'last core site' in paris.attempt('site', 'leave').messages
    paris.tamper['/v1/leave'] = lambda body: b'\xc1'  # The response is lost.
    nantes.attempt('site', 'leave')
    assert paris.status().retired == ['nantes']
    cloud.sleep(15)
    # The request that the command repeats is still answered.
    assert nantes.run('site', 'leave')['retired_by'] == 'paris'
    readmit(cloud, nantes, paris)
    cloud.sync()
    assert REFUSAL in bootstrap(nantes, rennes).messages
    assert bootstrap(nantes, paris).status == 0
    assert not paris.status().retired and not paris.status().leaving


def test_the_ca_decides_the_default_role(tmp_path):
    authority = tmp_path / 'ca'
    ca.create_authority(authority)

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
