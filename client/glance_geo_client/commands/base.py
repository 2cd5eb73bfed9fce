# SPDX-License-Identifier: Apache-2.0
"""Base classes that provide help examples, error handling and tables."""

import argparse
import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from osc_lib.command import command

from glance_geo_client import cells, terminal
from glance_geo_client.api import Api, Document

_OUTPUT_OPTIONS = '-f FORMAT, -c COLUMN and others, as in other commands'


class Column(NamedTuple):
    """A table column: its heading, its JSON key and its formatting
    function.
    """

    heading: str
    key: str
    formatter: Callable[[Any], str] = cells.format_value


def _hide_output_options(parser: Any) -> None:
    """Replace the help of cliff's output options with one line."""
    # The first two groups are argparse's own.
    for number, group in enumerate(parser._action_groups[2:]):
        group.title = 'output options'
        group.description = None if number else _OUTPUT_OPTIONS
        for action in group._group_actions:
            action.help = argparse.SUPPRESS
    # Python 3.11 cannot wrap a usage line that has a hidden exclusive group.
    parser._mutually_exclusive_groups.clear()


class Command(command.Command):
    """Base class of the ``openstack`` commands that call the ``/v2/geo`` API.

    :cvar examples: command lines for ``--help``, without the program name
    """

    app: Any
    examples: Sequence[str] = ()

    def __init__(self, app, app_args, cmd_name=None):
        super().__init__(app, app_args, cmd_name=cmd_name)
        self._clock = contextlib.ExitStack()

    @property
    def api(self) -> Api:
        """The HTTP client for the site at which the command runs."""
        return self.app.client_manager.image_geo

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Add the command's arguments to the parser. Subclasses override
        this.
        """

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
        _hide_output_options(parser)
        self.add_arguments(parser)
        return parser

    def get_epilog(self):
        return '\n  openstack '.join(('examples:', *self.examples))

    def run(self, parsed_args):
        return terminal.exit_code(
            functools.partial(self._timed, parsed_args), self.app.options.debug
        )

    def _timed(self, parsed_args):
        with self._clock:
            self._clock.enter_context(terminal.elapsed('Waiting for the site'))
            return super().run(parsed_args)

    def _run_after_hooks(self, parsed_args, data):
        # cliff calls this after the command has run and before it prints the
        # result, so the progress indicator must stop here.
        self._clock.close()
        return super()._run_after_hooks(parsed_args, data)


class Lister(Command, command.Lister):
    """Base class of the commands that print a table with one row per item."""

    def table(self, columns: Sequence[Column], items: Sequence[Document]):
        """Convert API items to the (headings, rows) that ``take_action``
        returns.
        """
        colours = terminal.can_colour(self.app.stdout)
        return [column.heading for column in columns], [
            [
                cells.Cell(item[key], formatter, colours and key == 'state')
                for _, key, formatter in columns
            ]
            for item in items
        ]


class ShowOne(Command, command.ShowOne):
    """Base class of the commands that print the fields of one resource."""

    def fields(self, document: Document):
        """Convert a JSON object to the (names, values) that cliff displays."""
        return list(document), [
            cells.Cell(value) for value in document.values()
        ]


def add_image_argument(parser: argparse.ArgumentParser) -> None:
    """Add the positional ``<image>`` argument (a name or ID) to a parser."""
    parser.add_argument('image', metavar='<image>', help='Image (name or ID)')
