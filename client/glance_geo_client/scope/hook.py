# SPDX-License-Identifier: Apache-2.0
"""Intercepts the image commands that are run with a scope.

cliff's command hooks are not sufficient: they are looked up by the words as
typed, so "image del" would ignore its scope, and they can neither repeat a
command nor set its exit status. This module therefore wraps one public method
of the shell. Commands without a scope are not affected.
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

_IMAGE_COMMANDS = ('image ', 'cached image ')
_READS = (' list', ' show', ' get', ' info', ' explain')
_SITE_LOCAL_COMMANDS = ('image transfer ', 'cached image ')
"""Commands whose changes are not replicated, and which run at each site."""
_WAIT_SECONDS = 30


@functools.cache
def scope_environment() -> dict[str, str]:
    """Remove the ``OS_SCOPE*`` environment variables and return them.

    These variables select the sites at which a command runs, and set the
    timeout. Later calls return the same values. The removal is needed because
    openstacksdk reads every ``OS_*`` variable as a cloud setting. It would
    fail on the braces of JSON, pass "scope" to OpenID Connect, and stop
    defaulting to the only cloud in clouds.yaml.
    """
    names = 'OS_SCOPE', 'OS_SCOPE_IMAGE', 'OS_SCOPE_TIMEOUT'
    return {name: os.environ.pop(name, '') for name in names}


def _option(app: Any) -> str | None:
    values = getattr(app.options, 'geo_scope', [''])
    return values[0] if values else None


def parse_seconds(text: str) -> float:
    """Parse a positive, finite number of seconds, as an argparse ``type``.

    :raises ValueError: the text is not a number
    :raises ArgumentTypeError: the number is out of range
    """
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid timeout: give a number of seconds '
            'above 0'
        )
    return float(text)


def runner(name: str) -> Any:
    """Return the function that runs an ``openstack`` command across sites.

    There is one function for downloads, one for reads, which run at every
    selected site, and one for writes, which run at a single site. An unknown
    command is treated as a write, so that it never runs twice.

    :param name: full command name, such as "image list"
    """
    if name == 'image save':
        return download.run
    if name.endswith(_READS) or name.startswith(_SITE_LOCAL_COMMANDS):
        return read_commands.run
    return write_commands.run


def add_wait_options(parser: argparse.ArgumentParser) -> Any:
    """Add ``--wait`` and ``--wait-timeout`` to a parser, and return it."""
    if parser.get_default('wait') is None:  # "image import" has its own
        parser.add_argument('--wait', action='store_true')
    parser.add_argument(
        '--wait-timeout',
        type=parse_seconds,
        default=_WAIT_SECONDS,
        metavar='<seconds>',
    )
    return parser


def _full_name(command: Any) -> str | None:
    """Return the full name of an image command, or None for other commands."""
    for name, entry in command.app.command_manager:
        if name.startswith(_IMAGE_COMMANDS) and entry.load() is type(command):
            return name
    return None


def _run(command: Any, name: str | None, parsed_args: Any) -> int:
    if name is None:
        raise errors.UsageInvalid(
            '--os-scope is for image commands only, not for '
            f'"{command.cmd_name}": choose the site with --os-region-name'
        )
    app = command.app
    scope = grammar.configured_scope(_option(app), scope_environment())
    assert scope is not None
    with terminal.elapsed('Looking up the sites'):
        selected_sites = sites.Sites(
            app.client_manager, scope, app.options.geo_scope_seconds
        )
    command.cmd_name = name
    if isinstance(command, display.DisplayCommandBase):
        plugins: Any = command._formatter_plugins
        command.formatter = plugins[parsed_args.formatter].obj
    return runner(name)(command, parsed_args, selected_sites)


def _has_scope(option: str | None) -> bool:
    try:
        return (
            grammar.configured_scope(option, scope_environment()) is not None
        )
    except errors.UsageInvalid:
        return True  # the command reports it, with the right exit status


def _intercept(command: Any) -> None:
    options = command.app.options
    option = _option(command.app)
    if not _has_scope(option) or not command.auth_required:
        return
    name = _full_name(command)
    if name is None and (not option or command.app.interactive_mode):
        return  # a session-wide scope applies only to image commands
    if name and runner(name) is write_commands.run:
        original = command.get_parser
        command.get_parser = lambda program: add_wait_options(
            original(program)
        )
    command.run = lambda parsed_args: terminal.exit_code(
        functools.partial(_run, command, name, parsed_args), options.debug
    )


@functools.cache
def install() -> None:
    """Patch the ``openstack`` shell to run commands at selected sites.

    The user selects the sites with ``--os-scope``. Safe to call again.
    """
    shell_class: Any = shell.OpenStackShell
    original = shell_class.prepare_to_run_command

    @functools.wraps(original)
    def prepare_to_run_command(self: Any, cmd: Any) -> None:
        original(self, cmd)
        _intercept(cmd)

    shell_class.prepare_to_run_command = prepare_to_run_command
