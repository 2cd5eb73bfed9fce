# SPDX-License-Identifier: Apache-2.0
"""Commands that list, pause and resume image data transfers between sites."""

from glance_geo_client import cells, site_names
from glance_geo_client.commands import base

_COLUMNS = (
    base.Column('Kind', 'kind'),
    base.Column('Name', 'name'),
    base.Column('Paused Since', 'paused_since'),
    base.Column('Rate Limit', 'rate_limit'),
    base.Column('Received', 'received_bytes', cells.size),
    base.Column('Sent', 'sent_bytes', cells.size),
)


class ListTransfer(base.Lister):
    """List image data traffic with other sites, bandwidth limits and pauses"""

    examples = ('image transfer list',)

    def take_action(self, parsed_args):
        transfers = self.api.items('/geo/transfers', 'transfers')
        return self.table(_COLUMNS, transfers)


class _TransferControl(base.Command):
    path: str

    def add_arguments(self, parser):
        filters = parser.add_mutually_exclusive_group()
        filters.add_argument(
            '--site',
            metavar='<site>',
            type=site_names.from_region,
            help='Apply only to transfers to and from this site',
        )
        filters.add_argument(
            '--image',
            metavar='<image>',
            help='Apply only to transfers of this image (name or ID)',
        )

    def take_action(self, parsed_args):
        body = {}
        if parsed_args.site is not None:
            body['site'] = parsed_args.site
        if parsed_args.image is not None:
            body['image'] = self.api.image_id(parsed_args.image)
        self.api.call('POST', self.path, json=body)


class PauseTransfer(_TransferControl):
    """Pause a site's image data transfers; metadata is still replicated"""

    examples = ('image transfer pause', 'image transfer pause --site rennes')
    path = '/geo/transfers/pause'


class ResumeTransfer(_TransferControl):
    """Resume paused image data transfers"""

    examples = ('image transfer resume', 'image transfer resume --site rennes')
    path = '/geo/transfers/resume'
