# SPDX-License-Identifier: Apache-2.0
"""Sphinx directives that generate reference pages from the code."""

import argparse
import inspect
import re
import textwrap
from collections.abc import Iterator

from cliff import sphinxext
from docutils import nodes
from sphinx.util.docutils import SphinxDirective

from glance_geo.cmd import overview
from glance_geo.replication.monitoring import metrics


def _heading(title: str) -> str:
    return f'{title}\n{"=" * len(title)}'


def _escape(plain_text: str) -> str:
    return re.sub(r'([\\*`|_])', r'\\\1', plain_text)


def _convert_help(parser: argparse.ArgumentParser) -> None:
    """Convert a parser's help from terminal text to reStructuredText."""
    parser.description = _escape(inspect.cleandoc(parser.description))
    examples = parser.epilog.partition('\n')[2]
    parser.epilog = examples and f'Examples::\n\n{examples}'
    for action in parser._actions:
        if action.help:
            action.help = _escape(action.help % vars(action))
        if action.choices and not action.metavar:
            action.metavar = '|'.join(map(str, action.choices))


class Commands(sphinxext.AutoprogramCliffDirective):
    """cliff's directive, for commands whose help is plain text."""

    def _load_command(self, manager, command_name):
        original = super()._load_command(manager, command_name)

        class Documented(original):
            __doc__ = original.__doc__

            def get_parser(self, prog_name):
                parser = super().get_parser(prog_name)
                _convert_help(parser)
                return parser

        return Documented


class _Generated(SphinxDirective):
    def blocks(self) -> Iterator[str]:
        """Yield the headings and paragraphs, as reStructuredText."""
        raise NotImplementedError

    def run(self):
        return self.parse_text_to_nodes(
            '\n\n'.join(self.blocks()), allow_section_headings=True
        )


class CommandsByTopic(_Generated):
    """The ``glance-geo`` commands, grouped as in ``glance-geo --help``."""

    def blocks(self):
        yield _heading('Global options')
        yield '::'
        yield textwrap.indent(overview.GLOBAL_OPTIONS, '  ')
        yield '.. _output-options:'
        yield _heading('Output options')
        yield 'Every command that prints a result accepts these options::'
        yield textwrap.indent(overview.OUTPUT_OPTIONS, '  ')
        for topic, names in overview.TOPICS.items():
            yield _heading(topic)
            for name in names:
                yield (
                    '.. commands:: glance_geo.cli\n'
                    '   :application: glance-geo\n'
                    f'   :command: {name}'
                )


class Metrics(_Generated):
    """The agent's Prometheus metrics, with their labels and help texts."""

    def blocks(self):
        for topic, families in metrics.TOPICS.items():
            yield _heading(topic)
            for family in families:
                yield f'``glance_geo_{family.form}``\n  {_escape(family.text)}'


def _label_sample_values(_app, doctree) -> None:
    """Relabel the sample values that oslo.config presents as defaults."""
    for note in list(doctree.findall(nodes.paragraph)):
        if note.rawsource.startswith('This option has a sample default'):
            for label in list(note.parent.findall(nodes.field_name)):
                if label.astext() == 'Default':
                    label[:] = [nodes.Text('Example')]
            note.parent.remove(note)


def setup(app):
    """Register the directives with a Sphinx application."""
    app.setup_extension('cliff.sphinxext')
    app.add_directive('commands', Commands)
    app.add_directive('commands-by-topic', CommandsByTopic)
    app.add_directive('metrics', Metrics)
    app.connect('doctree-read', _label_sample_values)
    return {'parallel_read_safe': True}
