# SPDX-License-Identifier: Apache-2.0
"""Commands that list, pause and resume transfers of image data."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.core import site_names
from glance_geo.operations import images, transfers

_COLUMNS = (
    'Kind',
    'Name',
    Column('Paused Since', 'paused_since', cells.relative_time),
    Column('Rate Limit', 'rate_limit', cells.rate),
    Column('Received', 'received_bytes', cells.size),
    Column('Sent', 'sent_bytes', cells.size),
)


def _make_result(entries):
    return _COLUMNS, map(dataclasses.astuple, entries)


class TransferList(output.Lister):
    """List traffic, bandwidth limits and paused transfers.

    The table has a row for all sites together, and rows for single sites and
    for paused images. Rate Limit is the bandwidth limit that currently applies
    in each direction, or "-" if there is no limit. Received and Sent count the
    image data of this node since its agent started.
    """

    examples = ('transfer list',)
    empty_message = 'There are no transfers.'

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        entries, waiting = transfers.list_transfers(agent)
        self.notes = [
            f'Transfers waiting for bandwidth to {direction}: '
            + ', '.join(
                f'{count} ({priority})' for priority, count in counts.items()
            )
            for direction, counts in zip(
                ('receive', 'send'), dataclasses.astuple(waiting), strict=True
            )
            if counts
        ]
        return _make_result(entries)


class _TransferCommand(output.Lister):
    """A command that applies to all transfers, or to those of a site or image.

    :cvar verb: the action, for the help of the arguments
    """

    verb = ''
    empty_message = 'No transfers are paused.'

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        selection = parser.add_mutually_exclusive_group()
        selection.add_argument(
            '--site',
            type=site_names.parse,
            help=f'{self.verb} only transfers to and from this site',
        )
        selection.add_argument(
            '--image',
            help=f'{self.verb} only transfers of this image (name or ID)',
        )
        return parser

    def _find_image(self, name_or_id):
        conf = self.app.configuration()
        return images.find(
            metadata.records(conf), name_or_id, conf[options.GROUP].site_name
        )


class TransferPause(_TransferCommand):
    """Pause transfers of image data.

    Without --site or --image, all transfers are paused. Running transfers stop
    immediately, including those that a user's download is waiting for. They
    stay paused until you run "glance-geo transfer resume". Metadata
    replication is not affected.
    """

    examples = ('transfer pause', 'transfer pause --site paris')
    verb = 'Pause'

    def take_action(self, parsed_args):
        name_or_id = parsed_args.image
        image = None if name_or_id is None else self._find_image(name_or_id)
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _make_result(transfers.pause(agent, parsed_args.site, image))


class TransferResume(_TransferCommand):
    """Resume paused transfers of image data.

    Without --site or --image, all paused transfers are resumed. Each transfer
    continues from the point where it stopped.
    """

    examples = ('transfer resume', 'transfer resume --site paris')
    verb = 'Resume'

    def take_action(self, parsed_args):
        name_or_id = parsed_args.image
        image = None if name_or_id is None else self._find_image(name_or_id).id
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _make_result(transfers.resume(agent, parsed_args.site, image))
