# SPDX-License-Identifier: Apache-2.0
"""What our commands have in common: examples, errors, tables."""

import argparse
import contextlib
import functools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from osc_lib.command import command

from glance_geo_client import cells, terminal
from glance_geo_client.api import Api, Document


class Column(NamedTuple):
    """A column's heading, its key in the API, and how people see it."""

    heading: str
    key: str
    shown: Callable[[Any], str] = cells.words


class Command(command.Command):
    """A command on ``/v2/geo``.

    :cvar examples: command lines for ``--help``, without the program's name
    """

    app: Any
    examples: Sequence[str] = ()

    def __init__(self, app, app_args, cmd_name=None):
        super().__init__(app, app_args, cmd_name=cmd_name)
        self._clock = contextlib.ExitStack()

    @property
    def api(self) -> Api:
        return self.app.client_manager.image_geo

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Add the command's own arguments."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.formatter_class = argparse.RawDescriptionHelpFormatter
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
        # cliff calls this between the work and its output.
        self._clock.close()
        return super()._run_after_hooks(parsed_args, data)


class Lister(Command, command.Lister):
    """A command that lists documents."""

    def table(self, columns: Sequence[Column], items: Sequence[Document]):
        """Return headings and rows, as ``take_action`` does."""
        colours = terminal.can_colour(self.app.stdout)
        return [column.heading for column in columns], [
            [
                cells.Cell(item[key], shown, colours and key == 'state')
                for _, key, shown in columns
            ]
            for item in items
        ]


class ShowOne(Command, command.ShowOne):
    """A command that shows one document."""

    def fields(self, document: Document):
        """Return names and values, as ``take_action`` does."""
        return list(document), [cells.Cell(its) for its in document.values()]


def add_image(parser: argparse.ArgumentParser) -> None:
    """Add the argument that names an image."""
    parser.add_argument('image', metavar='<image>', help='Image (name or ID)')
