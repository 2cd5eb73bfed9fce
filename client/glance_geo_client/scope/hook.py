# SPDX-License-Identifier: Apache-2.0
"""Taking over the image commands that are run with a scope.

cliff's command hooks can't do it: they are looked up by the words as typed, so
that "image del" would ignore its scope, and they can neither repeat a command
nor set its exit code. So one public method of the shell is wrapped. Without a
scope, the wrapper leaves the command untouched.
"""

import argparse
import functools
import math
import os
from typing import Any

from cliff import display
from osc_lib import shell

from glance_geo_client import errors, terminal
from glance_geo_client.scope import (
    download,
    grammar,
    read_commands,
    sites,
    write_commands,
)

_OURS = ('image ', 'cached image ')
_READS = (' list', ' show', ' get', ' info', ' explain')
_OF_ONE_SITE = ('image transfer ', 'cached image ')
"""What these change is not replicated, so they run at each site."""
_WAIT_SECONDS = 30


@functools.cache
def variables() -> dict[str, str]:
    """Take our variables out of the environment; may be repeated.

    openstacksdk reads every ``OS_*`` as a cloud's setting. It would fail on
    the braces of JSON, pass "scope" to OpenID Connect, and no longer default
    to the only cloud of a clouds.yaml.
    """
    names = 'OS_SCOPE', 'OS_SCOPE_IMAGE', 'OS_SCOPE_TIMEOUT'
    return {name: os.environ.pop(name, '') for name in names}


def _option(app: Any) -> str | None:
    given = getattr(app.options, 'geo_scope', [''])
    return given[0] if given else None


def seconds(text: str) -> float:
    """Return the value of an option that is a time.

    :raises ValueError, ArgumentTypeError: as argparse expects
    """
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError('give a number of seconds above 0')
    return float(text)


def runner(name: str) -> Any:
    """Return the function that runs a command with a scope.

    An unknown command counts as a write, which is never run twice.
    """
    if name == 'image save':
        return download.run
    if name.endswith(_READS) or name.startswith(_OF_ONE_SITE):
        return read_commands.run
    return write_commands.run


def add_wait_options(parser: argparse.ArgumentParser) -> Any:
    """Return a command's parser, with the options of write barriers."""
    if parser.get_default('wait') is None:  # "image import" has it
        parser.add_argument('--wait', action='store_true')
    parser.add_argument(
        '--wait-timeout',
        type=seconds,
        default=_WAIT_SECONDS,
        metavar='<seconds>',
    )
    return parser


def _full_name(command: Any) -> str | None:
    """Return the name of an image command; None for any other."""
    for name, entry in command.app.command_manager:
        if name.startswith(_OURS) and entry.load() is type(command):
            return name
    return None


def _run(command: Any, name: str | None, parsed_args: Any) -> int:
    if name is None:
        raise errors.UsageInvalid(
            f'--os-scope is for image commands, and "{command.cmd_name}" is '
            f'none: choose its site with --os-region-name'
        )
    app = command.app
    scope = grammar.given(_option(app), variables())
    assert scope is not None
    with terminal.elapsed('Looking up the sites'):
        found = sites.Sites(
            app.client_manager, scope, app.options.geo_scope_patience
        )
    command.cmd_name = name
    if isinstance(command, display.DisplayCommandBase):
        plugins: Any = command._formatter_plugins
        command.formatter = plugins[parsed_args.formatter].obj
    return runner(name)(command, parsed_args, found)


def _has_scope(option: str | None) -> bool:
    try:
        return grammar.given(option, variables()) is not None
    except errors.UsageInvalid:
        return True  # the command is to fail, with the right exit code


def _take_over(command: Any) -> None:
    options = command.app.options
    option = _option(command.app)
    if not _has_scope(option) or not command.auth_required:
        return
    name = _full_name(command)
    if name is None and (not option or command.app.interactive_mode):
        return  # a scope of a whole session is for its image commands
    if name and runner(name) is write_commands.run:
        stock = command.get_parser
        command.get_parser = lambda program: add_wait_options(stock(program))
    command.run = lambda parsed_args: terminal.exit_code(
        functools.partial(_run, command, name, parsed_args), options.debug
    )


@functools.cache
def install() -> None:
    """Have the shell hand over commands with a scope; may be repeated."""
    kind: Any = shell.OpenStackShell
    stock = kind.prepare_to_run_command

    @functools.wraps(stock)
    def prepare_to_run_command(self: Any, cmd: Any) -> None:
        stock(self, cmd)
        _take_over(cmd)

    kind.prepare_to_run_command = prepare_to_run_command
