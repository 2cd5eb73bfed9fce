# SPDX-License-Identifier: Apache-2.0
"""Commands that replicate images to sites before users need them there."""

import argparse
import contextlib
import datetime
import re
import time
from pathlib import Path

from glance_geo.assembly import local, metadata, stores
from glance_geo.cmd import cells, output
from glance_geo.cmd.output import Column
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.conf import options, store_options
from glance_geo.core import errors, site_names, units
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.user_messages import shorten
from glance_geo.operations import prefetch, prefetch_status, seeding

_DETAIL_KEYS = (
    'image',
    'name',
    'site',
    'state',
    'percent',
    'present_bytes',
    'total_bytes',
    'deadline',
    'expected_at',
    'late',
    'kept_until',
    'reachable',
    'error',
)
_TABLE_COLUMNS = (
    'Image',
    'Site',
    'State',
    Column('Progress', 'percent', cells.percent),
    Column('Present', 'present_bytes'),
    Column('Deadline', 'deadline', cells.relative_time),
    Column('Expected', 'expected_at', cells.relative_time),
)
_SEEDED_COLUMNS = (
    'Image',
    Column('Name', 'name', is_detail=True),
    'Site',
    'State',
    Column('Size', 'total_bytes', cells.size),
    Column('Added', 'added_bytes', cells.size),
    'Kept Until',
)
_MICROSECONDS = 1_000_000
_DAY_SECONDS = 86_400
_MAX_DAYS = 3650
_TIME_OF_DAY = re.compile(r'([01]?\d|2[0-3]):([0-5]\d)')
_MAX_NOTES = 20
_MAX_NAME_LENGTH = 40


def _parse_deadline(text):
    """Return a future time in microseconds since 1970.

    A time of day without a date means the next occurrence of that time.
    """
    now = datetime.datetime.fromtimestamp(time.time())
    match = _TIME_OF_DAY.fullmatch(text)
    try:
        if match is None:
            deadline = datetime.datetime.fromisoformat(text)
        else:
            deadline = now.replace(
                hour=int(match[1]), minute=int(match[2]), second=0
            )
            if deadline <= now:
                deadline += datetime.timedelta(days=1)
        seconds = int(deadline.timestamp())
    except (ValueError, OverflowError, OSError) as error:
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid time: use 06:00 or 2026-12-24T06:00 for '
            f'the local time of this node, or 2026-12-24T06:00Z for UTC'
        ) from error
    seconds_left = seconds - now.timestamp()
    if seconds_left <= 0:
        raise argparse.ArgumentTypeError(
            f'{text} is in the past: give a future time'
        )
    if seconds_left >= _MAX_DAYS * _DAY_SECONDS:
        raise argparse.ArgumentTypeError(
            f'{text} is too far in the future: give a time within '
            f'{_MAX_DAYS} days'
        )
    return seconds * _MICROSECONDS


def _parse_days(text):
    if not (text.isascii() and text.isdigit() and 0 < int(text) <= _MAX_DAYS):
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid number of days: give an integer from 1 '
            f'to {_MAX_DAYS}'
        )
    return int(text)


def _parse_sites(text):
    names = [
        site_names.parse(name.strip())
        for name in text.split(',')
        if name.strip()
    ]
    if not names:
        raise argparse.ArgumentTypeError(
            'the list of sites is empty: give at least one site name or '
            'pattern'
        )
    return names


def _parse_property(text):
    name, equals, value = text.partition('=')
    if not (name and equals):
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid property: use the form NAME=VALUE'
        )
    return name, value


def _make_request(parsed_args):
    deadline = parsed_args.by
    start = time.time_ns() // 1000 if deadline is None else deadline
    kept_until = start + parsed_args.keep * _DAY_SECONDS * _MICROSECONDS
    return PrefetchRequest(kept_until, deadline)


class _PrefetchCommand(output.Lister):
    """A command whose arguments select images and sites."""

    empty_message = 'No prefetch requests found.'

    def add_arguments(self, parser):
        parser.add_argument(
            '--image',
            action='append',
            default=[],
            help='Select the image with this name or ID; can be given more '
            'than once',
        )
        parser.add_argument(
            '--project',
            metavar='ID',
            help='Select all images of the project with this ID',
        )
        parser.add_argument(
            '--property',
            action='append',
            default=[],
            type=_parse_property,
            metavar='NAME=VALUE',
            help='Select all images that have this property value. If given '
            'more than once, an image must have all the values.',
        )
        parser.add_argument(
            '--sites',
            type=_parse_sites,
            metavar='SITE,...',
            help='Select these sites: a comma-separated list of site names, '
            'or of patterns such as "eu-*" that match site and zone names',
        )

    def _connect(self):
        conf = self.app.configuration()
        self._site = conf[options.GROUP].site_name
        self._records = metadata.records(conf)
        self._agent = local.local_agent(conf)

    def _select_images(self, parsed_args, named=()):
        """Return the selected images, or None if no option selects images.

        :param named: further names or IDs, from positional arguments
        """
        selection = (
            [*named, *parsed_args.image],
            parsed_args.project,
            dict(parsed_args.property),
        )
        if not any(selection):
            return None
        return prefetch.find_images(self._records, self._site, *selection)

    def _select_sites(self, parsed_args):
        """Return the selected sites, or None if --sites is not given."""
        if parsed_args.sites is None:
            return None
        return prefetch.find_sites(
            self._records, self._site, parsed_args.sites
        )

    def _make_poller(self, images, sites):
        """Return a function that fetches the progress of the prefetches."""
        ids = None if images is None else {image.id for image in images}

        def poll():
            prefetches, self._agent_error = prefetch_status.get_status(
                self._records, self._agent, ids, sites
            )
            return prefetch_status.mark_lost(
                self._records, self._agent, prefetches
            )

        return poll

    def _make_result(self, parsed_args, prefetches):
        if self._agent_error:
            self.report(
                f'{self._agent_error}. Showing the last report of each site.'
            )
        if parsed_args.formatter == 'table':
            self.notes = list(_format_notes(prefetches))
            return _TABLE_COLUMNS, map(_make_table_row, prefetches)
        return _DETAIL_KEYS, map(_make_detail_row, prefetches)


class Prefetch(_PrefetchCommand):
    """Replicate images to sites before users need them there.

    Without --sites, the images are replicated to this site. The sites download
    the images within their bandwidth limits, the earliest deadline first. A
    site that is down starts when it is running again. A site keeps the replica
    for --keep days. After that, the site may evict the replica when it needs
    the space.

    Run the command again to change the deadline. If an image is not allowed at
    a site, the command reports and skips that image, and exits with status 1.

    With --from-file, this node takes the data of one image from a file instead
    of the network. The site must already list the image as active. A file that
    differs from the image is rejected, and nothing is stored. If the command
    is interrupted, run it again.
    """

    examples = (
        'prefetch debian-13 --wait',
        "prefetch ubuntu-26.04 --sites 'edge-*,paris' --by 06:00",
        'prefetch debian-13 --from-file /media/usb/debian-13.qcow2',
    )

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            'images',
            metavar='IMAGE',
            nargs='*',
            help='Name or ID of an image to replicate',
        )
        parser.add_argument(
            '--from-file',
            type=Path,
            metavar='FILE',
            help="Check this file against the image's size and hash, and "
            "store it as this node's replica",
        )
        parser.add_argument(
            '--by',
            type=_parse_deadline,
            metavar='TIME',
            help='Deadline for completing the replicas, in the local time of '
            'this node: 06:00 for the next occurrence of that time, or '
            '2026-12-24T06:00 (default: as soon as possible)',
        )
        parser.add_argument(
            '--keep',
            type=_parse_days,
            default=7,
            metavar='DAYS',
            help='Days to keep the replicas, counted from the deadline or '
            'else from now (default: 7)',
        )
        parser.add_argument(
            '--wait',
            action='store_true',
            help='Wait until all replicas are complete or the deadline has '
            'passed, and exit with status 1 if a replica is incomplete. '
            'The command does not wait for an image that has no data '
            'yet, or whose data no site has.',
        )

    def take_action(self, parsed_args):
        self._connect()
        images = self._select_images(parsed_args, parsed_args.images)
        if not images:
            raise errors.ConfigurationInvalid(
                'nothing to prefetch: name an image, or select images with '
                '--project or --property'
            )
        sites = prefetch.find_sites(
            self._records, self._site, parsed_args.sites or [self._site]
        )
        if parsed_args.from_file is not None:
            return self._seed(parsed_args, images, sites)
        skipped = prefetch.request_images(
            self._records, images, sites, _make_request(parsed_args)
        )
        if skipped:
            self.exit_code = 1
            reasons = dict.fromkeys(entry.reason for entry in skipped)
            self.report(*(f'Skipped: {reason}.' for reason in reasons))
        poll = self._make_poller(images, sites)
        if not parsed_args.wait:
            return self._make_result(parsed_args, poll())
        prefetches = prefetch_status.wait(
            poll, ProgressBars(in_bytes=True), self.report_waiting
        )
        complete_count = sum(status.is_complete for status in prefetches)
        if complete_count != len(images) * len(sites):
            self.exit_code = 1
        if len(prefetches) + len(skipped) < len(images) * len(sites):
            self.report(
                'Some requests ended early: they were cancelled, their image '
                'was deleted, or their site was retired.'
            )
        return self._make_result(parsed_args, prefetches)

    def _seed(self, parsed_args, images, sites):
        """Store a file as this node's replica, and request that it is kept."""
        if len(images) != 1 or sites != [self._site]:
            raise errors.ConfigurationInvalid(
                '--from-file stores one image on this node: name exactly one '
                'image, and omit --sites'
            )
        conf, image_info = self.app.configuration(), read_image_info(images[0])
        store_name, _ = store_options.store_directory(conf)
        with contextlib.closing(stores.chunk_store(conf)) as store:
            added_bytes = seeding.Seeder(
                self._site,
                self._records,
                store,
                conf[store_name].geo_dedup_scope == 'site',
                self._agent,
                ProgressBars(in_bytes=True),
            ).seed(image_info.image, parsed_args.from_file)
        # An earlier request would make the agent download the image meanwhile.
        request = _make_request(parsed_args)
        prefetch.request_images(self._records, images, sites, request)
        return _SEEDED_COLUMNS, [
            (
                image_info.image,
                image_info.name,
                self._site,
                str(ReplicaState.COMPLETE),
                image_info.size,
                added_bytes,
                units.moment(request.until),
            )
        ]


class PrefetchList(_PrefetchCommand):
    """List prefetch requests and their progress.

    The states are the same as in "glance-geo image show". In addition,
    "excluded" means that the image is no longer allowed at the site. Expected
    is the estimated time of completion at the current transfer rate. Errors
    and missed deadlines are printed below the table.
    """

    examples = ('prefetch list', 'prefetch list --sites paris')

    def take_action(self, parsed_args):
        self._connect()
        poll = self._make_poller(
            self._select_images(parsed_args), self._select_sites(parsed_args)
        )
        return self._make_result(parsed_args, poll())


class PrefetchCancel(_PrefetchCommand):
    """Cancel prefetch requests.

    Downloads for these requests stop. Data that is already downloaded stays in
    the cache until the site needs the space. The output lists the cancelled
    requests.
    """

    examples = ('prefetch cancel --image ubuntu-26.04',)

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            '--all',
            action='store_true',
            help='Cancel the prefetch requests for all images and sites',
        )

    def take_action(self, parsed_args):
        self._connect()
        images = self._select_images(parsed_args)
        sites = self._select_sites(parsed_args)
        if images is None and sites is None and not parsed_args.all:
            raise errors.ConfigurationInvalid(
                'no prefetch requests are selected: give --image, --project, '
                '--property, --sites, or --all'
            )
        return ('Image', 'Site'), prefetch.cancel(
            self._records,
            None if images is None else [image.id for image in images],
            sites,
        )


def _format_image_name(status):
    """Return the image's name, shortened because a user has chosen it."""
    return shorten(status.name or status.image, _MAX_NAME_LENGTH)


def _format_timestamp(microseconds):
    return None if microseconds is None else units.moment(microseconds)


def _format_state(status):
    return 'excluded' if status.excluded_reason else str(status.progress.state)


def _make_detail_row(status):
    progress = status.progress
    return (
        status.image,
        status.name,
        status.site,
        _format_state(status),
        progress.percent,
        progress.present_bytes,
        progress.total_bytes,
        _format_timestamp(status.request.by),
        _format_timestamp(status.expected),
        status.is_late,
        units.moment(status.request.until),
        not status.is_unreachable,
        status.excluded_reason or progress.error,
    )


def _make_table_row(status):
    progress = status.progress
    total = progress.total_bytes
    return (
        _format_image_name(status),
        status.site,
        _format_state(status),
        progress.percent,
        None if total is None else cells.size(progress.present_bytes, total),
        _format_timestamp(status.request.by),
        _format_timestamp(status.expected),
    )


def _format_notes(prefetches):
    """Yield the problems of incomplete prefetches, at most 20 of them."""
    notes = []
    for status in prefetches:
        if status.is_complete:
            continue
        image, site = _format_image_name(status), status.site
        if status.is_unreachable:
            notes.append(
                f'{site} is unreachable: it will download the images when it '
                f'reconnects'
            )
        elif reason := status.excluded_reason or status.progress.error:
            notes.append(f'{image} at {site}: {reason}')
        if status.is_late:
            notes.append(
                f'{image} will not be at {site} by '
                f'{_format_timestamp(status.request.by)}'
            )
    notes = list(dict.fromkeys(notes))
    yield from notes[:_MAX_NOTES]
    if len(notes) > _MAX_NOTES:
        yield f'and {len(notes) - _MAX_NOTES} more: select fewer to see them'
