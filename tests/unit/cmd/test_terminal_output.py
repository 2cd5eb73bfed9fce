# SPDX-License-Identifier: Apache-2.0
"""Terminal behaviour of the programs: help, errors, progress and Ctrl-C."""

import os
import shlex
import socket
import subprocess
import sys

import pytest

from glance_geo.cmd import main
from tests.support.sites.commands import COMMANDS, App
from tests.support.sites.terminals import Terminal

# The real program with an extra command that runs code from the test.
_PROGRAM = """
import logging, signal, sys, time, warnings
from glance_geo.cmd import entry, main, output, progress_bars
from glance_geo.core import errors

class Try(output.ShowOne):
    def take_action(self, parsed_args):
        exec({!r})

signal.signal(signal.SIGINT, signal.default_int_handler)
main.GlanceGeo.initialize_app = (
    lambda app, argv: app.command_manager.add_command('try', Try)
)
sys.exit(entry.command())
"""
_NOISY = """
warnings.warn('a library is old')
logging.getLogger('glance_store').error('a library complains')
logging.getLogger('glance_geo.db').error('no room: free some')
raise errors.GeoError('no room: free some')
"""


def trying(code):
    return [sys.executable, '-c', _PROGRAM.format(code), 'try']


def run(*argv):
    environment = {**os.environ, 'PYTHONWARNINGS': ''}
    return subprocess.run(
        argv, capture_output=True, text=True, env=environment
    )


@pytest.fixture(scope='module')
def program():
    return main.GlanceGeo()


@pytest.mark.parametrize('name', sorted(COMMANDS))
def test_each_help_has_examples_that_parse(name, program):
    command_class = COMMANDS[name].load()
    parser = command_class(App(), None).get_parser(name)
    assert command_class.examples
    for example in command_class.examples:
        assert f'\n  glance-geo {example}\n' in parser.format_help()
        _, words = program.parser.parse_known_args(shlex.split(example))
        resolved_class, _, arguments = program.command_manager.find_command(
            words
        )
        assert resolved_class is command_class
        parser.parse_args(arguments)


def test_the_agents_help_has_an_example():
    with Terminal(['glance-geo-agent', '--help'], os.environ) as terminal:
        assert terminal.wait() == 0
    assert 'example: glance-geo-agent --config-file' in terminal.text


@pytest.mark.parametrize(
    'code, line',
    [
        (_NOISY, 'no room: free some'),
        ('open("/no/x")', '/no/x: No such file or directory: check the path'),
        ('{}["a"]', "'a' (KeyError): run the command with --debug to see"),
    ],
    ids=['ours', 'of the system', 'unforeseen'],
)
def test_an_error_is_one_line_with_advice(code, line):
    process = run(*trying(code))
    (message,) = process.stderr.splitlines()
    assert message.startswith(f'Error: {line}')
    assert (process.returncode, process.stdout) == (1, '')


def test_debug_shows_suppressed_output():
    message = run(*trying(_NOISY), '--debug').stderr
    for text in ('a library is old', 'a library complains', 'Traceback'):
        assert text in message


def test_a_bar_has_rate_and_time_left_and_ctrl_c_leaves_one_line():
    code = (
        'bar = progress_bars.ProgressBars(in_bytes=True)\n'
        'for n in range(9999): bar("copying", n << 20, 9999 << 20); '
        'time.sleep(0.05)'
    )
    with Terminal(trying(code), os.environ) as terminal:
        terminal.expect(r'copying.*<[\d:]+, +[\d.]+.B/s')
        assert terminal.interrupt() == 130
    assert terminal.lines() == ['glance-geo: interrupted']


def test_a_command_that_waits_for_the_agent_shows_it(tmp_path_factory):
    directory = tmp_path_factory.mktemp('s')  # a socket's path must be short
    conf = directory / 'glance-api.conf'
    conf.write_text(f'[glance_geo]\nagent_socket = {directory}/agent.sock\n')
    argv = ['glance-geo', '--config-file', str(conf), 'audit']
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f'{directory}/agent.sock')
        listener.listen()
        with Terminal(argv, os.environ) as terminal:
            terminal.expect(r'audit: working, \d\d:\d\d')
            assert terminal.interrupt() == 130
    assert terminal.lines() == ['glance-geo: interrupted']


def test_ctrl_c_while_the_agent_is_imported_leaves_one_line():
    process = run(
        sys.executable,
        '-c',
        'import sys; from glance_geo.cmd import entry\n'
        'def hook(event, of):\n'
        '    if event == "import" and of[0] == "oslo_config":\n'
        '        raise KeyboardInterrupt\n'
        'sys.addaudithook(hook); sys.exit(entry.agent())',
    )
    assert process.stderr == 'glance-geo-agent: interrupted\n'
    assert process.returncode == 130
