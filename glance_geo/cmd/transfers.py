# SPDX-License-Identifier: Apache-2.0
"""Commands that list, pause, resume and retry transfers of image data."""

import dataclasses

from oslo_utils import uuidutils

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.conf import options
from glance_geo.core import errors, site_names
from glance_geo.operations import images, pulls, transfers

_COLUMNS = (
    'Kind',
    'Name',
    Column('Paused Since', 'paused_since', cells.relative_time),
    Column('Rate Limit', 'rate_limit', cells.rate),
    Column('Received', 'received_bytes', cells.size),
    Column('Sent', 'sent_bytes', cells.size),
)
_DOWNLOAD_COLUMNS = (
    'State',
    Column('Progress', 'percent', cells.percent),
    Column('Present', 'present_bytes', cells.size, is_detail=True),
    Column('Total', 'total_bytes', cells.size, is_detail=True),
    Column('ETA', 'seconds_left', cells.duration, is_detail=True),
    Column('Since', 'since', cells.relative_time, is_detail=True),
    Column(
        'Next Attempt', 'next_attempt', cells.relative_time, is_detail=True
    ),
    Column('Error', 'error', is_detail=True),
)


def _make_result(entries):
    return _COLUMNS, map(dataclasses.astuple, entries)


def _find_image(conf, name_or_id):
    site = conf[options.GROUP].site_name
    return images.find(metadata.records(conf), name_or_id, site)


def _join_downloads(entries, downloads):
    """Yield a row for each entry or download; an image has only one row."""
    by_image = {
        pull.image: dataclasses.astuple(pull)[1:] for pull in downloads
    }
    no_download = (None,) * len(_DOWNLOAD_COLUMNS)
    for entry in entries:
        image = entry.name if entry.kind == 'image' else None
        yield dataclasses.astuple(entry) + by_image.pop(image, no_download)
    for image, download in by_image.items():
        entry = transfers.TransferSummary('image', image, None)
        yield dataclasses.astuple(entry) + download


class TransferList(output.Lister):
    """List traffic, bandwidth limits and unfinished downloads.

    The table has a row for all sites together, rows for single sites, and a
    row for each image that is paused or that this node has not finished
    downloading. The last error of each download is printed below the table.

    Rate Limit is the bandwidth limit that currently applies in each direction,
    or "-" if there is no limit. Received and Sent count the image data of this
    node since its agent started.
    """

    examples = ('transfer list', 'transfer list --failed')
    empty_message = 'No downloads have failed.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--failed',
            action='store_true',
            help='List only downloads that failed or lack the free space',
        )

    def take_action(self, parsed_args):
        agent = local.local_agent(self.app.configuration(with_glance=False))
        entries, waiting = transfers.list_transfers(agent)
        downloads = list(pulls.list_pulls(agent, parsed_args.failed))
        if parsed_args.failed:
            failed = {('image', pull.image) for pull in downloads}
            entries = [e for e in entries if (e.kind, e.name) in failed]
        self.notes = [
            f'{pull.image}: {pull.error}' for pull in downloads if pull.error
        ] + [
            f'Transfers waiting for bandwidth to {direction}: '
            + ', '.join(
                f'{count} ({priority})' for priority, count in counts.items()
            )
            for direction, counts in zip(
                ('receive', 'send'), dataclasses.astuple(waiting), strict=True
            )
            if counts
        ]
        return _COLUMNS + _DOWNLOAD_COLUMNS, _join_downloads(
            entries, downloads
        )


class TransferRetry(output.ShowOne):
    """Retry this node's failed image downloads now.

    The agent retries a failed download automatically, after a delay that grows
    with each failure. Use this command to skip the delay after you have fixed
    the cause.
    """

    examples = ('transfer retry', 'transfer retry --image debian-13')

    def add_arguments(self, parser):
        parser.add_argument(
            '--image',
            help='Retry only the download of this image (name or ID)',
        )

    def take_action(self, parsed_args):
        conf, image = self.app.configuration(), None
        if parsed_args.image is not None:
            image = _find_image(conf, parsed_args.image).id
        return ('Retried',), (pulls.retry(local.local_agent(conf), image),)


class _TransferCommand(output.Lister):
    """A command that applies to all transfers, or to those of a site or image.

    :cvar verb: the action, for the help of the arguments
    """

    verb = ''
    empty_message = 'No transfers are paused.'

    def add_arguments(self, parser):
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

    def _find_image(self, name_or_id):
        return _find_image(self.app.configuration(), name_or_id)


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
    continues from the point where it stopped. A pause also ends when its
    image is deleted or its site is retired.
    """

    examples = ('transfer resume', 'transfer resume --site paris')
    verb = 'Resume'

    def take_action(self, parsed_args):
        name_or_id = parsed_args.image
        image = None if name_or_id is None else self._find_id(name_or_id)
        agent = local.local_agent(self.app.configuration(with_glance=False))
        return _make_result(transfers.resume(agent, parsed_args.site, image))

    def _find_id(self, name_or_id):
        """Return an image's ID, even if the image no longer exists."""
        try:
            return self._find_image(name_or_id).id
        except errors.ConfigurationInvalid:
            if not uuidutils.is_uuid_like(name_or_id):
                raise
            return name_or_id
