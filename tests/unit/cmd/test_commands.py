# SPDX-License-Identifier: Apache-2.0
"""Output of ``glance-geo`` for people, scripts and monitoring systems."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.cmd import cells, check, output, sites
from glance_geo.core import errors, health
from glance_geo.core.health import Level
from glance_geo.core.status import AgentStatus, from_document
from tests.support.sites.commands import COMMANDS, run


class Shown(output.ShowOne):
    """An example."""

    def take_action(self, parsed_args):
        return ('vector', 'peers', 'none'), (
            {'paris.1': 2},
            [{'site': 'rennes', 'error': 'x ' * 200}],
            None,
        )


@pytest.mark.parametrize('name', sorted(COMMANDS))
def test_every_command_has_machine_readable_output(name):
    kind = COMMANDS[name].load()
    assert issubclass(kind, (output.Lister, output.ShowOne)), kind


def test_table_fits_and_contains_no_python_syntax():
    _, text = run(Shown)
    assert max(map(len, text.splitlines())) <= 100
    assert not set("{}[]'") & set(text)
    _, text = run(Shown, '-f', 'json')
    assert json.loads(text)['peers'][0]['site'] == 'rennes'


_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
)


@given(_VALUES.filter(lambda value: isinstance(value, list | dict)))
def test_any_nested_value_is_printable(value):
    cell = cells.Cell(value)
    assert cell.human_readable().replace('\n', '').isprintable()
    assert cell.machine_readable() == value


def peer(site, **changes):
    return {
        'site': site,
        'reachable': True,
        'retired': False,
        'rtt_ms': None,
        'estimated_rtt_ms': None,
        'bytes_per_s': None,
        'last_sync_seconds_ago': 1.0,
        'certificate_days_left': 700,
        **changes,
    }


def status(**changes):
    return {
        'site': 'paris',
        'sites': ['paris'],
        'stale_reason': None,
        'retired': [],
        'unreadable': {},
        'quarantined': [],
        'not_freed': {},
        'ipfs': {},
        'location_keys': {'error': None},
        'certificate': {'days_left': 700},
        'peers': [peer('rennes'), peer('nantes')],
        'store': {'error': None, 'damaged': {}},
        **changes,
    }


@pytest.mark.parametrize(
    'changes, level, expected_text',
    [
        ({}, Level.OK, 'site paris, 2 peers reachable'),
        ({'peers': []}, Level.OK, '0 peers'),
        ({'stale_reason': 'older metadata'}, Level.CRITICAL, 'older metadata'),
        ({'retired': ['paris']}, Level.CRITICAL, 'retired'),
        (
            {
                'retired': ['rennes'],
                'peers': [peer('rennes', reachable=False, retired=True)],
            },
            Level.OK,
            '0 peers',
        ),
        ({'unreadable': {'image/a': 'x'}}, Level.CRITICAL, 'quarantine list'),
        ({'quarantined': [{}]}, Level.WARNING, 'quarantine list'),
        ({'transfers': {'paused': [{}]}}, Level.WARNING, 'transfer list'),
        (
            {'peers': [peer('rennes', reachable=False), peer('nantes')]},
            Level.WARNING,
            'site rennes is unreachable',
        ),
        (
            {
                'peers': [
                    peer('rennes', reachable=False),
                    peer('nantes', reachable=False),
                ]
            },
            Level.CRITICAL,
            'site nantes is unreachable',
        ),
        (
            {'nodes': {'paris/b': {'state': 'down', 'address': None}}},
            Level.WARNING,
            'node paris/b is down',
        ),
        (
            {'peers': [peer('rennes', reachable=None)]},
            Level.WARNING,
            'sites not contacted yet: rennes',
        ),
        (
            {'store': {'error': 'no index', 'damaged': {}}},
            Level.CRITICAL,
            'no index',
        ),
        (
            {'store': {'error': None, 'damaged': {'a': 'x'}}},
            Level.CRITICAL,
            'store check',
        ),
        (
            {'ipfs': {'nodes': {'swarm': {'reachable': False}}}},
            Level.CRITICAL,
            'IPFS node swarm',
        ),
        ({'not_freed': {'a': 'x'}}, Level.WARNING, 'could not be removed'),
        ({'location_keys': {'error': 'no text'}}, Level.WARNING, 'no text'),
        (
            {'pulls': {'does not fit': 2, 'failed': 1}},
            Level.WARNING,
            '2 images that are required at this site do not fit',
        ),
        ({'pulls_failing': 1}, Level.WARNING, 'cannot be downloaded'),
        (
            {'prefetches_late': 2},
            Level.WARNING,
            '2 images will miss their prefetch deadline',
        ),
        (
            {'metadata_free_bytes': 5 << 20},
            Level.CRITICAL,
            'only 5.0 MiB of free space',
        ),
        ({'certificate': None}, Level.OK, '2 peers'),
        (
            {'certificate': {'days_left': 30}},
            Level.WARNING,
            'certificate of site paris expires in 30 days',
        ),
        (
            {'certificate': {'days_left': -1}},
            Level.CRITICAL,
            'certificate of site paris has expired '
            '(run "glance-geo keys renew paris")',
        ),
        (
            {'peers': [peer('rennes', certificate_days_left=29)]},
            Level.WARNING,
            'certificate of site rennes expires in 29 days',
        ),
        (
            {'peers': [peer('rennes', clock_ahead_seconds=-31_536_000)]},
            Level.WARNING,
            'the clock of site rennes is 31536000 s behind',
        ),
        (
            {'peers': [peer('rennes', clock_ahead_seconds=2)]},
            Level.OK,
            '1 peers',
        ),
        (
            {'peers': [peer('rennes', certificate_days_left=-1)]},
            Level.CRITICAL,
            'keys renew rennes',
        ),
    ],
)
def test_check_reports_problems_with_their_severity(
    changes, level, expected_text
):
    actual_level, text = health.summary(
        from_document(status(**changes), AgentStatus)
    )
    assert (actual_level, expected_text in text) == (level, True), text
    assert '\n' not in text


@pytest.fixture
def agent(monkeypatch):
    response = {}

    class Agent:
        def call(self, path, body):
            if not response:
                raise errors.Unreachable('glance-geo-agent does not answer')
            return response['probes'] if path == '/reach' else response

    monkeypatch.setattr(check.local, 'local_agent', lambda conf: Agent())
    monkeypatch.setattr(check.references, 'unmatched', lambda *_: ())
    return response


def test_check_exit_code_follows_monitoring_conventions(agent):
    assert run(check.Check) == (
        2,
        'CRITICAL: glance-geo-agent does not answer\n',
    )
    agent.update(status())
    code, text = run(check.Check)
    assert (
        code == 0
        and text.startswith('OK: site paris')
        and (text.count('\n') == 1)
    )
    agent['quarantined'] = [{}]
    code, text = run(check.Check, '-f', 'json')
    assert code == 1 and json.loads(text)['level'] == 'WARNING'


def test_site_list_shows_state_and_vouching_site(agent, monkeypatch):
    agent.update(
        status(
            sites=['lille', 'lyon', 'metz', 'nantes', 'paris', 'rennes'],
            trusted_sites={'nantes': 'rennes'},
            retired=['lyon'],
            leaving=[],
            releases={'rennes': '1.2'},
            peers=[
                peer('rennes', rtt_ms=1.5, estimated_rtt_ms=2.5, error=None),
                peer('metz', estimated_rtt_ms=12.5, error='timed out'),
            ],
            # The results of the agent's on-demand probes.
            probes={
                'rennes': {'state': 'alive', 'reached_by': None},
                'metz': {'state': 'suspect', 'reached_by': 'rennes'},
            },
        )
    )
    _, text = run(sites.SiteList, '-f', 'json')
    rows = json.loads(text)
    assert {
        row['site']: (row['state'], row['certificate_days_left'])
        for row in rows
    } == {
        'lille': ('not trusted', None),
        'lyon': ('retired', None),
        'nantes': ('trusted by rennes', None),
        'paris': ('this site', 700),
        'rennes': ('alive', 700),
        'metz': ('suspect', 700),
    }
    assert rows[2]['error'] == 'timed out; reachable from site rennes'
    assert rows[5]['release'] == '1.2'
    assert [row['rtt_ms'] for row in rows[-4:]] == [None, None, None, 1.5]
    assert rows[2]['estimated_rtt_ms'] == 12.5
    _, text = run(sites.SiteList)
    assert '~12.5' in text and ' 1.5 ' in text and '2.5 ' in text
    assert 'Estimated' not in text
