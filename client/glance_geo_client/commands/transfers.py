# SPDX-License-Identifier: Apache-2.0
"""Commands on the image data that a site exchanges with others."""

from glance_geo_client import cells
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
    """List what a site exchanges with others, and what is paused"""

    examples = ('image transfer list',)

    def take_action(self, parsed_args):
        found = self.api.items('/geo/transfers', 'transfers')
        return self.table(_COLUMNS, found)


class _Switch(base.Command):
    path: str

    def add_arguments(self, parser):
        only = parser.add_mutually_exclusive_group()
        only.add_argument(
            '--site', metavar='<site>', help='Only with this other site'
        )
        only.add_argument(
            '--image', metavar='<image>', help='Only of this one (name or ID)'
        )

    def take_action(self, parsed_args):
        body = {}
        if parsed_args.site is not None:
            body['site'] = parsed_args.site
        if parsed_args.image is not None:
            body['image'] = self.api.image_id(parsed_args.image)
        self.api.call('POST', self.path, json=body)


class PauseTransfer(_Switch):
    """Pause a site's transfers of image data; metadata still flows"""

    examples = ('image transfer pause', 'image transfer pause --site rennes')
    path = '/geo/transfers/pause'


class ResumeTransfer(_Switch):
    """Resume transfers that were paused"""

    examples = ('image transfer resume', 'image transfer resume --site rennes')
    path = '/geo/transfers/resume'
