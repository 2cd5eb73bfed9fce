# SPDX-License-Identifier: Apache-2.0
"""The command that recovers from a compromised edge site."""

import argparse
import datetime

from glance_geo.assembly import local, metadata
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.arguments import add_site_argument
from glance_geo.cmd.output import Column, format_count
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.core import units
from glance_geo.core.records import limits
from glance_geo.core.user_messages import describe_record
from glance_geo.operations import site_revert
from glance_geo.operations.live_data import LiveDataFinder

_COLUMNS = (
    'Record',
    'Name',
    Column('Received', 'received_at', cells.relative_time),
    'Outcome',
    'Fields',
    Column('Trashed As', 'trashed_as'),
)


def _parse_since(text):
    """Convert an ISO 8601 time, by default in UTC, to microseconds."""
    try:
        since = datetime.datetime.fromisoformat(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid time: use 2026-12-17 or '
            f'2026-12-17T08:30, in UTC'
        ) from error
    if since.tzinfo is None:
        since = since.replace(tzinfo=datetime.UTC)
    return round(since.timestamp() * 1_000_000)


class SiteRevert(output.Lister):
    """Retire a compromised edge site and revert its changes.

    Run this command at a core site. It revokes the keys of the edge site,
    restores the images that the site deleted, returns the fields that the site
    changed to their previous values, and deletes the images that the site
    created. Values that other sites wrote later are kept.

    The agent also reverts the site's changes that arrive later from
    disconnected sites. The command is safe to run again, for example with an
    earlier time. It exits with status 1 if a record could not be reverted, or
    if the remaining sites lack the data of a deleted image.
    """

    examples = (
        'site revert lyon --since 2026-12-17T08:30 --dry-run',
        'site revert lyon --since 2026-12-17T08:30',
    )
    empty_message = 'The site has no changes to revert.'
    shows_elapsed = False

    def add_arguments(self, parser):
        add_site_argument(parser, 'Name of the compromised site')
        parser.add_argument(
            '--since',
            type=_parse_since,
            required=True,
            metavar='TIME',
            help='Revert the changes that this site received at or after '
            'this UTC time, such as 2026-12-17T08:30',
        )
        parser.add_argument(
            '--dry-run',
            action='store_true',
            help='List the records that would be reverted, and change nothing',
        )
        parser.add_argument(
            '--keep-site',
            action='store_true',
            help='Do not retire the site, for example after a faulty script '
            'ran there',
        )
        confirmation.add_argument(parser)

    def take_action(self, parsed_args):
        conf, site = self.app.configuration(), parsed_args.site
        operation = site_revert.SiteRevert(
            metadata.records(conf),
            site,
            parsed_args.since,
            parsed_args.keep_site,
            LiveDataFinder(local.local_agent(conf)),
            local.reachable_nodes(conf),
        )
        report = operation.preview(ProgressBars())
        summary = 'This was a dry run. Nothing was changed.'
        if not parsed_args.dry_run:
            confirmation.confirm(
                self.app, parsed_args, _describe(parsed_args, report)
            )
            report = operation.run(ProgressBars())
            summary = (
                f'The keys of site {site} were not revoked.'
                if parsed_args.keep_site
                else f'Site {site} is retired, and its keys are revoked.'
            )
        self.notes = [*_format_notes(site, report), summary]
        self.exit_code = int(any(row.error for row in report.records))
        return _COLUMNS, [
            (
                describe_record(row.key),
                row.after.get('name'),
                units.moment(row.received_at),
                str(row.outcome),
                _changed_fields(row) if row.outcome == 'reverted' else [],
                row.trashed_as,
            )
            for row in report.records
        ]


def _describe(parsed_args, report):
    site = parsed_args.site
    deleted = sum(row.outcome == 'deleted' for row in report.records)
    return (
        f'This reverts {format_count(len(report.records) - deleted, "record")}'
        f' at all sites, and deletes {format_count(deleted, "record")} that '
        f'site {site} created.'
        + ('' if parsed_args.keep_site else f' Site {site} will be retired.')
    )


def _changed_fields(row):
    return sorted(
        limits.display_name(name)
        for name in {*row.before, *row.after} - {'updated_at'}
        if row.before.get(name) != row.after.get(name)
    )


def _format_notes(site, report):
    if report.expired_before:
        yield (
            f'Changes received before {units.moment(report.expired_before)} '
            'are no longer logged, and cannot be reverted.'
        )
    for row in report.records:
        if row.error:
            key = cells.Cell(describe_record(row.key)).human_readable()
            yield f'Cannot revert {key}: {row.error}.'
        elif row.trashed_as:
            key = cells.Cell(describe_record(row.key)).human_readable()
            yield (
                f'The data that site {site} uploaded to {key} is not trusted, '
                f'so the revert moves it to the trash as {row.trashed_as}. '
            ) + (
                f'To use it, run "glance-geo trash restore {row.trashed_as}".'
                if row.is_restorable
                else 'No remaining site reports all of that data.'
            )
    explained = {
        row.key
        for row in report.records
        if row.outcome == 'deleted' or row.error or row.trashed_as
    }
    for replica in report.lost:
        if f'image/{replica.image}' in explained:
            continue
        image = cells.Cell(f'{replica.image} ({replica.name})')
        yield (
            f'Only site {site} is known to have the data of image '
            f'{image.human_readable()}. Restore the image from a backup.'
        )
