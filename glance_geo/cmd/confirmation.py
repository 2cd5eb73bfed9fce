# SPDX-License-Identifier: Apache-2.0
"""Asks the operator to confirm a destructive command."""

import abc
import sys

from glance_geo.cmd import output
from glance_geo.core import errors


def add_argument(parser):
    """Add the option ``--yes`` to a command that calls ``confirm``."""
    parser.add_argument(
        '--yes', action='store_true', help='Do not ask for confirmation'
    )


def confirm(app, parsed_args, effect):
    """Ask for confirmation if the input is a terminal and --yes is not given.

    :param effect: one or more sentences that describe what the command will do
    :raises ConfigurationInvalid: the operator did not confirm
    """
    if parsed_args.yes or not (sys.stdin and sys.stdin.isatty()):
        return
    app.stderr.write(f'{effect} Continue? [y/N] ')
    app.stderr.flush()
    if sys.stdin.readline().strip().lower() not in ('y', 'yes'):
        raise errors.ConfigurationInvalid(
            'nothing was changed because you did not confirm: answer y, or '
            'give --yes'
        )


class DestructiveCommand(output.ShowOne):
    """A command that takes ``--yes``, and otherwise asks before it starts."""

    @abc.abstractmethod
    def describe_effect(self, parsed_args):
        """Return the warning to confirm, or None if nothing is destroyed."""

    def add_arguments(self, parser):
        add_argument(parser)

    def run(self, parsed_args):
        if effect := self.describe_effect(parsed_args):
            confirm(self.app, parsed_args, effect)
        return super().run(parsed_args)
