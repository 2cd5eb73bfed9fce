# SPDX-License-Identifier: Apache-2.0
"""``glance-geo``: the operator's command."""

import logging
import sys
import warnings
from collections.abc import Sequence
from importlib import metadata
from typing import Any

from cliff import app, commandmanager
from stevedore import named

from glance_geo import logs
from glance_geo.cmd import console
from glance_geo.core import errors


class _Commands(commandmanager.CommandManager):
    """The commands by name: only the module of the one that runs is loaded."""

    def load_commands(self, namespace: str) -> None:
        self.group_list.append(namespace)
        plugins: named.NamedExtensionManager[Any] = (
            named.NamedExtensionManager(namespace, names=[])
        )
        for entry in plugins.list_entry_points():
            self.commands[entry.name.replace('_', ' ')] = entry


def _print_error(error: errors.GeoError) -> None:
    text = console.printable(str(error), multiline=True)
    print(f'glance-geo: {text}', file=sys.stderr)


class GlanceGeo(app.App):
    """The program; its commands are the entry points of ``glance_geo.cli``."""

    DEFAULT_VERBOSE_LEVEL = 0  # a command's output is its result

    def __init__(self) -> None:
        super().__init__(
            description='Operate geo-distributed Glance sites.',
            version=metadata.version('glance_geo'),
            command_manager=_Commands('glance_geo.cli'),
            deferred_help=True,
        )

    def build_option_parser(self, description, version, argparse_kwargs=None):
        parser = super().build_option_parser(
            description, version, argparse_kwargs
        )
        parser.add_argument(
            '--config-file',
            action='append',
            default=[],
            metavar='PATH',
            help='glance-api.conf of this node (default: where glance-api '
            'looks, or $OS_GLANCE_CONFIG_DIR/glance-api.conf)',
        )
        parser.add_argument(
            '--config-dir',
            action='append',
            default=[],
            metavar='DIR',
            help='folder of *.conf files',
        )
        return parser

    def configure_logging(self) -> None:
        super().configure_logging()
        if not self.options.debug:
            logs.quiet('stevedore', 'alembic')
        if not self.options.debug and not self.options.verbose_level:
            root = logging.getLogger()
            root.removeHandler(root.handlers[-1])  # cliff's, of the console
            root.addHandler(console.ConsoleHandler(self.stderr, self.LOG.name))

    def run_subcommand(self, argv):
        try:
            return super().run_subcommand(argv)
        except errors.GeoError as error:
            _print_error(error)
            return 1

    def configuration(self, with_glance=True):
        """Read the node's configuration.

        :param with_glance: not for a command that only asks the agent
        """
        from glance_geo.cmd import configuration

        arguments = []
        for path in self.options.config_file:
            arguments += ['--config-file', path]
        for path in self.options.config_dir:
            arguments += ['--config-dir', path]
        return configuration.read(arguments, 'glance-geo', with_glance)


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command."""
    # Glance imports eventlet, which warns at every start that it is
    # deprecated.
    warnings.filterwarnings('ignore', message=r'\s*Eventlet is deprecated')
    try:
        return GlanceGeo().run(list(sys.argv[1:] if argv is None else argv))
    except errors.GeoError as error:
        _print_error(error)
        return 1
