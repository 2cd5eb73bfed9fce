# SPDX-License-Identifier: Apache-2.0
"""``glance-geo``, the command-line tool for operators.

The tool is a cliff application. Its commands are the entry points of the
group ``glance_geo.cli``, and each is imported only when it is needed.
"""

import logging
import sys
import warnings
from collections.abc import Sequence
from importlib import metadata
from typing import Any

from cliff import app, commandmanager
from cliff import help as cliff_help
from stevedore import named

from glance_geo import logs
from glance_geo.cmd import console, output, overview
from glance_geo.core import errors

_USAGE_ERROR = 2


class _LazyCommandManager(commandmanager.CommandManager):
    """Registers the commands without importing their modules."""

    def load_commands(self, namespace: str) -> None:
        self.group_list.append(namespace)
        plugins: named.NamedExtensionManager[Any] = (
            named.NamedExtensionManager(namespace, names=[])
        )
        for entry in plugins.list_entry_points():
            self.commands[entry.name.replace('_', ' ')] = entry


def _print_error(error: errors.GeoError) -> None:
    print(console.format_error(error), file=sys.stderr)


class GlanceGeo(app.App):
    """The ``glance-geo`` program: global options, help and error reporting."""

    DEFAULT_VERBOSE_LEVEL = 0  # Commands print results, not log messages.

    def __init__(self) -> None:
        super().__init__(
            description='Operate geo-distributed Glance sites.',
            version=metadata.version('glance_geo'),
            command_manager=_LazyCommandManager('glance_geo.cli'),
            deferred_help=True,
        )
        self.command_manager.add_command('help', overview.Help)

    def build_option_parser(self, description, version, argparse_kwargs=None):
        parser = super().build_option_parser(
            description, version, argparse_kwargs
        )
        output.use_plain_errors(parser)
        # The module ``overview`` has the help of the global options.
        parser.add_argument(
            '--config-file', action='append', default=[], metavar='PATH'
        )
        parser.add_argument(
            '--config-dir', action='append', default=[], metavar='DIR'
        )
        return parser

    def configure_logging(self) -> None:
        super().configure_logging()
        if self.options.debug:
            return
        logs.quiet('stevedore', 'alembic')
        root = logging.getLogger()
        cliff_handler = root.handlers[-1]
        if self.options.verbose_level:
            cliff_handler.setFormatter(console.ConsoleFormatter())
        else:
            root.removeHandler(cliff_handler)
            root.addHandler(console.ConsoleHandler(self.stderr, self.LOG.name))

    def print_help_if_requested(self) -> None:
        if self.options.deferred_help:
            self.stdout.write(overview.format_overview(self))
            raise cliff_help.HelpExit()

    def run_subcommand(self, argv):
        try:
            self.command_manager.find_command(argv)
        except ValueError:
            self._report_unknown_command(argv)
            return _USAGE_ERROR
        try:
            return super().run_subcommand(argv)
        except errors.GeoError as error:
            _print_error(error)
            return 1

    def _report_unknown_command(self, argv: Sequence[str]) -> None:
        message = console.format_error(
            f'"{" ".join(argv)}" is not a glance-geo command. Run "glance-geo '
            f'--help" for the list of commands.'
        )
        self.stderr.write(f'{message}\n')
        if subcommands := overview.format_subcommands(self, argv[0]):
            self.stderr.write(subcommands)
        elif similar := self.get_fuzzy_matches(argv[0]):
            self.stderr.write(f'Similar commands: {", ".join(similar)}\n')

    def configuration(self, with_glance=True, program='glance-geo'):
        """Read this node's configuration files, and return the options.

        :param with_glance: also import Glance's modules, which takes two
            seconds. A command that only calls the agent does not need them.
        :param program: the program name to pass to oslo.config
        :raises ConfigurationInvalid: a file is missing or malformed
        """
        from glance_geo.cmd import configuration

        arguments = []
        for path in self.options.config_file:
            arguments += ['--config-file', path]
        for path in self.options.config_dir:
            arguments += ['--config-dir', path]
        return configuration.read(arguments, program, with_glance)


def main(argv: Sequence[str] | None = None) -> int:
    """Run one ``glance-geo`` command, and return its exit status.

    :param argv: the arguments without the program name; by default those of
        the process
    """
    # Glance imports eventlet, which warns at every start that it is
    # deprecated.
    warnings.filterwarnings('ignore', message=r'\s*Eventlet is deprecated')
    try:
        return GlanceGeo().run(list(sys.argv[1:] if argv is None else argv))
    except errors.GeoError as error:
        _print_error(error)
        return 1
