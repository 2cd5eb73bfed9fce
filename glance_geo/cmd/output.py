# SPDX-License-Identifier: Apache-2.0
"""Base classes of the commands, which turn a result into output.

A command returns columns and raw values. A table shows the headings and the
formatted values. All other formats, such as ``-f json``, have the keys of the
columns and the raw values.
"""

import argparse
import copy
import io
import sys
import textwrap
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple, NoReturn

from cliff import command, lister, show

from glance_geo.cmd import cells, progress_bars
from glance_geo.cmd.console import format_error, printable

_NOTE_WIDTH = 100
_MAX_NAMES = 10
_EXAMPLES_HEADING = 'examples:'
_OUTPUT_OPTIONS = '-f FORMAT, -c COLUMN and others: see "glance-geo --help"'
_ESCAPING_FORMATS = ('json', 'yaml')
_USAGE_ERROR = 2


def format_names(names: Sequence[str]) -> str:
    """Join the first ten names with commas; add ``...`` if there are more."""
    suffix = ', ...' if len(names) > _MAX_NAMES else ''
    return ', '.join(names[:_MAX_NAMES]) + suffix


def format_count(count: int, noun: str) -> str:
    """Return a count and a regular noun, as in ``1 image`` or ``2 images``."""
    return f'{count} {noun}{"" if count == 1 else "s"}'


class Column(NamedTuple):
    """Describes how a command prints one column or field of its result.

    :ivar heading: the name in a table
    :ivar key: the name in all other output formats, such as JSON
    :ivar formatter: returns the table text of a value
    :ivar is_detail: a table omits the column unless the ``-c`` option selects
        it
    """

    heading: str
    key: str
    formatter: cells.Formatter = cells.text
    is_detail: bool = False


def _to_key(heading: str) -> str:
    return heading.lower().strip().replace(' ', '_')


def to_columns(columns: Iterable[Column | str]) -> list[Column]:
    """Convert the output columns of a command to ``Column`` objects.

    A string is used as the column's table heading. Its key, the name in other
    formats such as JSON, is the heading in lower case, with underscores
    instead of spaces. ``Column`` objects are returned unchanged.
    """
    return [
        Column(column, _to_key(column)) if isinstance(column, str) else column
        for column in columns
    ]


def _to_cell(value: Any, column: Column, output_format: str) -> cells.Cell:
    if isinstance(value, cells.Cell):
        return value
    if isinstance(value, str) and output_format not in _ESCAPING_FORMATS:
        # A line break stays inside a table cell, but would forge a row in the
        # other formats.
        value = printable(value, multiline=output_format == 'table')
    return cells.Cell(value, column.formatter)


def _prepare(
    parsed_args: Any,
    columns: Iterable[Column | str],
    rows: Iterable[Iterable[Any]],
) -> tuple[Any, list[str], list[list[cells.Cell]]]:
    """Return the arguments, column names and rows to pass to cliff.

    ``-c`` and ``--sort-column`` accept a heading or a key in every format, so
    their values are translated to the names that the chosen format uses.
    """
    specs = to_columns(columns)
    is_table = parsed_args.formatter == 'table'
    names = [spec.heading if is_table else spec.key for spec in specs]
    aliases = {
        alias: name
        for spec, name in zip(specs, names, strict=True)
        for alias in (_to_key(spec.heading), spec.key)
    }
    arguments = copy.copy(parsed_args)
    for option in ('columns', 'sort_columns'):
        chosen = getattr(parsed_args, option, ())
        setattr(
            arguments,
            option,
            [aliases.get(_to_key(name), name) for name in chosen],
        )
    if is_table and not arguments.columns:
        arguments.columns = [
            spec.heading for spec in specs if not spec.is_detail
        ]
    cell_rows = [
        [
            _to_cell(value, spec, parsed_args.formatter)
            for value, spec in zip(row, specs, strict=True)
        ]
        for row in rows
    ]
    return arguments, names, cell_rows


class _HelpFormatter(argparse.HelpFormatter):
    """Wraps each paragraph separately, and does not wrap the examples."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        if text.startswith(_EXAMPLES_HEADING):
            return text
        return '\n\n'.join(
            textwrap.fill(
                ' '.join(paragraph.split()),
                width,
                initial_indent=indent,
                subsequent_indent=indent,
                break_on_hyphens=False,
            )
            for paragraph in text.split('\n\n')
        )


def use_plain_errors(parser: Any) -> None:
    """Make an argument parser report usage errors as ``Error: ...``."""

    def exit_with_error(message: str) -> NoReturn:
        advice = f'Run "{parser.prog} --help" for usage and examples.'
        print(format_error(message), advice, sep='\n', file=sys.stderr)
        raise SystemExit(_USAGE_ERROR)

    parser.error = exit_with_error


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
    """Base class of all ``glance-geo`` commands.

    The docstring of a subclass is its ``--help`` text, and the first line is
    its summary in the list of commands.

    :cvar examples: command lines for ``--help``, without ``glance-geo``
    """

    examples: Sequence[str] = ()

    def get_parser(self, prog_name: str) -> Any:
        parser = super().get_parser(prog_name)
        parser.formatter_class = _HelpFormatter
        use_plain_errors(parser)
        _hide_output_options(parser)
        self.add_arguments(parser)
        return parser

    def add_arguments(self, parser: Any) -> None:
        """Add the command's own arguments to its parser."""

    def get_epilog(self) -> str:
        """Return the examples, which ``--help`` prints after the options.

        cliff's version also names the package that provides the command. That
        search takes half a second each time a command runs.
        """
        return '\n  glance-geo '.join((_EXAMPLES_HEADING, *self.examples))


class _ResultCommand(Command):
    """A command that prints a result and shows progress while it works.

    :ivar exit_code: the exit status, which ``take_action`` may set
    :cvar shows_elapsed: False for a command that reads from the terminal, or
        draws on the terminal itself
    """

    app: Any
    exit_code = 0
    shows_elapsed = True

    def report(self, *lines: str) -> None:
        """Write messages that are not part of the result to standard error."""
        with progress_bars.suspended():
            for line in lines:
                self.app.stderr.write(f'{printable(line)}\n')

    def report_waiting(self, reason: str) -> None:
        """Write the reason why the command is waiting to standard error."""
        self.report(f'Waiting: {reason}.')

    def run(self, parsed_args: Any) -> int:
        if self.shows_elapsed:
            progress_bars.show_elapsed(self.cmd_name or 'glance-geo')
        try:
            return super().run(parsed_args) or self.exit_code
        finally:
            progress_bars.clear()

    def _run_after_hooks(self, parsed_args: Any, data: Any) -> Any:
        # cliff calls this method after the work and before the output.
        progress_bars.clear()
        return super()._run_after_hooks(parsed_args, data)


class Lister(_ResultCommand, lister.Lister):
    """A command whose result is a list.

    ``take_action`` returns the columns, each a ``Column`` or a heading, and
    the rows of raw values.

    :cvar empty_message: printed instead of a table that has no rows
    :ivar notes: lines to print below the table, which ``take_action`` may set
    """

    empty_message = 'The list is empty.'
    notes: Sequence[str] = ()

    def produce_output(
        self,
        parsed_args: Any,
        column_names: Sequence[Any],
        data: Iterable[Sequence[Any]],
    ) -> int:
        arguments, names, rows = _prepare(parsed_args, column_names, data)
        if arguments.formatter != 'table':
            return super().produce_output(arguments, names, rows)
        if rows or arguments.print_empty:
            super().produce_output(arguments, names, rows)
        else:
            self._write_note(self.empty_message)
        for note in self.notes:
            self._write_note(note)
        return 0

    def _write_note(self, note: str) -> None:
        wrapped = textwrap.fill(
            printable(note),
            _NOTE_WIDTH,
            subsequent_indent='  ',
            break_on_hyphens=False,
        )
        self.app.stdout.write(f'{wrapped}\n')

    def render(
        self,
        parsed_args: Any,
        columns: Sequence[Column | str],
        rows: Iterable[Sequence[Any]],
    ) -> str:
        """Format rows as the command would print them, and return the text.

        :param parsed_args: the command-line options, which select the output
            format
        :param columns: the column definitions or plain headings
        :param rows: the raw values of each row, in the order of ``columns``
        """
        stdout, self.app.stdout = self.app.stdout, io.StringIO()
        try:
            self.produce_output(parsed_args, columns, rows)
            return str(self.app.stdout.getvalue())
        finally:
            self.app.stdout = stdout


class ShowOne(_ResultCommand, show.ShowOne):
    """A command whose result is one object, or a summary of its work.

    ``take_action`` returns the fields, each a ``Column`` or a heading, and
    their raw values.
    """

    def produce_output(
        self,
        parsed_args: Any,
        column_names: Sequence[Any],
        data: Iterable[Any],
    ) -> int:
        arguments, names, (row,) = _prepare(parsed_args, column_names, [data])
        return super().produce_output(arguments, names, row)
