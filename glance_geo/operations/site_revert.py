# SPDX-License-Identifier: Apache-2.0
"""Retires a compromised edge site, and reverts its changes."""

import dataclasses
from collections.abc import Sequence, Set

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.cluster.recovery import RecordRevert, Recovery
from glance_geo.replication.cluster.retirement import SoleReplica
from glance_geo.replication.cluster.trashed_data import DataFinder, find_data


@dataclasses.dataclass(frozen=True)
class RevertReport:
    """The result of a revert, or of its preview.

    :ivar lost: the images whose only replica is at the retired site
    :ivar expired_before: set if the requested time is before the start of the
        undo log; microseconds since 1970
    """

    records: Sequence[RecordRevert]
    lost: Sequence[SoleReplica]
    expired_before: int | None


class SiteRevert:
    """Reverts the changes of one edge site. Safe to run again.

    :param since_us: the earliest arrival time of the changes at this site, in
        microseconds since 1970
    :param keeps_site: do not retire the site
    :param find: finds the data of an image that returns from the trash
    :param reachable: as for ``retirement.lasting_nodes``
    :raises ConfigurationInvalid: this site cannot revert that site
    """

    def __init__(
        self,
        records: RecordStore,
        site: str,
        since_us: int,
        keeps_site: bool = False,
        find: DataFinder = find_data,
        reachable: Set[str] | None = None,
    ):
        if problem := _find_problem(records, site, since_us):
            raise errors.ConfigurationInvalid(
                f'cannot revert site {site}: {problem}'
            )
        self._records = records
        self._site = site
        self._since_us = since_us
        self._keeps_site = keeps_site
        self._reachable = reachable
        self._recovery = Recovery(
            records, records.site, () if keeps_site else [site], find
        )

    def preview(
        self, progress: ProgressReporter = ignore_progress
    ) -> RevertReport:
        """Report the effect of ``run``, and change nothing."""
        return self._revert(True, progress)

    def run(
        self, progress: ProgressReporter = ignore_progress
    ) -> RevertReport:
        """Retire the site, revoke its keys and revert its changes."""
        records = self._records
        # The site may have claimed to have seen future writes of the current
        # incarnation, which other sites would then discard.
        records.rollbacks.renew_incarnation()
        # The agent reverts concurrently, and discards the entries of the log.
        planned = list(self._recovery.revert(self._site, self._since_us, True))
        if not self._keeps_site:
            if not membership.retired(records.get('site', self._site)):
                # A thief could have withheld the site's record from the start.
                records.update('site', self._site, lambda present: {})
                retirement.retire(
                    records, self._site, records.site, force=True
                )
            self._recovery.keep_reverting(self._site, self._since_us)
        report = self._revert(False, progress)
        rows = {row.key: row for row in (*planned, *report.records)}
        return dataclasses.replace(report, records=list(rows.values()))

    def _revert(
        self, dry_run: bool, progress: ProgressReporter
    ) -> RevertReport:
        earliest = self._records.now_us() - self._recovery.period_us
        return RevertReport(
            list(
                self._recovery.revert(
                    self._site, self._since_us, dry_run, progress
                )
            ),
            ()
            if self._keeps_site
            else retirement.find_sole_replicas(
                self._records,
                self._site,
                self._reachable,
                skip_unreadable=True,
            ),
            earliest if self._since_us < earliest else None,
        )


def _find_problem(
    records: RecordStore, site: str, since_us: int
) -> str | None:
    if records.replicates:
        return (
            'all sites write directly to the shared metadata backend, so no '
            "undo log exists. Retire the site, change the database's "
            'credentials, and restore images from a backup'
        )
    if records.role is not Role.CORE:
        return (
            f'site {records.site} is an edge site. Run the command at a core '
            'site'
        )
    record = records.get('site', site)
    if record is None and not records.undo_log.find(site, 0):
        return 'it is unknown. Check the name with "glance-geo site list"'
    if site == records.site or SiteInfo.from_record(record).role == Role.CORE:
        return (
            'it is a core site, and only the changes of edge sites are '
            'logged. Restore images with "glance-geo backup restore --image"'
        )
    if since_us > records.now_us():
        return 'the time is in the future. A time without an offset is in UTC'
    return None
