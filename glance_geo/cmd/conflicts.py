# SPDX-License-Identifier: Apache-2.0
"""Commands that list and resolve concurrent changes to the same field."""

import json

from glance_geo.assembly import metadata
from glance_geo.cmd import arguments, cells, output
from glance_geo.cmd.output import Column
from glance_geo.core import errors, site_names, units
from glance_geo.operations import conflicts

_VALUE_COLUMNS = (
    'Field',
    'Site',
    'Value',
    Column('Written', 'written_at', cells.relative_time),
    'State',
)


def _make_row(sibling):
    written_at = units.moment(sibling.written * 1000)
    return (
        sibling.field,
        sibling.site,
        sibling.value,
        written_at,
        sibling.state,
    )


class ConflictsList(output.Lister):
    """List fields that several sites changed concurrently.

    Each row is one of the conflicting values. State is "current" for the value
    that users see, and "alternative" for the other values. State "displaced"
    marks a record that was moved because another site created a record with
    the same ID, or had already accepted an upload for it. Use "glance-geo
    conflicts resolve" to choose a value.

    State "undone" marks a change at this edge site that a concurrent change,
    such as a protection, forbids. Repeat the change at a core site if it is
    still needed, and remove the row with "glance-geo quarantine discard".
    """

    examples = ('conflicts list',)
    empty_message = 'There are no conflicts.'

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        return ('Kind', 'ID', *_VALUE_COLUMNS), [
            (sibling.kind, sibling.id, *_make_row(sibling))
            for sibling in (
                *conflicts.open_conflicts(records),
                *conflicts.undone_changes(records),
            )
        ]


class _RecordCommand(output.Command):
    """A command whose arguments identify an image or a namespace."""

    def add_arguments(self, parser):
        parser.add_argument(
            'id',
            metavar='IMAGE',
            help='Name or ID of the image, or with --kind namespace, the name '
            'of the metadata definition namespace',
        )
        parser.add_argument(
            '--kind',
            choices=conflicts.KINDS,
            default='image',
            help='Kind of record that has the conflict (default: %(default)s)',
        )


def _resolve_record_id(records, parsed_args):
    if parsed_args.kind != 'image':
        return parsed_args.id
    return arguments.resolve_image_id(records, parsed_args.id, records.site)


class ConflictsShow(_RecordCommand, output.Lister):
    """Show the conflicting values of one image or namespace.

    For each field, the current value, which users see, is listed first. The
    alternative values follow.
    """

    examples = ('conflicts show debian-13',)
    empty_message = 'The record has no conflicts.'

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        record_id = _resolve_record_id(records, parsed_args)
        record = conflicts.find(records, parsed_args.kind, record_id)
        return _VALUE_COLUMNS, map(_make_row, conflicts.values_of(record))


def _parse_choice(parsed_args):
    """Return the value that the arguments choose for the field."""
    if parsed_args.value is None:
        return conflicts.KeepValue(parsed_args.keep)
    try:
        return conflicts.SetValue(json.loads(parsed_args.value))
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'--value {parsed_args.value} is not valid JSON ({error}). Put a '
            f'string in double quotes, as in --value \'"text"\''
        ) from error


class ConflictsResolve(_RecordCommand, output.ShowOne):
    """Resolve a conflict by choosing one value for a field.

    The chosen value is replicated to all sites, and the other values are
    discarded.
    """

    examples = ('conflicts resolve debian-13 min_ram --keep rennes',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            'field',
            metavar='FIELD',
            help='Field or property that has the conflict, as shown by '
            '"conflicts list"',
        )
        choice = parser.add_mutually_exclusive_group(required=True)
        choice.add_argument(
            '--keep',
            metavar='SITE',
            type=site_names.parse,
            help='Keep the value that was written at the given site',
        )
        choice.add_argument(
            '--keep-current',
            action='store_true',
            help='Keep the value that users currently see',
        )
        choice.add_argument(
            '--value',
            metavar='JSON',
            help='Set the field to a new value, written as JSON. The value '
            'null removes a property.',
        )

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        record_id = _resolve_record_id(records, parsed_args)
        conflict = parsed_args.kind, record_id, parsed_args.field
        conflicts.resolve(records, *conflict, _parse_choice(parsed_args))
        return ('Kind', 'ID', 'Field'), conflict
