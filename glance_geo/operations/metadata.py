# SPDX-License-Identifier: Apache-2.0
"""Metadata to a file and back, and from one engine to another."""

import dataclasses
from collections.abc import Collection, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    make_step_counter,
    with_progress,
)
from glance_geo.db.migration import copy
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files

_SHOWN = 10


@dataclasses.dataclass(frozen=True)
class Taken:
    """Records that were brought into a store.

    :ivar records: how many there were
    :ivar changed: how many of them changed something there
    """

    records: int
    changed: int


def export(
    records: RecordEntries,
    path: str,
    progress: ProgressReporter = ignore_progress,
) -> int:
    """Write all metadata to a file; return how many records it has.

    The file holds every project's images. One that is there is replaced, but
    not if a record can't be read: then what can be is put beside it.

    :raises MigrationIncomplete: some can't be read; all others are written
    """
    total = sum(1 for _ in records.everything())
    name = record_files.write(
        path,
        with_progress(records.everything(), 'export', total, progress),
        total,
        records.unreadable,
    )
    _refuse_unreadable(
        records.unreadable,
        'this site',
        (
            ''
            if name == path
            else f'. {path} was there and stays; what could be read is in '
            f'{name}'
        ),
    )
    return total


def take_in(
    records: RecordStore,
    path: str,
    progress: ProgressReporter = ignore_progress,
) -> Taken:
    """Merge the metadata of a file into a site; may be repeated.

    :raises MigrationIncomplete: some can't be read; all others were taken
    """
    taken, rejected = merge_file(records, path, progress)
    _refuse_unreadable(rejected, path)
    return taken


def merge_file(
    records: RecordStore,
    path: str,
    progress: ProgressReporter = ignore_progress,
) -> tuple[Taken, dict[str, str]]:
    """Merge the valid records of a file into a site; safe to run again.

    :returns: the counts, and record -> reason for each record that could not
        be read or was quarantined
    """
    total, found, rejected = record_files.read(path)
    read = changed = 0
    for record in with_progress(found, 'import', total, progress):
        try:
            changed += records.import_record(record)
        except errors.RecordInvalid as error:
            rejected[record.key] = str(error)
        read += 1
    records.changed()
    return Taken(read, changed), rejected


def migrate(
    source: copy.MigrationSource,
    target: RecordStore,
    progress: ProgressReporter = ignore_progress,
) -> Taken:
    """Copy metadata, and compare both. May be cut off and repeated.

    What is there already under the same key is left as it is.

    :raises MigrationIncomplete: they differ, or some can't be read
    """
    total = source.count()
    changed = source.copy_to(
        target, make_step_counter('copy', total, progress)
    )
    return Taken(compare(source, target, progress).records, changed)


def compare(
    source: copy.MigrationSource,
    target: RecordEntries,
    progress: ProgressReporter = ignore_progress,
) -> Taken:
    """Make sure that all that a source has is at another place.

    :raises MigrationIncomplete: they differ, or some can't be read
    """
    total = source.count()
    differing = list(
        source.find_differences(
            target, make_step_counter('verify', total, progress)
        )
    )
    _refuse_differing(
        [key for key in differing if key not in source.unreadable], total
    )
    _refuse_unreadable(source.unreadable, 'the source')
    return Taken(total, 0)


def _named(found: Collection[str]) -> str:
    keys = list(found)
    return ', '.join(keys[:_SHOWN]) + (', …' if len(keys) > _SHOWN else '')


def _refuse_unreadable(
    found: Mapping[str, str], where: str, more: str = ''
) -> None:
    """End with an error if something could not be read.

    :param found: key -> why
    :param more: to be said, too
    """
    if found:
        raise errors.MigrationIncomplete(
            f'{len(found)} records of {where} can not be taken, all others '
            f'were taken: {_named(found)} ({next(iter(found.values()))})'
            f'{more}'
        )


def _refuse_differing(differing: Collection[str], total: int) -> None:
    if not differing:
        return
    defined = [
        key
        for key in differing
        if key.partition('/')[0] in copy.DEFINITION_KINDS
    ]
    advice = 'If nothing else writes there, run the command again'
    if len(defined) == len(differing):
        advice = (
            'They were there already with other contents, as another release '
            'of Glance defines them, and were left as they are: keep them, or '
            'delete them there and run the command again'
        )
    raise errors.MigrationIncomplete(
        f'{len(differing)} of {total} records differ: {_named(differing)}. '
        f'{advice}'
    )
