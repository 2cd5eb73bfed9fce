# SPDX-License-Identifier: Apache-2.0
"""Commands on what moves between this site and others."""

import dataclasses

from glance_geo.assembly import local, metadata
from glance_geo.cmd import output
from glance_geo.conf import options
from glance_geo.operations import images, transfers

_COLUMNS = (
    'Kind',
    'Name',
    'Paused since',
    'Rate',
    'Fetched bytes',
    'Given bytes',
)


def _rows(found):
    return _COLUMNS, map(dataclasses.astuple, found)


class TransferList(output.Lister):
    """List what moves between this node and other sites, and what is paused.

    Rates are those that count now, in bytes per second each way.
    """

    examples = ('transfer list',)

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        found, waiting = transfers.moving(agent)
        self.notes = [
            f'Waiting for their turn to {what}: '
            + ', '.join(f'{count} ({why})' for why, count in its.items())
            for what, its in (
                ('fetch', waiting.fetching),
                ('give', waiting.giving),
            )
            if its
        ]
        return _rows(found)


class _OfSome(output.Lister):
    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        which = parser.add_mutually_exclusive_group()
        which.add_argument('--site', help='those with one site')
        which.add_argument(
            '--image',
            help='those of an image, by its id, or its name where one image '
            'has it',
        )
        return parser

    def _image(self, wanted):
        conf = self.app.configuration()
        return images.find(
            metadata.records(conf), wanted, conf[options.GROUP].site_name
        )


class TransferPause(_OfSome):
    """Stop transfers of images at once: all, or some.

    Those under way end, also for somebody who reads. They go on with "transfer
    resume" alone, from where they stopped. Metadata is exchanged as before.
    """

    examples = ('transfer pause', 'transfer pause --site paris')

    def take_action(self, parsed_args):
        wanted = parsed_args.image
        image = None if wanted is None else self._image(wanted)
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _rows(transfers.pause(agent, parsed_args.site, image))


class TransferResume(_OfSome):
    """Let transfers go on that were paused: all, or some."""

    examples = ('transfer resume', 'transfer resume --site paris')

    def take_action(self, parsed_args):
        wanted = parsed_args.image
        image = None if wanted is None else self._image(wanted).id
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _rows(transfers.resume(agent, parsed_args.site, image))
