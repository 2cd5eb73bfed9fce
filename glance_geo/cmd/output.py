# SPDX-License-Identifier: Apache-2.0
"""Answers of commands: tables for people, names and values for programs."""

import argparse
import io
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from cliff import columns, command, lister, show

from glance_geo.cmd import progress_bars
from glance_geo.cmd.console import printable

# Columns of a nested value's lines in a table.
_WIDTH = 76
_NOTE_WIDTH = 100
_NAMED = 10
_EXAMPLES = 'examples:'
_ESCAPING_FORMATS = ('json', 'yaml')


def named(found: Sequence[str]) -> str:
    """Return the first of some names, for a sentence."""
    return ', '.join(found[:_NAMED]) + (', …' if len(found) > _NAMED else '')


def _text(value: Any) -> str:
    """Return a nested value in few words: no brackets, no quotes."""
    if isinstance(value, Mapping):
        return ', '.join(
            f'{key}: {_text(each)}' for key, each in value.items()
        )
    if isinstance(value, list | tuple):
        return ', '.join(_text(each) for each in value)
    return str(value)


class Nested(columns.FormattableColumn):
    """A list or mapping: one line for each of its parts in a table."""

    def human_readable(self) -> str:
        parts = (
            [f'{key}: {_text(each)}' for key, each in self._value.items()]
            if isinstance(self._value, Mapping)
            else map(_text, self._value)
        )
        return '\n'.join(
            textwrap.fill(
                printable(part),
                _WIDTH,
                subsequent_indent='  ',
                break_on_hyphens=False,
            )
            for part in parts
        )

    def machine_readable(self) -> Any:
        return self._value


def _readable(values: Iterable[Any], formatter: str) -> list[Any]:
    """Return the cells of a row, safe to write to a terminal.

    :param formatter: the name of the output format
    """

    def cell(value: Any) -> Any:
        if isinstance(value, Mapping | list | tuple):
            return Nested(value)
        if not isinstance(value, str) or formatter in _ESCAPING_FORMATS:
            return value
        # A line break stays inside a table cell, but would forge a row in the
        # other formats.
        return printable(value, multiline=formatter == 'table')

    return [cell(value) for value in values]


class _Help(argparse.HelpFormatter):
    """Keeps paragraphs apart, and examples as they are to be typed."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        if text.startswith(_EXAMPLES):
            return text
        fill = super()._fill_text
        return '\n\n'.join(
            fill(part, width, indent) for part in text.split('\n\n')
        )


class Command(command.Command):
    """What our commands have in common.

    :cvar examples: command lines for ``--help``, without the program's name
    """

    examples: Sequence[str] = ()

    def get_parser(self, prog_name: str) -> Any:
        parser = super().get_parser(prog_name)
        parser.formatter_class = _Help
        return parser

    def get_epilog(self) -> str:
        """Return what to say below a command's help.

        cliff would add which package the command is from, and look through
        all that are installed for it each time a command runs: half a second.
        """
        return '\n  glance-geo '.join((_EXAMPLES, *self.examples))


class _Exits(Command):
    """A command that shows something, and may end with another code than 0:
    ``take_action`` sets ``exit_code``.

    :cvar shows_elapsed: False for a command that reads from the terminal, or
        draws on it itself
    """

    app: Any
    exit_code = 0
    shows_elapsed = True

    def say(self, *lines: str) -> None:
        """Tell people what is no part of the result."""
        with progress_bars.aside():
            for line in lines:
                self.app.stderr.write(f'{printable(line)}\n')

    def say_waiting(self, reason: str) -> None:
        """Report why the command waits, also if it shows no progress bar."""
        self.say(f'Waiting: {reason}.')

    def run(self, parsed_args: Any) -> int:
        if self.shows_elapsed:
            progress_bars.show_elapsed(self.cmd_name or 'glance-geo')
        try:
            return super().run(parsed_args) or self.exit_code
        finally:
            progress_bars.clear()

    def _run_after_hooks(self, parsed_args: Any, data: Any) -> Any:
        # cliff calls this between the work and its output.
        progress_bars.clear()
        return super()._run_after_hooks(parsed_args, data)


def field_name(column: str) -> str:
    """Return the name that programs get for a column of a table."""
    return column.lower().strip().replace(' ', '_')


class Lister(_Exits, lister.Lister):
    """A list: people see its columns as "Stored bytes", programs get them as
    ``stored_bytes``.

    :ivar notes: what people are told below the table; ``take_action`` sets it
    """

    notes: Sequence[str] = ()

    def produce_output(
        self,
        parsed_args: Any,
        column_names: Sequence[str],
        data: Iterable[Sequence[Any]],
    ) -> int:
        if parsed_args.formatter != 'table':
            column_names = [field_name(name) for name in column_names]
        code = super().produce_output(
            parsed_args,
            column_names,
            [_readable(row, parsed_args.formatter) for row in data],
        )
        for note in self.notes if parsed_args.formatter == 'table' else ():
            self.app.stdout.write(
                textwrap.fill(
                    printable(note),
                    _NOTE_WIDTH,
                    subsequent_indent='  ',
                    break_on_hyphens=False,
                )
                + '\n'
            )
        return code

    def text(
        self,
        parsed_args: Any,
        column_names: Sequence[str],
        data: Iterable[Sequence[Any]],
    ) -> str:
        """Return what ``produce_output`` would write."""
        stdout, self.app.stdout = self.app.stdout, io.StringIO()
        try:
            self.produce_output(parsed_args, column_names, data)
            return str(self.app.stdout.getvalue())
        finally:
            self.app.stdout = stdout


class ShowOne(_Exits, show.ShowOne):
    """One thing, or what a command has done."""

    def produce_output(
        self,
        parsed_args: Any,
        column_names: Sequence[str],
        data: Iterable[Any],
    ) -> int:
        return super().produce_output(
            parsed_args, column_names, _readable(data, parsed_args.formatter)
        )
