# SPDX-License-Identifier: Apache-2.0
"""Commands on the copies of this node: those on their way, and evicting."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.conf import options
from glance_geo.operations import images, pulls

_IMAGE = 'id of an image, or its name where one image has it'
_COLUMNS = (
    'Image',
    'State',
    'Percent',
    'Held bytes',
    'Wanted bytes',
    'Seconds left',
    'Since',
    'Next attempt',
    'Error',
)


def _id_of(conf, wanted):
    site = conf[options.GROUP].site_name
    return images.find(metadata.records(conf), wanted, site).id


class PullList(output.Lister):
    """List the images that this node has tried to fetch and does not have yet,
    and why they failed."""

    examples = ('pull list --failed',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            '--failed',
            action='store_true',
            help='only those that failed, or do not fit',
        )
        return parser

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        found = list(pulls.under_way(agent, parsed_args.failed))
        if parsed_args.formatter != 'table':
            return _COLUMNS, map(dataclasses.astuple, found)
        self.notes = [
            f'{its.image}: {its.error}' for its in found if its.error
        ]
        return ('Image', 'State', '%', 'Since', 'Next attempt'), [
            (
                its.image,
                its.state,
                its.percent,
                its.since,
                its.next_attempt or '',
            )
            for its in found
        ]


class PullRetry(output.ShowOne):
    """Try failed pulls again now, without waiting for their next attempt."""

    examples = ('pull retry', 'pull retry debian-13')

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'image',
            metavar='IMAGE',
            nargs='?',
            help=f'{_IMAGE} (default: all)',
        )
        return parser

    def take_action(self, parsed_args):
        conf, wanted = self.app.configuration(), parsed_args.image
        image = None if wanted is None else _id_of(conf, wanted)
        return ('retried',), (pulls.retry(local.local_agent(conf), image),)


class ImageEvict(output.ShowOne):
    """Give up this node's copy of an image; it comes again when it is read.

    The copy goes only if placement does not want it here, and enough other
    sites promise to keep theirs. Nothing overrides that.
    """

    examples = ('image evict debian-13',)

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('image', metavar='IMAGE', help=_IMAGE)
        return parser

    def take_action(self, parsed_args):
        conf = self.app.configuration()
        image = _id_of(conf, parsed_args.image)
        stored = pulls.evict(local.local_agent(conf), image)
        return ('image', 'stored_bytes'), (image, stored)
