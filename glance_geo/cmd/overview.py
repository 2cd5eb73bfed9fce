# SPDX-License-Identifier: Apache-2.0
"""The list of commands in ``glance-geo --help``, grouped by topic.

cliff lists commands alphabetically, which hides the few that operators need
every day among the others.
"""

from collections.abc import Iterator
from typing import Any

from cliff import help as cliff_help

EVERYDAY_COMMANDS = (
    'status',
    'check',
    'site list',
    'image list',
    'image show',
    'prefetch',
    'transfer list',
    'conflicts list',
    'store show',
    'backup create',
)
"""The commands that ``--help`` lists first, and again under their topic."""

TOPICS = {
    'Monitoring': (
        'status',
        'check',
        'config check',
        'site list',
        'node list',
        'link list',
    ),
    'Images and replicas': (
        'image list',
        'image show',
        'image evict',
        'prefetch',
        'prefetch list',
        'prefetch cancel',
    ),
    'Transfers': (
        'transfer list',
        'transfer pause',
        'transfer resume',
        'transfer retry',
    ),
    'Conflicts and deleted images': (
        'conflicts list',
        'conflicts show',
        'conflicts resolve',
        'trash list',
        'trash restore',
        'trash purge',
    ),
    'Metadata replication and repair': (
        'sync',
        'audit',
        'backend verify',
        'quarantine list',
        'quarantine show',
        'quarantine restore',
        'quarantine discard',
        'site resume',
        'site bootstrap',
    ),
    'Chunk store': (
        'store show',
        'store gc',
        'store check',
        'store rebuild-index',
        'store accept',
    ),
    'Backup and migration': (
        'backup create',
        'backup list',
        'backup restore',
        'metadata migrate',
        'store adopt',
        'metadefs load',
    ),
    'Adding and removing sites': (
        'site init',
        'site admit',
        'site set',
        'site drain',
        'site leave',
        'site retire',
        'node remove',
    ),
    'Certificates, keys and compromised sites': (
        'ca init',
        'ca backup',
        'ca finish',
        'keys list',
        'keys renew',
        'keys revoke',
        'keys rotate',
        'site revert',
    ),
    'CockroachDB': (
        'db sync',
        'db version',
        'db check',
        'db locality plan',
        'db locality apply',
    ),
    'IPFS': ('ipfs init', 'ipfs show', 'ipfs gc'),
}
"""The names of the commands under each heading, in the order of the list."""

_USAGE = """\
usage: glance-geo [OPTIONS] COMMAND [ARGUMENTS]

Operate geo-distributed Glance sites.

"""
GLOBAL_OPTIONS = """\
  --config-file PATH   Read this glance-api.conf instead of the files that
                       glance-api reads; can be given more than once
  --config-dir DIR     Also read the *.conf files in this directory
  --log-file FILE      Write the complete log of the command to this file
  -v, --verbose        Show more log messages; can be given more than once
  -q, --quiet          Show only warnings and errors (the default)
  --debug              Show tracebacks and the log messages of libraries
  --version            Show the version of glance-geo
  -h, --help           Show this list, or the help of the given command
"""
OUTPUT_OPTIONS = """\
  -f, --format FORMAT  table, or for scripts: json, yaml, value, csv (lists) or
                       shell (single results). These have the raw values.
  -c, --column COLUMN  Show only this column; can be given more than once
  --sort-column COLUMN Sort a list by this column; can be given more than once
  --sort-ascending, --sort-descending
                       Set the direction of the sort
  --max-width N        Wrap a table at N characters
  --fit-width          Wrap a table at the width of the terminal
  --print-empty        Print the headings of an empty table
  --noindent           With json, print one line
  --quote MODE         With csv, quote all, minimal, none or nonnumeric values
  --prefix PREFIX      With shell, add this prefix to the variable names
  --variable NAME      With shell, print only this variable
"""
_FOOTER = f"""\
Options:
{GLOBAL_OPTIONS}
Output options, which follow the command:
{OUTPUT_OPTIONS}
Run "glance-geo COMMAND --help" for the arguments and examples of a command.
Run "glance-geo complete" to print a completion script for bash.
"""


def _format_section(app: Any, heading: str, names: Any) -> Iterator[str]:
    yield f'{heading}:\n'
    for name in names:
        command_class = app.command_manager.commands[name].load()
        summary = (command_class.__doc__ or '').partition('\n')[0]
        yield f'  {name:<19}  {summary.rstrip(".")}\n'
    yield '\n'


def format_overview(app: Any) -> str:
    """Return the text of ``glance-geo --help`` for a cliff application."""
    sections = {'Everyday commands': EVERYDAY_COMMANDS, **TOPICS}
    lines = [
        line
        for heading, names in sections.items()
        for line in _format_section(app, heading, names)
    ]
    return ''.join((_USAGE, *lines, _FOOTER))


def format_subcommands(app: Any, prefix: str) -> str | None:
    """Return the names and summaries of the commands that share first words.

    :param app: the cliff application
    :param prefix: one or more complete words, such as ``site``
    :returns: None if no command begins with these words
    """
    names = sorted(
        name
        for name in app.command_manager.commands
        if name.startswith(f'{prefix} ')
    )
    if not names:
        return None
    heading = f'Commands that begin with "{prefix}"'
    return ''.join(_format_section(app, heading, names)).rstrip() + '\n'


class Help(cliff_help.HelpCommand):
    """Show the help of a command, or list the commands by topic."""

    def take_action(self, parsed_args: Any) -> int:
        words = ' '.join(parsed_args.cmd)
        if not words:
            self.app.stdout.write(format_overview(self.app))
            return 0
        subcommands = format_subcommands(self.app, words)
        if subcommands and words not in self.app.command_manager.commands:
            self.app.stdout.write(subcommands)
            return 0
        return super().take_action(parsed_args)
