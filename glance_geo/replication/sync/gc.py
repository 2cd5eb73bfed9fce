# SPDX-License-Identifier: Apache-2.0
"""Garbage collection of metadata, which the leader node of a site runs.

A tombstone is replaced by a deletion marker, or a field tombstone removed,
only after a stability round (``core.records.stability_rounds``) has shown that
all sites have applied it. Age alone is never sufficient: a site that was
disconnected for longer than any fixed delay would resurrect the records.

A backend that all sites share has only one copy of each record, so no round is
needed. One site collects the tombstones there once the requests that may use
them have ended. A deletion marker wins every merge, and is never removed from
Riak, so a stale Riak replica cannot resurrect an image or a namespace.

Siblings (concurrent values) are pruned when they make a record too large. This
and the removal of field tombstones are ordinary writes, normally made by one
site: the record's home, or a substitute.

A leader that was paused notices that it lost the leadership before it writes
(``LeaderOnlyRecords``). Stability rounds are safe on two nodes at once,
because they only merge.
"""

import collections
import contextlib
import dataclasses
import itertools
import logging
import random
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Protocol

from glance_geo.core import decisions, errors
from glance_geo.core.images.site_local_stores import pending_deletions
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import (
    authority,
    codec,
    field_gc,
    sibling_pruning,
    trash,
)
from glance_geo.core.records.observed_time import NOT_STARTED_US
from glance_geo.core.records.record import Record, includes
from glance_geo.core.records.resolution import acknowledge_deletion
from glance_geo.core.records.stability_rounds import Round
from glance_geo.core.user_messages import describe_record
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.cluster.recovery import Recovery
from glance_geo.replication.cluster.site_record import (
    SiteKeys,
    SiteRecordPublisher,
)
from glance_geo.replication.rpc import framing

LOG = logging.getLogger(__name__)

# Probability that a site prunes a record that is too large to send. It is low
# because concurrent pruning creates new siblings.
_PRUNE_PROBABILITY = 0.25
SHARED_GRACE_US = 600_000_000
"""Minimum age at which a tombstone on a shared backend is collected. Running
requests have ended by then, and every running agent has seen the deletion.
"""
# Index queries on a shared backend cross the WAN, so most runs omit them.
_RUNS_PER_SHARED_COLLECTION = 15


class RoundPeer(Protocol):
    """Interface of a peer with which stability rounds are exchanged."""

    @property
    def site(self) -> str: ...

    def round(self, local_round: Round | None) -> Round | None:
        """Exchange the state of the current stability round with the peer.

        :param local_round: this site's state, or None if it knows of no round
        :returns: the peer's state after merging, or None if there is no round
        :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed,
            but the peer may have merged the state
        """


def exchange_round(
    records: SiteRecords, peer: RoundPeer, agreed: Round | None = None
) -> Round | None:
    """Merge the state of the current stability round with a peer's.

    A new round is started if one is due. Idempotent.

    :param agreed: the result of the previous exchange with this peer; nothing
        is sent if the state is unchanged
    :returns: the merged state, or None if there is no round
    :raises Unreachable, PeerRefused, PeerMisbehaved: the request failed, but
        the peer may have merged the state
    """
    local_round = records.rounds.join_round(None, begin=True)
    if local_round is None or local_round == agreed:
        return local_round
    peer_round = peer.round(local_round)
    return (
        local_round
        if peer_round is None
        else records.rounds.join_round(peer_round, peer.site)
    )


@dataclasses.dataclass
class TombstoneStats:
    """Statistics of the garbage collection of tombstones.

    :ivar waiting: number of tombstones that were old enough in the last run,
        but that some site still blocks
    :ivar blocked_by: number of tombstones that each site blocks, because it
        has not reported its version vector or must still delete image data
    :ivar collected: number of tombstones collected since the agent started
    """

    waiting: int = 0
    blocked_by: dict[str, int] = dataclasses.field(default_factory=dict)
    collected: int = 0


def collect_tombstones(
    records: SiteRecords, sites: Iterable[str], stats: TombstoneStats
) -> None:
    """Replace the tombstones that all sites have applied with compact deletion
    markers, after the trash period.

    :param sites: the names of all member sites
    :param stats: updated with the counts of this run
    """
    sites = list(sites)
    stable, awaited = (
        records.rounds.stable_vector(sites),
        records.rounds.awaited_sites(sites),
    )
    age_us = records.trash_period_us
    if records.replicates:
        age_us = max(age_us, SHARED_GRACE_US)
    now_us = records.now_us()
    waiting, blocked, collected = 0, collections.Counter[str](), 0
    for record, token in records.gc.tombstones(now_us - age_us):
        if record.receipt and record.receipt.observed_us == NOT_STARTED_US:
            records.gc.begin_trash_period(record.key)
        # The index has only wall-clock times, which the writing site chose.
        if trash.is_recent(record, records.trash_since_us) or (
            record.kind == 'task'
            and records.observed.read().confirm(now_us) < now_us
        ):
            continue
        # A site that must still delete image data from its site-local store
        # needs the tombstone too.
        pending_sites = {
            location.site for location in pending_deletions(record, sites)
        }
        if not records.replicates and (
            stable is None or not includes(stable, record.seen)
        ):
            waiting += 1
            blocked.update(pending_sites.union(awaited))
        elif pending_sites:
            waiting += 1
            blocked.update(pending_sites)
        elif records.gc.compact_tombstone(record, token):
            collected += 1
    stats.waiting, stats.blocked_by = waiting, dict(blocked)
    stats.collected += collected
    if collected:
        LOG.info(
            'Collected the tombstones of %d deleted records that every site '
            'has applied',
            collected,
        )


def compacting_site(
    record: Record, sites: Collection[str], successor: str | None
) -> str | None:
    """Return the site that is responsible for keeping a record small.

    That site removes the record's obsolete field tombstones and excess
    concurrent values. It is the site that created the record if that is a
    member, and otherwise a core site.

    :param sites: the names of all member sites; if empty, the result is None
    :param successor: the core site that inherits from retired sites, if known
    """
    first = authority.origin_of(record)
    return first if first in sites else successor or min(sites, default=None)


def collect_field_tombstones(
    records: SiteRecords, site: str, sites: Collection[str]
) -> int:
    """Remove the tombstones of image fields that all sites have deleted.

    Each image is handled by only one site, normally its origin, so images
    of other sites are skipped. On a shared backend, all images are handled.

    :param site: name of this site
    :param sites: the names of all member sites
    :returns: the number of images changed
    """
    stable = records.rounds.stable_vector(sites)
    if stable is None and not records.replicates:
        return 0
    before_us = records.now_us() - SHARED_GRACE_US

    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        applied = (
            field_gc.writes_before(present, before_us)
            if stable is None or records.replicates
            else stable
        )
        return field_gc.gc_changes(present, applied) or None

    changed_count, successor = 0, decisions.successor_of(records.list('site'))
    for record in records.gc.images_with_field_tombstones():
        is_own = (
            records.replicates
            or compacting_site(record, sites, successor) == site
        )
        if is_own and change(record):
            # An edge origin may not remove every kind of tombstone.
            with contextlib.suppress(errors.WriteForbidden):
                records.update('image', record.id, change)
                changed_count += 1
    return changed_count


def prune_siblings(
    records: SiteRecords, site: str, sites: Collection[str], rng: random.Random
) -> int:
    """Shrink oversized records by quarantining their concurrent values.

    The record's origin does this. Other sites do it at random if the record
    is too large to replicate.

    :param site: name of this site
    :param sites: the names of all member sites
    :param rng: random number generator for that decision
    :returns: the number of records changed
    """
    changed_count = 0
    for key in sorted(records.large):
        kind, _, id = key.partition('/')
        try:
            record = records.get(kind, id)
        except errors.UNREADABLE_RECORD:
            continue
        size = 0 if record is None else len(codec.encode(record.content))
        if record is None or size <= codec.MAX_RECORD_BYTES:
            records.large.discard(key)
            continue
        successor = decisions.successor_of(records.list('site'))
        if compacting_site(record, sites, successor) == site or (
            size > framing.RECORD_MAXIMUM and rng.random() < _PRUNE_PROBABILITY
        ):
            with contextlib.suppress(errors.WriteForbidden):
                changed_count += _prune_record(records, record)
    return changed_count


def _prune_record(records: SiteRecords, record: Record) -> bool:
    def change(present: Any) -> Mapping[str, Any] | None:
        if present is None or present.sealed:
            return None
        changes = sibling_pruning.pruning_changes(
            present, codec.MAX_RECORD_BYTES, framing.RECORD_MAXIMUM
        )
        if not changes:
            return None
        size = len(codec.encode(present))
        # Quarantine the values first, so that a crash cannot lose them.
        records.quarantine.add_pruned(
            present.key,
            f'the record grew to {size} bytes through concurrent writes at '
            'many sites, so these values were pruned',
            codec.encode(sibling_pruning.pruned_values(present, changes)),
        )
        return acknowledge_deletion(present, changes)

    before = record.context
    after = records.update(record.kind, record.id, change)
    changed = after is not None and after.context != before
    if changed:
        LOG.warning(
            'Record %s had %d bytes, above the size limit: its conflicting '
            "values were moved to this site's quarantine",
            describe_record(record.key),
            len(codec.encode(record)),
        )
    return changed


class LeaderTasks:
    """Runs the once-per-site tasks: publishing the site record, and metadata
    garbage collection.

    Does nothing unless this node is the site's leader.

    :param records: record store wrapped by ``leader_only``
    :param tombstone_stats: updated by each tombstone collection
    """

    def __init__(
        self,
        rng: random.Random,
        records: SiteRecords,
        peers: PeerTable,
        publisher: SiteRecordPublisher,
        location_keys: SiteKeys,
        tombstone_stats: TombstoneStats,
        is_leader: Callable[[], bool],
    ):
        self._rng = rng
        self._site = peers.site
        self._records = records
        self._peers = peers
        self._publisher = publisher
        self._location_keys = location_keys
        self._is_leader = is_leader
        self._recovery = Recovery(records, peers.site)
        self._tombstone_stats = tombstone_stats
        self._runs = itertools.count()

    def announce(self) -> None:
        """Publish this site's details to the other sites, if they have
        changed.

        The site's replicated membership record receives its address, peers,
        software release and free space, and the fingerprints of the keys that
        sign image location URLs. Does nothing unless this node is the site's
        leader.
        """
        if self._is_leader():
            self._publisher.announce()
            self._location_keys.announce()

    def run_once(self) -> None:
        """Run the periodic metadata maintenance that only one node per site
        does.

        This publishes the site's membership record. If due, it starts a
        stability round. It then shrinks oversized records and garbage-collects
        tombstones. Idempotent. Does nothing unless this node is the site's
        leader.
        """
        if not self._is_leader():
            return
        self.announce()
        # A site without peers completes the round alone.
        self._records.rounds.join_round(None, begin=True)
        if self._records.replication.stale_reason:
            return
        prune_siblings(
            self._records, self._site, self._peers.members(), self._rng
        )
        if not self._records.replicates:
            self._recovery.resume()
        elif not self._is_shared_collection_due():
            return
        collect_tombstones(
            self._records, self._peers.members(), self._tombstone_stats
        )
        collect_field_tombstones(
            self._records, self._site, self._peers.members()
        )

    def _is_shared_collection_due(self) -> bool:
        """Return True if this run collects the tombstones of a shared backend.

        The first reachable member by name does so. A second collector only
        repeats the work.
        """
        if next(self._runs) % _RUNS_PER_SHARED_COLLECTION:
            return False
        down = {peer.client.site for peer in self._peers.unreachable()}
        members = {*self._peers.members()} - down
        return self._site == min(members, default=None)
