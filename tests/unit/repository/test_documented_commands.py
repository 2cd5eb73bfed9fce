# SPDX-License-Identifier: Apache-2.0
"""Every command in the documents is accepted by its program's own parser.

``functional/deployment/test_operator_guide.py`` runs those of the operator
guide.
"""

import argparse
import functools
import re
import runpy
import shlex
import subprocess
import sys
from importlib import metadata
from unittest import mock

import pytest

from glance_geo.cmd import main
from glance_geo_client.scope import hook
from tests import ROOT
from tests.support.manual import documents

PAGES = sorted(
    [
        *ROOT.glob('*.rst'),
        *ROOT.glob('client/*.rst'),
        *ROOT.glob('doc/source/*.rst'),
        *ROOT.glob('doc/source/operator/*.rst'),
    ]
)
BUILT_IN = ('help', 'complete')  # cliff's own commands
# A program name is matched only where a command may begin.
COMMAND = re.compile(
    r'(?:^\s*(?:\$ )?(?:\w+=(?:\'.*?\'|\S+) +)*|\$\(|[|;] | -- |python |bin/'
    r'|-trial )(?=((?:glance-geo|openstack|make|tools/[\w-]+) .*))'
)


def commands(text):
    """Yield the words of each project command in a shell snippet."""
    for line in text.replace('\\\n', ' ').splitlines():
        for command_line in COMMAND.findall(line):
            lexer = shlex.shlex(
                re.sub(r'\$\(.*?\)', 'VALUE', command_line),
                posix=True,
                punctuation_chars=True,
            )
            lexer.whitespace_split = True
            words = []
            for word in lexer:
                if word and not word.strip(lexer.punctuation_chars):
                    break
                words.append(word)
            yield words


@functools.cache
def application(program):
    if program == 'glance-geo':
        return main.GlanceGeo()
    from openstackclient import shell

    return shell.OpenStackShell()


@functools.cache
def entry_points(program):
    groups = {
        'glance-geo': ['glance_geo.cli'],
        'openstack': [
            f'openstack.{entry}'
            for entry in (
                'cli',
                'compute.v2',
                'extension',
                'identity.v3',
                'image.v2',
                'image_geo.v1',
            )
        ],
    }
    return {
        tuple(entry.name.split('_')): entry
        for group in groups[program]
        for entry in metadata.entry_points(group=group)
    }


def parser_of(program, words):
    """Return a subcommand's parser, and the words that are left for it."""
    for length in range(len(words), 0, -1):
        if entry := entry_points(program).get(tuple(words[:length])):
            command = entry.load()(application(program), None)
            return command.get_parser(program), words[length:]
    raise SystemExit(f'{program} has no such command')


def parse_subcommand(program, words):
    options, words = application(program).parser.parse_known_args(words)
    if words and words[0] not in BUILT_IN:
        parser, rest = parser_of(program, words)
        if getattr(options, 'geo_scope', None):
            hook.add_wait_options(parser)
        parser.parse_args(rest)


def parse_tool(program, words):
    """Run a tool until it has parsed its arguments."""
    real = argparse.ArgumentParser.parse_args

    def parse_and_end(*arguments, **options):
        real(*arguments, **options)
        raise SystemExit(0)

    with (
        mock.patch('argparse.ArgumentParser.parse_args', parse_and_end),
        mock.patch.dict('os.environ'),
        mock.patch('sys.argv', [program, *words]),
        mock.patch('sys.path', [*sys.path]),
    ):
        runpy.run_path(str(ROOT / program), run_name='__main__')


def accepted(words):
    program, *rest = words
    if program == 'make':
        return not subprocess.call(['make', '--dry-run', *rest], cwd=ROOT)
    try:
        (parse_tool if '/' in program else parse_subcommand)(program, rest)
    except SystemExit as ended:
        return not ended.code
    return True


def exists(mention):
    """Return whether a command mentioned in prose exists and has these
    options.

    Such mentions often omit the required arguments.
    """
    program, *words = mention.removesuffix(' …').split()
    if words[0] in BUILT_IN or any(
        name[: len(words)] == tuple(words) for name in entry_points(program)
    ):
        return True
    try:
        parser, rest = parser_of(program, words)
    except SystemExit:
        return False
    known = {
        *parser._option_string_actions,
        *application(program).parser._option_string_actions,
    }
    return {*re.findall(r'--[a-z-]+', ' '.join(rest))} <= known


def test_every_command_in_a_block_is_accepted():
    occurrences = [
        (block.place, words)
        for page in PAGES
        for block in documents.blocks(page)
        if block.language != 'text'
        for words in commands(block.text)
    ]
    assert len(occurrences) > 120
    assert [entry for entry in occurrences if not accepted(entry[1])] == []


def test_every_command_in_a_sentence_exists():
    occurrences = {
        (page.name, mention)
        for page in PAGES
        for mention in re.findall(
            r'``((?:glance-geo|openstack) [a-z][^`|]*)``',
            ' '.join(page.read_text().split()),
        )
    }
    assert len(occurrences) > 80
    assert sorted(entry for entry in occurrences if not exists(entry[1])) == []


def test_bash_reads_every_block_of_the_guide():
    pages = documents.CHAPTERS.glob('*.rst')
    steps = [step for page in pages for step in documents.steps(page.stem)]
    assert steps
    for step in steps:
        read = subprocess.run(
            ['bash', '-n'], input=step.text, text=True, capture_output=True
        )
        assert not read.stderr, step.place


@pytest.mark.parametrize(
    'line',
    [
        'glance-geo site banish lyon',
        'glance-geo site init \\\n  lyon',
        'x=$(openstack image list --colour)',
        '.venv-lab/bin/python tools/lab up --towns paris',
        'make tea',
    ],
)
def test_a_wrong_command_is_noticed(line):
    (words,) = commands(line)
    assert not accepted(words)


def test_a_wrong_mention_is_noticed():
    assert not exists('glance-geo site banish')
    assert not exists('glance-geo site drain --quickly')
