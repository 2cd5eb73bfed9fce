# SPDX-License-Identifier: Apache-2.0
"""What a site does once, however many nodes it has, now and then: it says
where it is, tells what it has, and forgets what all have passed.

The node that leads does it, and exchanges records with other sites. One that
stood still finds that it leads no more before it changes anything
(``LedRecords``). What else it does may be done by two: pulls and rounds unite
what is there with what comes.
"""

from collections.abc import Callable, Mapping
from typing import Any, cast

from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.replication.cluster.site_keys import SiteKeys
from glance_geo.replication.cluster.site_status import Standing
from glance_geo.replication.sync import record_compaction, tombstone_gc
from glance_geo.replication.sync.gossip import PeerSyncs


class LedRecords:
    """The records of a site, which change here only while this node leads.

    That is looked at between the read of a record and its write. The write is
    refused if another node changed the record meanwhile, as one does that has
    taken the lead, and then it is looked at again. So a node that stood still
    changes nothing, wherever it did so, that was changed since it led. An
    engine that refuses no write keeps both, and they are united.
    """

    def __init__(self, log: SiteRecords, leads: Callable[[], bool]):
        self._log = log
        self._leads = leads

    def __getattr__(self, name: str) -> Any:
        return getattr(self._log, name)

    def update(
        self,
        kind: str,
        id: str,
        change: Callable[[Any], Mapping[str, Any] | None],
        **more: Any,
    ) -> Any:
        """See ``RecordWriter.update``."""
        return self._log.update(
            kind,
            id,
            lambda present: change(present) if self._leads() else None,
            **more,
        )

    def compact_tombstone(self, record: Record, token: Any) -> bool:
        """See ``RecordUpkeep.bury``."""
        return self._leads() and self._log.compact_tombstone(record, token)


def led(log: SiteRecords, leads: Callable[[], bool]) -> SiteRecords:
    """Return the records as ``LedRecords`` has them."""
    return cast(SiteRecords, LedRecords(log, leads))


class SiteWork:
    """Does it, where this node leads.

    :param log: as ``led`` gives it
    :param trash_days: days for which what was deleted stays at least
    :param found: gets what the last look for tombstones found
    """

    def __init__(
        self,
        site: str,
        log: SiteRecords,
        syncs: PeerSyncs,
        standing: Standing,
        location_keys: SiteKeys,
        trash_days: float,
        found: tombstone_gc.Tombstones,
        leads: Callable[[], bool],
    ):
        self._site = site
        self._log = log
        self._syncs = syncs
        self._standing = standing
        self._location_keys = location_keys
        self._trash_days = trash_days
        self._leads = leads
        self._found = found

    def announce(self) -> None:
        """Write what this site says of itself, if that is news."""
        if self._leads():
            self._standing.announce()
            self._location_keys.announce()

    def once(self) -> None:
        """Do what is due. May be repeated."""
        if not self._leads():
            return
        self.announce()
        # Alone, this site is all that there are.
        self._log.join_round(None, begin=True)
        if self._log.stale_reason:
            return
        record_compaction.relieve(self._log, self._site, self._syncs.members())
        if self._log.replicates:
            return  # other sites' reads are not known here
        tombstone_gc.collect(
            self._log, self._syncs.members(), self._trash_days, self._found
        )
        record_compaction.fold(self._log, self._site, self._syncs.members())
