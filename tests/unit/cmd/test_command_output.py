# SPDX-License-Identifier: Apache-2.0
"""The tables, the status summary and the help of ``glance-geo``."""

import io
import json
import re
import time

import pytest

from glance_geo.cmd import agent_status, cells, main, output, overview
from glance_geo.cmd.output import Column
from glance_geo.core import units
from glance_geo.core.status import AgentStatus, from_document, to_document
from tests.support.sites.commands import COMMANDS, App, run

SCREEN_LINES = 24
SCREEN_COLUMNS = 80


class Sizes(output.Lister):
    """List sizes."""

    empty_message = 'No sizes found.'
    rows = (('large', 25_165_824, 'x'), ('none', None, ''), ('small', 900, ''))

    def take_action(self, parsed_args):
        return (
            'Name',
            Column('Stored', 'stored_bytes', cells.size),
            Column('Note', 'note', is_detail=True),
        ), self.rows


class NoSizes(Sizes):
    """List nothing."""

    rows = ()


def table_rows(text):
    return [
        [cell.strip() for cell in line.split('|')[1:-1]]
        for line in text.splitlines()
        if line.startswith('|')
    ]


# -- tables ------------------------------------------------------------------
@pytest.mark.parametrize(
    'value, formatter, text',
    [
        (25_165_824, cells.size, '24 MiB'),
        (1536, cells.size, '1.5 KiB'),
        (0, cells.size, '0 bytes'),
        (2_621_440.0, cells.rate, '2.5 MiB/s'),
        (150, cells.age, '2 min ago'),
        (100.0, cells.percent, '100%'),
        (None, cells.size, '-'),
        ('', cells.text, '-'),
        ([], cells.text, '-'),
        (0, cells.text, '0'),
        (False, cells.text, 'no'),
        ({'a': None, 'b': [1, 2]}, cells.text, 'a: -\nb: 1, 2'),
    ],
)
def test_a_cell_has_a_formatted_and_a_raw_value(value, formatter, text):
    cell = cells.Cell(value, formatter)
    assert (cell.human_readable(), cell.machine_readable()) == (text, value)


@pytest.mark.parametrize(
    'offset, text', [(-130, '2 min ago'), (3 * 3600 + 600, 'in 3 h')]
)
def test_a_time_is_shown_relative_to_now(offset, text):
    timestamp = units.moment(int(time.time() + offset) * 1_000_000)
    assert cells.relative_time(timestamp) == text


def test_a_table_is_formatted_and_json_is_raw():
    assert table_rows(run(Sizes)[1]) == [
        ['Name', 'Stored'],
        ['large', '24 MiB'],
        ['none', '-'],
        ['small', '900 bytes'],
    ]
    assert json.loads(run(Sizes, '-f', 'json')[1])[:2] == [
        {'name': 'large', 'stored_bytes': 25_165_824, 'note': 'x'},
        {'name': 'none', 'stored_bytes': None, 'note': ''},
    ]


@pytest.mark.parametrize('name', ['Stored', 'stored_bytes'])
def test_a_heading_or_a_key_selects_and_sorts_by_raw_value(name):
    options = ('-c', name, '--sort-column', name)
    assert table_rows(run(Sizes, *options)[1]) == [
        ['Stored'],
        ['900 bytes'],
        ['24 MiB'],
        ['-'],
    ]
    _, text = run(Sizes, *options, '-f', 'value')
    assert text.split()[:2] == ['900', '25165824']


def test_a_table_shows_a_detail_column_on_request():
    assert table_rows(run(Sizes, '-c', 'note')[1])[:2] == [['Note'], ['x']]


def test_an_empty_list_is_announced_only_in_a_table():
    assert run(NoSizes) == (0, 'No sizes found.\n')
    assert json.loads(run(NoSizes, '-f', 'json')[1]) == []
    assert run(NoSizes, '-f', 'value') == (0, '')


# -- status ------------------------------------------------------------------
def make_peer(site, reachable=True):
    return {
        'site': site,
        'state': 'alive' if reachable else 'down',
        'reachable': reachable,
        'retired': False,
        'error': None if reachable else 'timed out',
        'rtt_ms': 6.5 if reachable else None,
        'last_sync_seconds_ago': 150.0 if reachable else None,
        'certificate_days_left': 700,
    }


@pytest.fixture
def status(monkeypatch):
    """The status of a healthy agent, which a test may change."""
    response = {
        'site': 'paris',
        'node': 'paris/a',
        'release': '1.0.0',
        'uptime_seconds': 26,
        'sites': ['nantes', 'paris', 'rennes'],
        'stale_reason': None,
        'retired': [],
        'conflicts': 0,
        'unreadable': {},
        'quarantined': [],
        'not_freed': {},
        'ipfs': {},
        'location_keys': {'error': None},
        'certificate': {'days_left': 700},
        'peers': [make_peer('rennes'), make_peer('nantes')],
        'store': {'used_bytes': 25_165_824, 'error': None, 'damaged': {}},
    }

    class Agent:
        def call(self, path, request):
            return response

    monkeypatch.setattr(agent_status.local, 'local_agent', lambda _: Agent())
    monkeypatch.setattr(agent_status.references, 'unmatched', lambda *_: ())
    return response


def summarize():
    """Return the lines of the summary, which must fit on one screen."""
    lines = run(agent_status.Status)[1].splitlines()
    assert len(lines) < SCREEN_LINES
    assert max(map(len, lines)) <= SCREEN_COLUMNS
    assert 'None' not in ''.join(lines)
    return lines


def test_the_status_leads_with_health(status):
    lines = summarize()
    assert lines[0] == 'Health: OK'
    assert 'Chunk store  24 MiB used' in lines
    assert 'rennes  alive  6.5 ms  2 min ago' in lines


def test_the_status_lists_the_worst_problem_first(status):
    status['peers'][0] = make_peer('rennes', reachable=False)
    status['store']['error'] = 'no index\x1b[2J'
    lines = summarize()
    assert lines[0] == 'Health: CRITICAL (2 problems)'
    assert lines[1].startswith('  CRITICAL: ') and 'no index?[2J' in lines[1]
    assert any(re.match('  WARNING: .*rennes', line) for line in lines)


def test_the_status_includes_the_warnings_of_check(status, monkeypatch):
    monkeypatch.setattr(
        agent_status.references, 'unmatched', lambda *_: ['unknown site x']
    )
    assert summarize()[:2] == [
        'Health: WARNING (1 problem)',
        '  WARNING: unknown site x',
    ]


@pytest.mark.parametrize('down', [0, 1, 40])
@pytest.mark.parametrize('alive', [0, 2, 11, 12, 13, 500])
def test_the_status_fits_on_one_screen_for_any_cloud(status, alive, down):
    status['peers'] = [
        *(make_peer(f'site-a{n}') for n in range(alive)),
        *(make_peer(f'site-z{n}', reachable=False) for n in range(down)),
    ]
    lines = summarize()
    listed = [line for line in lines if line.startswith('site-')]
    omitted = re.search(r'(\d+) more: run "glance-geo site list', str(lines))
    assert len(listed) + int(omitted[1] if omitted else 0) == alive + down
    assert not down or listed[0].startswith('site-z')


def test_the_long_status_names_what_the_summary_counts(status):
    status['peers'][0] = make_peer('rennes', reachable=False)
    status['unreadable'] = {'replica-report/a.paris': 'bad checksum\x1b[2J'}
    status['workers'] = [{'name': 'gc', 'error': 'disk full'}, {'name': 'ok'}]
    sections = run(agent_status.Status, '--long')[1].split('\n\n')
    assert sections[3:6] == [
        'Failing tasks\n  gc: disk full',
        'Peer errors\n  rennes: timed out',
        'Unreadable records\n  replica-report/a.paris: bad checksum?[2J',
    ]


def test_json_keeps_the_complete_status(status):
    _, text = run(agent_status.Status, '-f', 'json')
    fields = json.loads(text)
    assert fields.keys() >= status.keys()
    assert (
        fields.items()
        >= to_document(from_document(status, AgentStatus)).items()
    )
    assert fields['store'].items() >= status['store'].items()


# -- help and usage errors ---------------------------------------------------
def run_program(monkeypatch, *argv):
    """Return the exit status, standard output and standard error."""
    stdout, stderr = io.StringIO(), io.StringIO()
    monkeypatch.setattr('sys.stdout', stdout)
    monkeypatch.setattr('sys.stderr', stderr)
    monkeypatch.setattr(main.GlanceGeo, 'configure_logging', lambda app: None)
    try:
        exit_code = main.GlanceGeo().run(list(argv))
    except SystemExit as error:
        exit_code = error.code or 0
    return exit_code, stdout.getvalue(), stderr.getvalue()


def test_every_command_belongs_to_one_topic():
    grouped = [name for names in overview.TOPICS.values() for name in names]
    assert sorted(name.replace(' ', '_') for name in grouped) == sorted(
        COMMANDS
    )


def test_the_help_lists_at_most_65_commands(monkeypatch):
    _, text, _ = run_program(monkeypatch, '--help')
    listed = {*re.findall(r'(?m)^  ([a-z][a-z -]*?)  ', text)}
    assert len(listed) == len(COMMANDS) <= 65


@pytest.mark.parametrize('argument', ['--help', 'help'])
def test_the_help_begins_with_ten_everyday_commands(monkeypatch, argument):
    exit_code, text, _ = run_program(monkeypatch, argument)
    sections = [part.splitlines() for part in text.split('\n\n')]
    heading, *commands = sections[2]
    assert (exit_code, heading) == (0, 'Everyday commands:')
    assert len(commands) == 10 and commands[0].startswith('  status ')
    assert max(map(len, text.splitlines())) <= SCREEN_COLUMNS
    for option in main.GlanceGeo().parser._option_string_actions:
        assert re.search(f' {option}[ ,]', text)


def test_the_help_of_a_first_word_lists_its_commands(monkeypatch):
    _, text, _ = run_program(monkeypatch, 'trash', '--help')
    assert re.findall(r'(?m)^  (trash \w+)  +\w', text) == [
        'trash list',
        'trash purge',
        'trash restore',
    ]


@pytest.mark.parametrize('name', sorted(COMMANDS))
def test_a_command_has_a_summary_a_description_and_argument_help(name):
    command_class = COMMANDS[name].load()
    assert re.match(r'[A-Z][^\n]+\.\n\n +\w', command_class.__doc__)
    parser = command_class(App(), None).get_parser(name)
    assert all(action.help for action in parser._actions)
    assert 'formatter' not in parser.format_help()
    for option in parser._option_string_actions:
        assert option in parser.format_help() + overview.OUTPUT_OPTIONS


@pytest.mark.parametrize(
    'argv, fragment',
    [
        (('image', 'show'), 'required: IMAGE'),
        (('site', 'banish'), 'site retire'),
        (('statsu',), 'Similar commands: status'),
        (('--config-file',), '--config-file'),
    ],
)
def test_a_usage_error_begins_with_error(monkeypatch, argv, fragment):
    exit_code, stdout, stderr = run_program(monkeypatch, *argv)
    assert (exit_code, stdout) == (2, '')
    assert stderr.startswith('Error: ') and fragment in stderr
