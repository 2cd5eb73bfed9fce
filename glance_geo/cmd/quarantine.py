# SPDX-License-Identifier: Apache-2.0
"""Commands that inspect quarantined records and revert a site's writes."""

import argparse
import datetime
import sys

from glance_geo.assembly import metadata
from glance_geo.cmd import arguments, cells, output
from glance_geo.cmd.output import Column, format_count
from glance_geo.cmd.progress_bars import ProgressBars
from glance_geo.core import errors, units
from glance_geo.core.records import limits, revert
from glance_geo.operations import quarantine, site_writes

_QUARANTINE_COLUMNS = (
    'ID',
    'Kind',
    'Record',
    'Peer',
    Column('Quarantined', 'quarantined_at', cells.relative_time),
    'Reason',
    'Advice',
)
_WRITE_COLUMNS = (
    'Record',
    Column('Project', 'owner'),
    'Field',
    'Value',
    # The time is absolute, because operators choose --since from it.
    'Written At',
    'Revert Action',
    'Value After Revert',
)


def _format_timestamp(milliseconds):
    return units.moment(milliseconds * 1000) if milliseconds else None


def _make_quarantine_row(entry, advice):
    return (
        entry.id,
        entry.kind,
        entry.key,
        entry.peer,
        _format_timestamp(entry.at),
        entry.reason,
        advice,
    )


class QuarantineList(output.Lister):
    """List quarantined and unreadable metadata records.

    Kind "refused" means that a record from a peer failed validation. Kind
    "damaged" means that a local record was unreadable and has been replaced
    with the version of another site. Kind "dropped" means that an audit
    removed the record because it was permanently deleted elsewhere. Kind
    "unreadable" means that a local record cannot be read, and no other site
    has supplied a readable version yet. Kind "taken out" means that values
    were removed from a record because they made it too large.

    The Advice column shows the actions that are possible for each entry.
    """

    examples = ('quarantine list',)
    empty_message = 'The quarantine is empty.'

    def take_action(self, parsed_args):
        records = metadata.records(self.app.configuration())
        return _QUARANTINE_COLUMNS, [
            _make_quarantine_row(entry, quarantine.suggest_action(entry))
            for entry in quarantine.list_entries(records)
        ]


class _QuarantineEntryCommand(output.Command):
    """A command whose argument is one quarantine entry."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'id',
            metavar='ID',
            help='ID of the quarantine entry, as shown by "quarantine list"',
        )
        return parser


class QuarantineShow(_QuarantineEntryCommand, output.ShowOne):
    """Show a quarantined record and its values.

    Bytes is the size of the record. If the record cannot be decoded, Bytes
    shows its content in hexadecimal instead.
    """

    examples = ('quarantine show $ID',)

    def take_action(self, parsed_args):
        details = quarantine.get_details(
            metadata.records(self.app.configuration()), parsed_args.id
        )
        return (*_QUARANTINE_COLUMNS, 'Bytes', 'Values'), (
            *_make_quarantine_row(details.entry, details.advice),
            _describe_content(details),
            details.values,
        )


def _describe_content(details):
    """Return a record's size, or its bytes in hexadecimal if unreadable."""
    content = details.entry.value
    if content is None:
        return None
    if details.values is None:
        return content.hex()
    return cells.Cell(len(content), cells.size)


class QuarantineRestore(_QuarantineEntryCommand, output.ShowOne):
    """Restore a quarantined record at all sites.

    The record is stored as a new write of this site, and is then replicated to
    the other sites. Inspect the record with "glance-geo quarantine show"
    first.
    """

    examples = ('quarantine restore $ID',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        record = quarantine.restore(records, parsed_args.id)
        return ('Kind', 'ID'), (record.kind, record.id)


class QuarantineDiscard(_QuarantineEntryCommand, output.ShowOne):
    """Delete an entry from the quarantine.

    If a peer sent the record, this site ignores that version from now on. An
    unreadable record is removed from this site, and is replicated again if
    another site has it.
    """

    examples = ('quarantine discard $ID',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        entry = quarantine.discard(records, parsed_args.id)
        return ('Discarded', 'Kind'), (entry.key, entry.kind)


def _parse_since(text):
    """Return an ISO 8601 time, by default in UTC, in ms since 1970."""
    try:
        since = datetime.datetime.fromisoformat(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(
            f'{text!r} is not a valid time: use 2026-12-17 or '
            f'2026-12-17T08:30, in UTC'
        ) from error
    if since.tzinfo is None:
        since = since.replace(tzinfo=datetime.UTC)
    return int(since.timestamp() * 1000)


class _SiteWritesCommand(output.Lister):
    """A command that selects and lists the values that one site wrote."""

    empty_message = 'No values written by the site were found.'

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'site',
            metavar='SITE',
            help='Name of the site that made the writes',
        )
        parser.add_argument(
            '--since',
            type=_parse_since,
            default=0,
            metavar='TIME',
            help='Include only writes made at or after this UTC time, such as '
            '2026-12-17T08:30, according to the clock of the writing site',
        )
        return parser

    def _make_result(self, records, writes):
        self.notes = list(_format_notes(records, writes))
        return _WRITE_COLUMNS, [
            (
                write.key,
                write.owner,
                limits.display_name(write.field),
                write.value,
                _format_timestamp(write.at),
                write.effect,
                write.new_value,
            )
            for write in writes
        ]


def _format_notes(records, writes):
    remaining = sum(write.effect == revert.STAYS for write in writes)
    if remaining:
        yield (
            f'{format_count(remaining, "value")} cannot be reverted: no '
            f'replacement value is known, and deletions cannot be undone. If '
            f'you do not trust these values, set them again or delete the '
            f'records.'
        )
    if records.unreadable:
        yield (
            f'{format_count(len(records.unreadable), "record")} cannot be '
            f'read: run "glance-geo quarantine list".'
        )


class SiteWrites(_SiteWritesCommand):
    """List the metadata values that a site has written.

    Use this command to investigate a compromised site, or a site whose keys
    were stolen. Values that have been overwritten since, and deleted records
    that have been garbage-collected, are not listed.

    Revert Action shows the effect that "glance-geo site revert" would have.
    "deleted": the entire record is deleted, because no other site wrote to it.
    "removed": the value is removed. "replaced": the value is replaced with the
    value of another site or with a harmless value. "stays": the value cannot
    be reverted.
    """

    examples = ('site writes lyon --since 2026-12-17T08:30',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        site_writes.check_site(records, parsed_args.site, False)
        writes = site_writes.find(
            records,
            parsed_args.site,
            parsed_args.since,
            progress=ProgressBars(),
        )
        return self._make_result(records, writes)


def _select_keys(records, parsed_args):
    """Return the keys of the selected records. An empty list selects all."""
    return parsed_args.record or [
        f'image/{arguments.resolve_image_id(records, image, records.site)}'
        for image in parsed_args.image or ()
    ]


class SiteRevert(_SiteWritesCommand):
    """Revert the metadata writes of a compromised site.

    Warning: this command changes records at all sites and cannot be undone.
    Preview the changes with --dry-run or "glance-geo site writes". Values that
    other sites wrote are kept.

    The command is safe to run again. Run it again after a disconnected site
    reconnects, because that site may deliver more writes of the compromised
    site.
    """

    examples = ('site revert lyon --since 2026-12-17T08:30 --all --dry-run',)
    shows_elapsed = False

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        selection = parser.add_mutually_exclusive_group(required=True)
        selection.add_argument(
            '--image',
            action='append',
            help='Revert the writes to this image (name or ID); can be given '
            'more than once',
        )
        selection.add_argument(
            '--record',
            action='append',
            help='Revert the writes to this record, as named in the Record '
            'column of "site writes"; can be given more than once',
        )
        selection.add_argument(
            '--all',
            action='store_true',
            help='Revert every write of the site, in all records',
        )
        parser.add_argument(
            '--dry-run',
            action='store_true',
            help='List the writes that would be reverted, and change nothing',
        )
        parser.add_argument(
            '--yes',
            action='store_true',
            help='Revert the writes without asking for confirmation',
        )
        parser.add_argument(
            '--force',
            action='store_true',
            help='Revert the writes even if the site is still a member',
        )
        return parser

    def take_action(self, parsed_args):
        site, since = parsed_args.site, parsed_args.since
        records = metadata.installed_data_api(self.app.configuration()).records
        site_writes.check_site(
            records, site, not (parsed_args.force or parsed_args.dry_run)
        )
        keys = _select_keys(records, parsed_args)
        writes = site_writes.find(records, site, since, keys, ProgressBars())
        if not parsed_args.dry_run:
            self._confirm(parsed_args, writes)
            writes = site_writes.revert_writes(
                records, site, writes, since, ProgressBars()
            )
        return self._make_result(records, writes)

    def _confirm(self, parsed_args, writes):
        reverted = [write for write in writes if write.effect != revert.STAYS]
        if parsed_args.yes or not reverted:
            return
        deleted = sum(write.effect == revert.DELETED for write in reverted)
        self.app.stderr.write(
            f'At all sites, this deletes {format_count(deleted, "record")} '
            f'that only site {parsed_args.site} wrote, and removes '
            f'{format_count(len(reverted) - deleted, "value")} from other '
            f'records. This cannot be undone. Continue? [y/N] '
        )
        self.app.stderr.flush()
        if sys.stdin.readline().strip().lower() not in ('y', 'yes'):
            raise errors.ConfigurationInvalid(
                'nothing was reverted because you did not confirm: answer y, '
                'or give --yes'
            )
