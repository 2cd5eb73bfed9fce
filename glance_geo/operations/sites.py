# SPDX-License-Identifier: Apache-2.0
"""Manages cluster membership: lists, retires, readmits and bootstraps
sites.
"""

import dataclasses
import difflib
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.status import AgentStatus, PeerStatus
from glance_geo.db.records import limits
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import agents, quarantine, record_files
from glance_geo.replication.cluster import membership, retirement, trust
from glance_geo.replication.cluster.retirement import SoleReplica
from glance_geo.replication.rpc import local_messages
from glance_geo.replication.rpc.messages import DigestRequest, Empty
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap


@dataclasses.dataclass(frozen=True)
class SiteStatus:
    """The status of a site, as seen from this node.

    A value of None means unknown or not applicable.

    :ivar state: ``this site``, ``alive``, ``suspect``, ``down``, ``leaving``,
        ``retired``, ``not trusted`` or ``trusted by <site>``
    :ivar rtt_ms: measured round-trip time
    :ivar estimated_rtt_ms: round-trip time estimated from network coordinates
    :ivar bytes_per_s: throughput of the latest downloads from the site
    :ivar synced: seconds since the last metadata synchronization
    :ivar release: version of glance_geo that the site runs
    :ivar days_left: days until the site's certificate expires
    """

    site: str
    state: str
    rtt_ms: float | None = None
    estimated_rtt_ms: float | None = None
    bytes_per_s: int | None = None
    synced: float | None = None
    release: str | None = None
    days_left: int | None = None
    error: str | None = None
    role: str | None = None
    zone: str | None = None


def list_sites(agent: AgentCalls) -> list[SiteStatus]:
    """Return the status of every site that the agent knows.

    The agent probes the sites that it has not contacted recently, which takes
    several seconds if any of them is down.
    """
    probes = local_messages.PROBE.call(agent, Empty())
    status = agents.get_status(agent)
    peers = {peer.site: peer for peer in status.peers}
    return [
        dataclasses.replace(
            _make_status(status, site, peers.get(site), probes.get(site)),
            release=status.releases.get(site),
            role=status.roles.get(site),
            zone=status.zones.get(site) or None,
        )
        for site in status.sites
    ]


def _make_status(
    status: AgentStatus,
    site: str,
    peer: PeerStatus | None,
    probe: local_messages.SiteProbe | None,
) -> SiteStatus:
    certificate = status.certificate if site == status.site else None
    days_left = certificate.days_left if certificate else None
    if site in status.retired:
        return SiteStatus(site, 'retired', days_left=days_left)
    if site == status.site:
        return SiteStatus(site, 'this site', days_left=days_left)
    if peer is None or probe is None:
        other_site = status.trusted_sites.get(site)
        return SiteStatus(
            site, f'trusted by {other_site}' if other_site else 'not trusted'
        )
    state, other_site = probe.state, probe.reached_by
    return SiteStatus(
        site,
        'leaving' if state == 'alive' and site in status.leaving else state,
        peer.rtt_ms,
        peer.estimated_rtt_ms,
        peer.bytes_per_s,
        peer.last_sync_seconds_ago,
        days_left=peer.certificate_days_left,
        error='; '.join(
            filter(
                None,
                [
                    peer.error,
                    other_site and f'reachable from site {other_site}',
                ],
            )
        )
        or None,
    )


def retire(
    records: SiteRecords,
    reachable: frozenset[str],
    site: str,
    local_site: str,
    peer: Callable[[], PeerClient] | None,
    configured: Collection[str] = (),
) -> tuple[Sequence[SoleReplica], Sequence[str]]:
    """Permanently remove a site from the cluster. Safe to run again.

    The remaining sites stop waiting for it to acknowledge writes. Sites that
    were trusted only because the removed site had admitted them stay trusted:
    ``local_site`` vouches for them instead.

    :param reachable: the nodes that have responded to a probe
    :param local_site: name of the site that performs the removal
    :param peer: connects to the site to check for unreplicated writes; None to
        force the removal and accept the loss of data that only the site has
    :param configured: the sites in this site's ``peers`` option
    :returns: the images that are lost with the site, and the names of the
        sites that ``local_site`` now vouches for
    :raises Unreachable: the site is unreachable, and may have unreplicated
        writes
    :raises PeerRefused: the site has the only replica of some images, or this
        site is an edge site
    """
    membership.require_core(records, f'retire site {site}')
    site_vector = None
    if peer is not None:
        try:
            # Query the site first, so that its latest writes are included.
            site_vector = validation.parse_vector(
                peer().digest(DigestRequest()).vector
            )
        except errors.Unreachable as error:
            raise errors.Unreachable(
                f'{error}. The site may have writes that no other site has: '
                'restore its link, or use --force to accept their loss'
                + retirement.describe_sole_replicas(
                    retirement.find_sole_replicas(records, site, reachable)
                )
            ) from error
    taken_over = trust.take_over(records, local_site, site, configured)
    lost = retirement.retire(
        records, site, local_site, peer is None, site_vector, reachable
    )
    return lost, taken_over


def readmit(
    records: SiteRecords,
    site: str,
    local_site: str,
    configured: Collection[str] = (),
) -> bool:
    """Allow a retired site to be a member again. Safe to run again.

    :param local_site: name of the site that vouches for it
    :param configured: the sites in this site's ``peers`` option
    :returns: True if the site must still replace its metadata with a copy from
        another site; False if it is a member
    :raises ConfigurationInvalid: the site is neither retired nor a member
    :raises PeerRefused: this site is an edge site
    """
    membership.require_core(records, f'readmit site {site}')
    site_records = list(records.list('site'))
    retired = membership.retired_sites(site_records)
    if site in retired:
        # The site that vouched for it before may have been retired.
        trust.vouch_for(records, local_site, site)
        return membership.admit(records, site, local_site)
    if site in trust.trusted_sites(local_site, configured, site_records):
        return False
    similar = difflib.get_close_matches(site, retired, 1)
    hint = f' Did you mean {similar[0]}?' if similar else ''
    raise errors.ConfigurationInvalid(
        f'cannot readmit site {site}, because it is not a retired site.{hint} '
        f'A new site needs no admission: {membership.add_instructions(site)}'
    )


def check_can_leave(records: RecordStore) -> None:
    """Check, before a long drain, that this site may leave the cluster.

    :raises PeerRefused: this site is the last core site
    """
    membership.check_can_leave(records, records.site)


def set_zone(records: SiteRecords, site: str, zone: str) -> None:
    """Assign a site to a zone, overriding its option. Safe to run again.

    :param zone: empty to put the site in no zone
    :raises ConfigurationInvalid: the zone is malformed or the site is unknown
    :raises PeerRefused: this site is an edge site
    """
    membership.require_core(records, f'set the zone of site {site}')
    if zone and not options.is_name(zone):
        raise errors.ConfigurationInvalid(
            f'invalid zone name {zone!r}: use lower-case letters, digits and '
            'hyphens (32 at most)'
        )
    if records.get('site', site) is None:
        raise errors.ConfigurationInvalid(
            f'cannot set the zone of site {site}: it is unknown. Check the '
            'name with "glance-geo site list", and that its agent has started'
        )
    records.update('site', site, lambda present: {'zone': zone or None})


def resume(records: RecordStore) -> str | None:
    """Allow this site to accept writes although its metadata is stale.

    A site whose metadata is out of date, for example after a restore, normally
    rejects writes until it has caught up with another site.

    :returns: why the metadata was considered stale; None if it was not
    :raises SiteStale: the site's disk may not be mounted
    """
    records.new_database.check()
    stale_reason = records.replication.stale_reason
    if stale_reason:
        records.rollbacks.force_writes()
    return stale_reason or None


def describe_rejoin(records: SiteRecords, site: str) -> str:
    """Return instructions for bringing a retired site back into the
    cluster.
    """
    since = membership.retired(records.get('site', site))
    return f'{membership.rejoin_instructions(records, site, since or {})}.'


@dataclasses.dataclass(frozen=True)
class SiteBootstrapResult:
    """The result of replacing a site's metadata with another site's copy.

    :ivar records: number of records at the source site
    :ivar differing: number of local records that differed from the source
    :ivar unreadable: keys of the records that the source site cannot read
    :ivar rejected: the reason for each record that this site has rejected
    :ivar unseen: number of local records that the source site had not seen,
        which were saved to the export file
    :ivar incarnation: the new ID that identifies this site's writes in version
        vectors
    """

    records: int
    differing: int
    unreadable: Sequence[str]
    rejected: Sequence[str]
    unseen: int
    incarnation: str


def bootstrap_from(
    records: RecordStore,
    peer: PeerClient,
    export: str,
    progress: ProgressReporter,
) -> SiteBootstrapResult:
    """Replace this site's metadata with a full copy from another site.

    The copy is downloaded first. If that fails, nothing is changed and the
    call can be repeated.

    :param export: new file for the records that only this site has; its
        directory also holds the download temporarily
    :raises ConfigurationInvalid: the metadata backend has its own replication,
        or the export file already exists
    :raises Unreachable, PeerRefused: the other site did not supply its records
    :raises DiskFull: there is not enough free space for the copy
    """
    if records.replicates:
        raise errors.ConfigurationInvalid(
            'cannot bootstrap this site: the database in [glance_geo] '
            'metadata_backend replicates the metadata between sites itself, '
            'so there is nothing to bootstrap'
        )
    unseen: list[Record] = []
    rejections: list[tuple[str, Context, str]] = []

    def rejected(record: Record | None, error: errors.GeoError) -> None:
        key, seen = (record.key, record.seen) if record else ('', {})
        rejections.append((key, seen, str(error)))

    def begin(seen: Any) -> None:
        unseen.extend(bootstrap.unseen(records, seen))
        if unseen and Path(export).exists():
            raise errors.ConfigurationInvalid(
                f'{export} already exists, possibly from an earlier '
                'bootstrap: move it away, or specify another file with '
                '--export. Nothing was changed'
            )
        if unseen:
            record_files.write(export, unseen, len(unseen))
        quarantine.reset_metadata(records, peer.site)

    result = bootstrap.run(
        SystemClock(),
        records,
        peer,
        begin,
        progress,
        str(Path(export).absolute().parent),
        lambda count, size: limits.check_free_space(
            records.backend, count, size
        ),
        rejected,
    )
    return SiteBootstrapResult(
        result.compared,
        result.merged + result.dropped,
        tuple(result.lacking),
        [
            reason
            for key, seen, reason in rejections
            # The order of arrival can cause a temporary rejection.
            if not (
                seen
                and validation.is_key(key)
                and includes(records.seen_at(key), seen)
            )
        ],
        len(unseen),
        records.replication.incarnation,
    )
