# SPDX-License-Identifier: Apache-2.0
"""Finding and taking out a site's writes, once it is not to be trusted."""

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
    """Return the values of a site that are still there.

    :param since_ms: only from then on, as its clock said, since 1970
    :param keys: in these records; none: in all
    :raises ConfigurationInvalid: it wrote nothing in one that is named
    """
    found = [
        row
        for record in with_progress(
            records.get_keys(keys) if keys else records.everything(),
            'records',
            len(keys) or None,
            progress,
        )
        for row in in_record(record, site, since_ms)
    ]
    without = sorted(set(keys) - {row.key for row in found})
    if without:
        raise errors.ConfigurationInvalid(
            f'site {site} wrote nothing that is there still in '
            f'{", ".join(without)}'
        )
    return found


def drop(
    records: RecordStore,
    site: str,
    found: Sequence[SiteWrite],
    since_ms: int = 0,
    progress: ProgressReporter = ignore_progress,
) -> list[SiteWrite]:
    """Take what a site wrote out of the records where something was found, at
    every site. It can't be undone; may be repeated.

    :returns: what went, and what took its place
    """
    keys = list(dict.fromkeys(row.key for row in found))
    return [
        row
        for key in with_progress(keys, 'drop', len(keys), progress)
        for row in drop_from(records, key, site, since_ms)
    ]


def check_site(records: RecordStore, site: str, ends: bool) -> None:
    """Return if a site is known, whose writes somebody asks for.

    :param ends: it must take part no more
    :raises ConfigurationInvalid: naming those that are known, or what to do
    """
    present = {record.id: record for record in records.sites()}
    known = {
        *present,
        *(incarnation_site(name) for name in records.vector()),
    } - {''}
    if site not in known:
        raise errors.ConfigurationInvalid(
            f'no site {site} is known at site {records.site}; there are: '
            f'{", ".join(sorted(known))}'
        )
    if ends and not (
        site in present and resolved_values(present[site]).get('retired')
    ):
        raise errors.ConfigurationInvalid(
            f'site {site} takes part, and would write on: retire it first '
            f'("glance-geo site retire {site}"). If it is to stay, since '
            f'somebody had a copy of its keys and they are revoked, say '
            f'--force, and with --since from when on'
        )


def in_record(record: Record, site: str, since_ms: int = 0) -> list[SiteWrite]:
    """Return a site's values in a record, each with its fate once the site's
    writes are dropped."""
    if record.key == f'site/{site}':
        return []  # what it says of itself counts no more
    return revert.describe_writes(
        record,
        site,
        revert.revert_changes(record, site, wall_ms() * 1000, since_ms),
        since_ms,
    )


def drop_from(
    records: RecordStore, key: str, site: str, since_ms: int = 0
) -> list[SiteWrite]:
    """Take what a site wrote out of a record, at every site; may be repeated.

    :returns: what it had written, and what became of it
    :raises RecordCorrupt, RecordTooNew: the record can't be read
    """
    told: list[SiteWrite] = []

    def change(present: Record | None) -> dict[str, Any] | None:
        changes = (
            {}
            if present is None
            else revert.revert_changes(
                present, site, wall_ms() * 1000, since_ms
            )
        )
        told[:] = (
            []
            if present is None
            else revert.describe_writes(present, site, changes, since_ms)
        )
        return changes or None

    kind, _, id = key.partition('/')
    records.update(kind, id, change)
    return told
