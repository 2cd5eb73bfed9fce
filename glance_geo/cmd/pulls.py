# SPDX-License-Identifier: Apache-2.0
"""Commands that list and retry this node's pulls, and evict its replicas."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.operations import images, pulls

_COLUMNS = (
    'Image',
    'State',
    Column('Progress', 'percent', cells.percent),
    Column('Present', 'present_bytes', cells.size, is_detail=True),
    Column('Total', 'total_bytes', cells.size, is_detail=True),
    Column('ETA', 'seconds_left', cells.duration, is_detail=True),
    Column('Since', 'since', cells.relative_time),
    Column('Next Attempt', 'next_attempt', cells.relative_time),
    Column('Error', 'error', is_detail=True),
)


def _find_image_id(conf, name_or_id):
    site = conf[options.GROUP].site_name
    return images.find(metadata.records(conf), name_or_id, site).id


class PullList(output.Lister):
    """List this node's unfinished image downloads.

    A pull is the download of a replica from other sites. The list has every
    pull that this node has attempted and not yet completed. The last error of
    each pull is printed below the table.
    """

    examples = ('pull list', 'pull list --failed')
    empty_message = 'No pulls found.'

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--failed',
            action='store_true',
            help='List only pulls that failed or lack the free space',
        )
        return parser

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        unfinished = list(pulls.list_pulls(agent, parsed_args.failed))
        self.notes = [
            f'{pull.image}: {pull.error}' for pull in unfinished if pull.error
        ]
        return _COLUMNS, map(dataclasses.astuple, unfinished)


class PullRetry(output.ShowOne):
    """Retry this node's failed image downloads now.

    The agent retries a failed pull automatically, after a delay that grows
    with each failure. Use this command to skip the delay after you have fixed
    the cause.
    """

    examples = ('pull retry', 'pull retry debian-13')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'image',
            metavar='IMAGE',
            nargs='?',
            help='Name or ID of the image to retry (default: all images)',
        )
        return parser

    def take_action(self, parsed_args):
        conf, image = self.app.configuration(), parsed_args.image
        image_id = None if image is None else _find_image_id(conf, image)
        return ('Retried',), (pulls.retry(local.local_agent(conf), image_id),)


class ImageEvict(output.ShowOne):
    """Remove this node's cached replica of an image.

    The image is downloaded again when a user reads it at this site. The
    command fails if the placement policy requires a replica here, or if too
    few other sites commit to keeping their replicas. No option overrides these
    checks.
    """

    examples = ('image evict debian-13',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'image', metavar='IMAGE', help='Name or ID of the image to evict'
        )
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        image_id = _find_image_id(conf, parsed_args.image)
        stored_bytes = pulls.evict(local.local_agent(conf), image_id)
        columns = ('Image', Column('Stored', 'stored_bytes', cells.size))
        return columns, (image_id, stored_bytes)
