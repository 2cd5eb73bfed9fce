# SPDX-License-Identifier: Apache-2.0
"""Commands that inspect quarantined records."""

from glance_geo.assembly import metadata
from glance_geo.cmd import cells, confirmation, output
from glance_geo.cmd.output import Column
from glance_geo.core import units
from glance_geo.core.user_messages import describe_name, describe_record
from glance_geo.operations import quarantine

_QUARANTINE_COLUMNS = (
    'ID',
    'Kind',
    'Record',
    'Peer',
    Column('Quarantined', 'quarantined_at', cells.relative_time),
    'Reason',
    'Advice',
)


def _format_timestamp(milliseconds):
    return units.moment(milliseconds * 1000) if milliseconds else None


def _make_quarantine_row(entry, advice):
    return (
        entry.id,
        entry.kind,
        describe_record(entry.key),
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
    has supplied a readable version yet. Kind "pruned" means that values
    were removed from a record because they made it too large.

    Kind "unauthorized" means that a record from a peer was unsigned or forged,
    or had a forbidden change. Kind "undone" means that a change at this edge
    site has no effect, because a concurrent change forbids it.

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

    def add_arguments(self, parser):
        super().add_arguments(parser)
        parser.add_argument(
            'id',
            metavar='ID',
            help='ID of the quarantine entry, as shown by "quarantine list"',
        )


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
        return ('Kind', 'ID'), (describe_name(record.kind), record.id)


class QuarantineDiscard(
    _QuarantineEntryCommand, confirmation.DestructiveCommand
):
    """Delete an entry from the quarantine.

    If a peer sent the record, this site ignores that version from now on. An
    unreadable record is removed from this site, and is replicated again if
    another site has it.
    """

    examples = ('quarantine discard $ID',)

    def describe_effect(self, parsed_args):
        return f'This permanently deletes entry {parsed_args.id}.'

    def take_action(self, parsed_args):
        records = metadata.installed_data_api(self.app.configuration()).records
        entry = quarantine.discard(records, parsed_args.id)
        return ('Discarded', 'Kind'), (describe_record(entry.key), entry.kind)
