# SPDX-License-Identifier: Apache-2.0
"""Commands on fields that several sites changed at the same time."""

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


def _new_value(text):
    try:
        return {'value': json.loads(text)}
    except ValueError:
        raise argparse.ArgumentTypeError(
            f'{text} is not JSON: write a text as \'"{text}"\''
        )


class ListConflict(base.Lister):
    """List fields that have several values, a row for each value"""

    examples = ('image conflict list', 'image conflict list --image ubuntu')

    def add_arguments(self, parser):
        only = parser.add_mutually_exclusive_group()
        only.add_argument('--kind', choices=_KINDS, help='Only of this kind')
        only.add_argument(
            '--image', metavar='<image>', help='Only of this one (name or ID)'
        )

    def take_action(self, parsed_args):
        query = {'kind': parsed_args.kind}
        if parsed_args.image:
            image = self.api.image_id(parsed_args.image)
            query = {'kind': 'image', 'id': image}
        found = self.api.items('/geo/conflicts', 'conflicts', **query)
        return self.table(
            _COLUMNS,
            [{**each, **value} for each in found for value in each['values']],
        )


class ResolveConflict(base.Command):
    """Give a field that has several values one value, at all sites"""

    examples = (
        'image conflict resolve ubuntu name --keep rennes',
        'image conflict resolve ubuntu min_ram --value 2048',
    )

    def add_arguments(self, parser):
        parser.add_argument(
            'id', metavar='<resource>', help='Image (name or ID), or namespace'
        )
        parser.add_argument(
            'field', metavar='<field>', help='As "image conflict list" has it'
        )
        parser.add_argument(
            '--kind', choices=_KINDS, default='image', help='Default: image'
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
            help='Keep the value that users see now',
        )
        choice.add_argument(
            '--value',
            dest='choice',
            type=_new_value,
            metavar='<json>',
            help='Set another value',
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
