# SPDX-License-Identifier: Apache-2.0
"""Commands on what several sites changed at the same time."""

import datetime
import json

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.core import errors
from glance_geo.operations import conflicts


def _columns(each):
    written = datetime.datetime.fromtimestamp(
        each.written / 1000, datetime.UTC
    ).isoformat(timespec='seconds')
    return each.field, each.site, each.value, written, each.state


class ConflictsList(output.Lister):
    """List what several sites changed at the same time."""

    examples = ('conflicts list',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        return ('Kind', 'ID', 'Field', 'Site', 'Value', 'Written', 'State'), [
            (each.kind, each.id, *_columns(each))
            for each in conflicts.open_conflicts(records)
        ]


class _OnRecord(output.Command):
    """The arguments that name a record."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'id',
            metavar='ID',
            help='id of the image, or name of the namespace',
        )
        parser.add_argument('--kind', choices=conflicts.KINDS, default='image')
        return parser


class ConflictsShow(_OnRecord, output.Lister):
    """Show an image's conflicting values, the shown one first."""

    examples = ('conflicts show $IMAGE_ID',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        record = conflicts.find(records, parsed_args.kind, parsed_args.id)
        return ('Field', 'Site', 'Value', 'Written', 'State'), [
            _columns(each) for each in conflicts.values_of(record)
        ]


def _choice(parsed_args):
    """Return which value the field is to have."""
    if parsed_args.value is None:
        return conflicts.Choice(parsed_args.keep)
    try:
        return conflicts.Other(json.loads(parsed_args.value))
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'--value {parsed_args.value} is no JSON (text needs quotes: '
            f'\'"text"\'): {error}'
        ) from error


class ConflictsResolve(_OnRecord, output.ShowOne):
    """End a conflict: one value stays, at every site."""

    examples = ('conflicts resolve $IMAGE_ID name --keep rennes',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'field', metavar='FIELD', help='as "conflicts list" names it'
        )
        which = parser.add_mutually_exclusive_group(required=True)
        which.add_argument(
            '--keep',
            metavar='SITE',
            help='keep the value written at this site',
        )
        which.add_argument(
            '--keep-current',
            action='store_true',
            help='keep the value that is shown now',
        )
        which.add_argument(
            '--value',
            metavar='JSON',
            help='another value, as JSON; null takes a property away',
        )
        return parser

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        named = parsed_args.kind, parsed_args.id, parsed_args.field
        conflicts.resolve(records, *named, _choice(parsed_args))
        return ('kind', 'id', 'settled'), named
