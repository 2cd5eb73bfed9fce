# SPDX-License-Identifier: Apache-2.0
"""Exports and imports metadata, and migrates it between metadata backends."""

import dataclasses
from collections.abc import Collection, Mapping

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    make_step_counter,
    with_progress,
)
from glance_geo.core.user_messages import describe_record
from glance_geo.db.migration import copy
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import record_files

_MAX_KEYS_IN_ERROR = 10


@dataclasses.dataclass(frozen=True)
class MetadataImportResult:
    """The result of importing or migrating metadata records.

    :ivar records: number of records in the source
    :ivar changed: number of records that were created or changed in the target
    """

    records: int
    changed: int


def export(
    records: RecordEntries,
    path: str,
    progress: ProgressReporter = ignore_progress,
) -> int:
    """Export all metadata to a file, and return the number of records.

    The file contains the images of all projects. An existing file is replaced.

    :raises MigrationIncomplete: some records are unreadable; all others were
        written
    """
    total = sum(1 for _ in records.everything())
    record_files.write(
        path,
        with_progress(records.everything(), 'export', total, progress),
        total,
    )
    _raise_if_unreadable(records.unreadable, 'this site')
    return total


def import_file(
    records: RecordStore,
    path: str,
    progress: ProgressReporter = ignore_progress,
) -> MetadataImportResult:
    """Merge an exported metadata file into this site. Safe to run again.

    :raises MigrationIncomplete: some records are unreadable or invalid; all
        others were imported
    """
    result, rejected = merge_file(records, path, progress, resend=True)
    _raise_if_unreadable(rejected, path)
    return result


def check_file(path: str) -> int:
    """Read a whole metadata file, and return the number of its records.

    :raises ConfigurationInvalid: the file is damaged or has another format
    :raises MigrationIncomplete: some records are unreadable
    """
    _, file_records, unreadable = record_files.read(path)
    count = sum(1 for _ in file_records)
    _raise_if_unreadable(unreadable, path)
    return count


def merge_file(
    records: RecordStore,
    path: str,
    progress: ProgressReporter = ignore_progress,
    resend: bool = False,
) -> tuple[MetadataImportResult, dict[str, str]]:
    """Merge the valid records of a file into a site; safe to run again.

    :param resend: make sure that the other sites pull the changed records
    :returns: the counts, and record -> reason for each record that could not
        be read or was quarantined
    """
    total, file_records, rejected = record_files.read(path)
    read = changed = 0
    for record in with_progress(file_records, 'import', total, progress):
        try:
            if records.import_record(record):
                changed += 1
                if resend:
                    records.resend_if_covered(record)
        except errors.RecordInvalid as error:
            rejected[record.key] = str(error)
        read += 1
    records.changed()
    return MetadataImportResult(read, changed), rejected


def migrate(
    source: copy.MigrationSource,
    target: RecordStore,
    progress: ProgressReporter = ignore_progress,
) -> MetadataImportResult:
    """Copy all records to another metadata backend, and verify the copy.

    Safe to interrupt and to run again. Records that already exist in the
    target are not modified.

    :raises MigrationIncomplete: records differ afterwards, or are unreadable
    """
    total = source.count()
    changed = source.copy_to(
        target, make_step_counter('copy', total, progress)
    )
    return MetadataImportResult(
        compare(source, target, progress).records, changed
    )


def compare(
    source: copy.MigrationSource,
    target: RecordEntries,
    progress: ProgressReporter = ignore_progress,
) -> MetadataImportResult:
    """Verify that every record of the source exists unchanged in the target.

    :raises MigrationIncomplete: records differ, or are unreadable
    """
    total = source.count()
    differing = list(
        source.find_differences(
            target, make_step_counter('verify', total, progress)
        )
    )
    _raise_if_differing(
        [key for key in differing if key not in source.unreadable], total
    )
    _raise_if_unreadable(source.unreadable, 'the source')
    return MetadataImportResult(total, 0)


def _format_keys(record_keys: Collection[str]) -> str:
    keys = [describe_record(key) for key in record_keys]
    return ', '.join(keys[:_MAX_KEYS_IN_ERROR]) + (
        ', …' if len(keys) > _MAX_KEYS_IN_ERROR else ''
    )


def _raise_if_unreadable(unreadable: Mapping[str, str], origin: str) -> None:
    """Raise ``MigrationIncomplete`` if any record could not be read.

    :param unreadable: record key -> reason
    """
    if unreadable:
        raise errors.MigrationIncomplete(
            f'{len(unreadable)} records of {origin} are unreadable or '
            'invalid and were skipped; all others were processed: '
            f'{_format_keys(unreadable)} '
            f'({next(iter(unreadable.values()))})'
        )


def _raise_if_differing(differing: Collection[str], total: int) -> None:
    if not differing:
        return
    defined = [
        key
        for key in differing
        if key.partition('/')[0] in copy.DEFINITION_KINDS
    ]
    advice = 'If nothing else writes to the target, run the command again'
    if len(defined) == len(differing):
        advice = (
            'These metadata definitions already existed with different '
            'contents, probably from another Glance release, and were not '
            'modified: keep them, or delete them from the target and run '
            'the command again'
        )
    raise errors.MigrationIncomplete(
        f'{len(differing)} of {total} records differ: '
        f'{_format_keys(differing)}. {advice}'
    )
