# SPDX-License-Identifier: Apache-2.0
"""Commands on records that were set aside, and on the writes of a site that is
not to be trusted."""

import argparse
import datetime
import sys

from glance_geo.assembly import metadata
from glance_geo.cmd import output
from glance_geo.cmd.progress_bars import Bars
from glance_geo.core import errors
from glance_geo.core.records import limits, revert
from glance_geo.operations import quarantine, site_writes
from glance_geo.operations import site_writes as operations_written

_FOUND = ('ID', 'What', 'Record', 'From', 'At', 'Reason', 'What can be done')
_WRITTEN = (
    'Record',
    'Owner',
    'Field',
    'Value',
    'Written',
    'Once dropped',
    'Value then',
)


def _time(at_ms):
    return (
        None
        if not at_ms
        else datetime.datetime.fromtimestamp(
            at_ms / 1000, datetime.UTC
        ).isoformat(timespec='seconds')
    )


class ReviewList(output.Lister):
    """List what was set aside, and what can't be read.

    "refused": a peer sent it, and it can't be meant; "damaged": it was here
    and could not be read, until another site's took its place; "dropped": an
    audit removed it, since it is deleted for good elsewhere; "unreadable":
    it is here, and no other site has given a readable one yet.
    """

    examples = ('quarantine list',)

    def take_action(self, parsed_args):
        records = metadata.records(self.app.configuration())
        return _FOUND, [
            (
                one.id,
                one.what,
                one.key,
                one.peer,
                _time(one.at),
                one.why,
                quarantine.advice(one),
            )
            for one in quarantine.found(records)
        ]


class _OnOne(output.Command):
    """The argument that names what was set aside."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument(
            'id', metavar='ID', help='as "quarantine list" shows it'
        )
        return parser


class ReviewShow(_OnOne, output.ShowOne):
    """Show something that was set aside, with the record's values."""

    examples = ('quarantine show $ID',)

    def take_action(self, parsed_args):
        its = quarantine.details(
            metadata.records(self.app.configuration()), parsed_args.id
        )
        return zip(
            ('id', its.one.id),
            ('what', its.one.what),
            ('record', its.one.key),
            ('from', its.one.peer),
            ('at', _time(its.one.at)),
            ('reason', its.one.why),
            ('can_be_done', its.advice),
            ('bytes', _bytes(its)),
            ('values', its.values),
            strict=True,
        )


def _bytes(its):
    """Return how many bytes a record has, or those that can't be read."""
    if its.one.value is None:
        return None
    return its.one.value.hex() if its.values is None else len(its.one.value)


class ReviewRestore(_OnOne, output.ShowOne):
    """Write a record that was set aside anew, for every site."""

    examples = ('quarantine restore $ID',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        made = quarantine.restore(records, parsed_args.id)
        return ('kind', 'id'), (made.kind, made.id)


class ReviewDiscard(_OnOne, output.ShowOne):
    """Forget something that was set aside.

    What a peer sent is passed over from then on; what can't be read is
    removed here, and comes back if another site has it.
    """

    examples = ('quarantine discard $ID',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        one = quarantine.discard(records, parsed_args.id)
        return ('discarded', 'what'), (one.key, one.what)


def _since(text):
    """Return a time that somebody typed, in ms since 1970."""
    try:
        time = datetime.datetime.fromisoformat(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(
            f'{text!r} is no time: write 2026-12-17 or 2026-12-17T08:30, '
            f'which is UTC'
        ) from error
    return int(
        (
            time if time.tzinfo else time.replace(tzinfo=datetime.UTC)
        ).timestamp()
        * 1000
    )


class _WrittenBySite(output.Lister):
    """The arguments and the answer of both commands on a site's writes."""

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        parser.add_argument('site', metavar='SITE', help='name of the site')
        parser.add_argument(
            '--since',
            type=_since,
            default=0,
            metavar='TIME',
            help='only what it wrote from then on, as its clock said '
            '(2026-12-17T08:30, in UTC)',
        )
        return parser

    def _shows(self, records, found):
        self.notes = list(_notes(records, found))
        return _WRITTEN, [
            (
                row.key,
                row.owner,
                limits.called(row.field),
                row.value,
                _time(row.at),
                row.becomes,
                row.then,
            )
            for row in found
        ]


def _notes(records, found):
    staying = sum(row.becomes == revert.STAYS for row in found)
    if staying:
        yield (
            f'{staying} values stay: nothing is known that could take their '
            f'place, and what was deleted does not come back. Set them anew, '
            f'or delete the records, if they are not to be trusted.'
        )
    if records.unreadable:
        yield (
            f'{len(records.unreadable)} records can not be read: see "quarantine '
            f'list".'
        )


class ReviewWrittenBy(_WrittenBySite):
    """List what a site wrote that is there still.

    For a site that was hostile, or whose keys somebody had. "Once dropped"
    says what "site revert" makes of each value: "deleted", the whole record,
    which that site alone wrote; "removed"; "replaced", by another site's value
    or one that does no harm; "stays". What was written over since, or was
    deleted and is forgotten, is not found.
    """

    examples = ('site writes lyon --since 2026-12-17T08:30',)

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        operations_written.check_site(records, parsed_args.site, False)
        return self._shows(
            records,
            site_writes.find(
                records, parsed_args.site, parsed_args.since, progress=Bars()
            ),
        )


def _keys(parsed_args):
    """Return the keys of the records that are named; none: all are meant."""
    return parsed_args.record or [
        f'image/{id}' for id in parsed_args.image or ()
    ]


class ReviewDrop(_WrittenBySite):
    """Take what a site wrote out of the records, at every site.

    Values of other sites stay. It can't be undone; "site writes" or
    --dry-run show before what goes. May be repeated: what a site had that was
    cut off meanwhile comes later.
    """

    examples = ('site revert lyon --since 2026-12-17T08:30 --all --dry-run',)
    shows_elapsed = False

    def get_parser(self, prog_name):
        parser = super().get_parser(prog_name)
        which = parser.add_mutually_exclusive_group(required=True)
        which.add_argument(
            '--image',
            action='append',
            metavar='ID',
            help='from this image (repeatable)',
        )
        which.add_argument(
            '--record',
            action='append',
            metavar='RECORD',
            help='from this record, as "site writes" names it (repeatable)',
        )
        which.add_argument(
            '--all', action='store_true', help='from all records'
        )
        parser.add_argument(
            '--dry-run', action='store_true', help='show what would go'
        )
        parser.add_argument(
            '--yes', action='store_true', help='do not ask before'
        )
        parser.add_argument(
            '--force', action='store_true', help='also if the site takes part'
        )
        return parser

    def take_action(self, parsed_args):
        site, since = parsed_args.site, parsed_args.since
        records = metadata.installed_data_api(self.app.configuration()).records
        operations_written.check_site(
            records, site, not (parsed_args.force or parsed_args.dry_run)
        )
        found = site_writes.find(
            records, site, since, _keys(parsed_args), Bars()
        )
        if not parsed_args.dry_run:
            self._ask(parsed_args, found)
            found = site_writes.drop(records, site, found, since, Bars())
        return self._shows(records, found)

    def _ask(self, parsed_args, found):
        going = [row for row in found if row.becomes != revert.STAYS]
        if parsed_args.yes or not going:
            return
        whole = sum(row.becomes == revert.DELETED for row in going)
        self.app.stderr.write(
            f'{whole} records that site {parsed_args.site} alone wrote are '
            f'deleted at every site, and {len(going) - whole} values are '
            f'taken out of others. This can not be undone. Go on? [y/N] '
        )
        self.app.stderr.flush()
        if sys.stdin.readline().strip().lower() not in ('y', 'yes'):
            raise errors.ConfigurationInvalid(
                'nothing was dropped: answer y, or say --yes'
            )
