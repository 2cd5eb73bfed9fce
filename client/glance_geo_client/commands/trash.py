# SPDX-License-Identifier: Apache-2.0
"""Commands that list and restore deleted images."""

from glance_geo_client import api, cells
from glance_geo_client.commands import base

_COLUMNS = (
    base.Column('ID', 'id'),
    base.Column('Name', 'name'),
    base.Column('Project', 'owner'),
    base.Column('Size', 'size', cells.size),
    base.Column('Deleted By', 'deleted_by'),
    base.Column('Restorable', 'restorable'),
    base.Column('Space Used', 'stored_bytes', cells.size),
    base.Column('Expires At', 'expires_at'),
)


class ListTrash(base.Lister):
    """List deleted images that can still be restored"""

    examples = ('image trash list',)

    def take_action(self, parsed_args):
        return self.table(_COLUMNS, self.api.items('/geo/trash', 'trash'))


class RestoreTrash(base.ShowOne):
    """Restore an image from the trash under a new ID (possible only once)"""

    examples = ('image trash restore 7c1d9a52-3f0e-4b8a-9d41-6e2f5a8c0b17',)

    def add_arguments(self, parser):
        parser.add_argument(
            'id',
            metavar='<id>',
            help='ID of the deleted image, as shown by "image trash list"',
        )

    def take_action(self, parsed_args):
        path = f'/geo/trash/{api.quote_segment(parsed_args.id)}/restore'
        return self.fields(self.api.call('POST', path, json={}))
