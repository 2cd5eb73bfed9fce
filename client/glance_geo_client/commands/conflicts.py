# SPDX-License-Identifier: Apache-2.0
"""Commands for conflicts: fields that several sites changed concurrently."""

import argparse
import json

from glance_geo_client.commands import base

_KINDS = ('image', 'namespace')
_COLUMNS = (
    base.Column('Kind', 'kind'),
    base.Column('ID', 'id'),
    base.Column('Field', 'field'),
    base.Column('Site', 'site'),
    base.Column('Value', 'value'),
    base.Column('Written At', 'written_at'),
    base.Column('State', 'state'),
)


def _parse_value(text):
    try:
        return {'value': json.loads(text)}
    except ValueError:
        raise argparse.ArgumentTypeError(
            f'{text} is not valid JSON: quote a string as \'"{text}"\''
        )


class ListConflict(base.Lister):
    """List metadata conflicts, with one row for each conflicting value"""

    examples = ('image conflict list', 'image conflict list --image ubuntu')

    def add_arguments(self, parser):
        filters = parser.add_mutually_exclusive_group()
        filters.add_argument(
            '--kind',
            choices=_KINDS,
            help='List only conflicts of this resource type',
        )
        filters.add_argument(
            '--image',
            metavar='<image>',
            help='List only conflicts of this image (name or ID). Required '
            'unless you are an administrator',
        )

    def take_action(self, parsed_args):
        query = {'kind': parsed_args.kind}
        if parsed_args.image:
            image = self.api.image_id(parsed_args.image)
            query = {'kind': 'image', 'id': image}
        conflicts = self.api.items('/geo/conflicts', 'conflicts', **query)
        return self.table(
            _COLUMNS,
            [
                {**conflict, **value}
                for conflict in conflicts
                for value in conflict['values']
            ],
        )


class ResolveConflict(base.Command):
    """Resolve a metadata conflict by choosing one value for all sites"""

    examples = (
        'image conflict resolve ubuntu name --keep rennes',
        'image conflict resolve ubuntu min_ram --value 2048',
    )

    def add_arguments(self, parser):
        parser.add_argument(
            'id',
            metavar='<resource>',
            help='Image (name or ID) or metadata namespace that has the '
            'conflict',
        )
        parser.add_argument(
            'field',
            metavar='<field>',
            help='Field in conflict, as shown by "image conflict list"',
        )
        parser.add_argument(
            '--kind',
            choices=_KINDS,
            default='image',
            help='Type of the resource (default: image)',
        )
        choice = parser.add_mutually_exclusive_group(required=True)
        choice.add_argument(
            '--keep',
            dest='choice',
            type=lambda site: {'keep': site},
            metavar='<site>',
            help='Keep the value that this site wrote',
        )
        choice.add_argument(
            '--keep-current',
            dest='choice',
            action='store_const',
            const={'keep_current': True},
            help='Keep the value that users currently see',
        )
        choice.add_argument(
            '--value',
            dest='choice',
            type=_parse_value,
            metavar='<json>',
            help='Set the field to this new value, given as JSON',
        )

    def take_action(self, parsed_args):
        kind, name = parsed_args.kind, parsed_args.id
        body = {
            'kind': kind,
            'id': self.api.image_id(name) if kind == 'image' else name,
            'field': parsed_args.field,
            **parsed_args.choice,
        }
        self.api.call('POST', '/geo/conflicts/resolve', json=body)
