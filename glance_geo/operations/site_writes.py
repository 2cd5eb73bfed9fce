# SPDX-License-Identifier: Apache-2.0
"""Lists and reverts the metadata writes of a site that is no longer
trusted.
"""

from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    with_progress,
)
from glance_geo.core.records import revert
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.revert import SiteWrite
from glance_geo.core.topology import incarnation_site
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import RecordStore


def find(
    records: RecordStore,
    site: str,
    since_ms: int = 0,
    keys: Sequence[str] = (),
    progress: ProgressReporter = ignore_progress,
) -> list[SiteWrite]:
    """Return the values written by a site that are still present in the
    records.

    :param since_ms: only writes from this time on, in milliseconds since 1970
        by that site's clock
    :param keys: record keys to search; empty for all records
    :raises ConfigurationInvalid: a record in ``keys`` has no value from the
        site
    """
    writes = [
        row
        for record in with_progress(
            records.get_keys(keys) if keys else records.everything(),
            'records',
            len(keys) or None,
            progress,
        )
        for row in find_in_record(record, site, since_ms)
    ]
    without = sorted(set(keys) - {row.key for row in writes})
    if without:
        raise errors.ConfigurationInvalid(
            f'site {site} has no remaining writes in the specified records '
            f'{", ".join(without)}: check the record keys, or omit these '
            'records'
        )
    return writes


def revert_writes(
    records: RecordStore,
    site: str,
    writes: Sequence[SiteWrite],
    since_ms: int = 0,
    progress: ProgressReporter = ignore_progress,
) -> list[SiteWrite]:
    """Undo the metadata writes of a compromised site in several records.

    The change replicates to every site and cannot be undone. Safe to run
    again.

    :param writes: previously listed writes of the site; they select the
        records to process
    :param since_ms: only writes from this time on, in milliseconds since 1970
    :returns: the removed values and their replacements
    """
    keys = list(dict.fromkeys(row.key for row in writes))
    return [
        row
        for key in with_progress(keys, 'drop', len(keys), progress)
        for row in revert_in_record(records, key, site, since_ms)
    ]


def check_site(records: RecordStore, site: str, must_be_retired: bool) -> None:
    """Check that a site is known, before its writes are listed or reverted.

    :param must_be_retired: also require that the site has been retired
    :raises ConfigurationInvalid: the site is unknown, or is not retired as
        required
    """
    present = {record.id: record for record in records.sites()}
    known_sites = {
        *present,
        *(incarnation_site(name) for name in records.replication.vector()),
    } - {''}
    if site not in known_sites:
        raise errors.ConfigurationInvalid(
            f'no site {site} is known at site {records.site}; the known '
            f'sites are: {", ".join(sorted(known_sites))}'
        )
    if must_be_retired and not (
        site in present and resolved_values(present[site]).get('retired')
    ):
        raise errors.ConfigurationInvalid(
            f'site {site} is still a member and could keep writing: retire '
            f'it first ("glance-geo site retire {site}"). If the site should '
            'stay because its keys were stolen and are now revoked, use '
            '--force, and give the time of the compromise with --since'
        )


def find_in_record(
    record: Record, site: str, since_ms: int = 0
) -> list[SiteWrite]:
    """List the values that a site wrote to one metadata record.

    Each entry also states how the value would change if an operator reverted
    the site's writes, for example after a compromise.

    :param since_ms: only writes from this time on, in milliseconds since 1970
    """
    if record.key == f'site/{site}':
        return []  # a site's description of itself is no longer used
    return revert.describe_writes(
        record,
        site,
        revert.revert_changes(record, site, wall_ms() * 1000, since_ms),
        since_ms,
    )


def revert_in_record(
    records: RecordStore, key: str, site: str, since_ms: int = 0
) -> list[SiteWrite]:
    """Revert a site's writes in one record, at every site. Safe to run again.

    :param since_ms: only writes from this time on, in milliseconds since 1970
    :returns: the removed values and their replacements
    :raises RecordCorrupt, RecordTooNew: the record cannot be read
    """
    reverted: list[SiteWrite] = []

    def change(present: Record | None) -> dict[str, Any] | None:
        changes = (
            {}
            if present is None
            else revert.revert_changes(
                present, site, wall_ms() * 1000, since_ms
            )
        )
        reverted[:] = (
            []
            if present is None
            else revert.describe_writes(present, site, changes, since_ms)
        )
        return changes or None

    kind, _, id = key.partition('/')
    records.update(kind, id, change)
    return reverted
