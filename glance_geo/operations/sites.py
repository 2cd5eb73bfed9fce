# SPDX-License-Identifier: Apache-2.0
"""The sites that take part: releasing one that leaves, beginning one anew."""

import dataclasses
import difflib
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import ProgressReporter
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import Record
from glance_geo.db.records import limits
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine, record_files
from glance_geo.replication.cluster import admission, membership, retirement
from glance_geo.replication.cluster.retirement import SoleReplica
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import bootstrap


@dataclasses.dataclass(frozen=True)
class SiteStanding:
    """A site, and how this node reaches it.

    :ivar state: ``this site``, ``alive``, ``suspect``, ``down``,
        ``leaving``, ``retired``, ``not trusted``, or who let it in
    :ivar rtt_ms: as measured. None, as all that follows: not known, or it
        does not apply
    :ivar estimated_rtt_ms: as the positions of both sites have it
    :ivar bytes_per_s: that came in its latest transfers
    :ivar synced: how many seconds ago
    :ivar release: of glance_geo, that it runs
    :ivar days_left: for which its certificate counts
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


def standings(agent: AgentCalls) -> list[SiteStanding]:
    """Return the sites that an agent knows. It tries those that it has not
    heard of late: that takes seconds, if some don't answer."""
    found = agent.call('/reach', {})
    status = agent.call('/status', {})
    peers = {peer['site']: peer for peer in status['peers']}
    return [
        dataclasses.replace(
            _standing(status, site, peers.get(site), found.get(site)),
            release=status['releases'].get(site),
        )
        for site in status['sites']
    ]


def _standing(
    status: Mapping[str, Any],
    site: str,
    peer: Mapping[str, Any] | None,
    found: Mapping[str, Any] | None,
) -> SiteStanding:
    own = status['certificate'] if site == status['site'] else None
    days_left = own['days_left'] if own else None
    if site in status['retired']:
        return SiteStanding(site, 'retired', days_left=days_left)
    if site == status['site']:
        return SiteStanding(site, 'this site', days_left=days_left)
    if peer is None or found is None:
        by = status['trusted_sites'].get(site)
        return SiteStanding(site, f'trusted by {by}' if by else 'not trusted')
    state, by = found['state'], found['reached_by']
    return SiteStanding(
        site,
        'leaving' if state == 'alive' and site in status['leaving'] else state,
        peer['rtt_ms'],
        peer['estimated_rtt_ms'],
        peer['bytes_per_s'],
        peer['last_sync_seconds_ago'],
        days_left=peer['certificate_days_left'],
        error='; '.join(
            filter(None, [peer['error'], by and f'site {by} reaches it'])
        )
        or None,
    )


def retire(
    records: SiteRecords,
    site: str,
    by: str,
    peer: Callable[[], PeerClient] | None,
    named: Collection[str] = (),
) -> tuple[Sequence[SoleReplica], Sequence[str]]:
    """Release a site: nothing waits for it any more. May be repeated.

    :param by: the site that does
    :param peer: asks the site what it has now; None: what it alone has is
        given up
    :param named: the sites that ``by`` has in its ``peers``
    :returns: the images that are given up with it, and the sites that it
        alone had let in: ``by`` does now
    :raises Unreachable: it may have writes that are at no other site
    :raises PeerRefused: it alone has the bits of images
    """
    has = None
    if peer is not None:
        try:
            # The site is asked first, so that its latest writes count too.
            has = validation.parse_vector(peer().digest({}).get('vector'))
        except errors.Unreachable as error:
            raise errors.Unreachable(
                f'{error}. It may have writes that are at no other site: '
                f'bring its link up, or give them up with --force'
                + retirement.describe_sole_replicas(
                    retirement.find_sole_replicas(records, site)
                )
            ) from error
    taken_over = admission.take_over(records, by, site, named)
    lost = retirement.retire(records, site, by, peer is None, has)
    return lost, taken_over


@dataclasses.dataclass(frozen=True)
class Admitted:
    """A site that was let in.

    :ivar state: ``trusted``, ``member`` (again), or ``admitted``: it may
        come back
    :ivar way_back: how; None: nothing is to be done
    """

    state: str
    way_back: str | None = None


def admit(
    records: SiteRecords,
    site: str,
    by: str,
    configured: Collection[str] = (),
    is_new: bool = False,
) -> Admitted:
    """Let a site in: a new one, or one that was retired. May be repeated.

    :param by: the site that does
    :param configured: the sites in this site's ``peers``
    :param is_new: accept a name that no site knows yet
    :raises ConfigurationInvalid: the name is malformed or unknown
    """
    if not options.is_name(site):
        raise errors.ConfigurationInvalid(
            f'{site!r}: use lower-case letters, digits and hyphens'
        )
    known = {*configured}
    for record in records.list('site'):
        known |= {record.id, *admission.vouched_sites(record)}
    if site not in known and not is_new:
        similar = difflib.get_close_matches(site, known, 1)
        hint = f' Did you mean {similar[0]}?' if similar else ''
        raise errors.ConfigurationInvalid(
            f'site {site} is not known.{hint} To admit a new site, run '
            f'"glance-geo site admit {site} --new"'
        )
    returns = membership.retired(records.get('site', site)) is not None
    begins_anew = returns and membership.admit(records, site, by)
    # Whoever let it in before may have left.
    admission.vouch_for(records, by, site)
    if begins_anew:
        return Admitted('admitted', way_back(records, site))
    return Admitted('member' if returns else 'trusted')


def join(
    records: RecordStore,
    peer: PeerClient,
    export: str,
    progress: ProgressReporter,
) -> int | None:
    """Begin a new site's metadata from the site that invited it. May be
    repeated.

    :param export: see ``begin_anew``, which says what is raised, too
    :returns: how many records that has; None: the engine replicates by itself
    """
    came = None
    if not records.replicates:
        came = begin_anew(records, peer, export, progress).records
    admission.vouch_for(records, records.site, peer.site)
    return came


def resume(records: RecordStore) -> str | None:
    """Let a site write although its metadata is an older copy.

    :returns: what it lacked; None: nothing
    """
    behind = records.stale_reason
    if behind:
        records.insist()
    return behind or None


def way_back(records: SiteRecords, site: str) -> str:
    """Return the steps by which a retired site comes back."""
    since = membership.retired(records.get('site', site))
    return f'{membership.rejoin_instructions(records, site, since or {})}.'


@dataclasses.dataclass(frozen=True)
class BegunAnew:
    """Result of a bootstrap.

    :ivar records: how many the other site has
    :ivar differing: of how many what was here was another
    :ivar lacking: keys of those that the other site can't read
    :ivar unseen: how many it had not seen; they are in the file
    :ivar incarnation: under which the site writes from now on
    """

    records: int
    differing: int
    lacking: Sequence[str]
    unseen: int
    incarnation: str


def begin_anew(
    records: RecordStore,
    peer: PeerClient,
    export: str,
    progress: ProgressReporter,
) -> BegunAnew:
    """Begin a site's metadata anew from another site's.

    All that the other has is fetched first; if that fails, nothing is
    changed, and it may be repeated.

    :param export: new file for what only this site has; what is fetched takes
        room beside it meanwhile
    :raises ConfigurationInvalid: the engine replicates by itself, or the file
        is there
    :raises Unreachable, PeerRefused: the other site gives nothing
    :raises DiskFull: there is no room for it
    """
    if records.replicates:
        raise errors.ConfigurationInvalid(
            'metadata_backend replicates by itself: there is nothing to '
            'bootstrap'
        )
    unseen: list[Record] = []

    def begin(seen: Any) -> None:
        unseen.extend(bootstrap.unseen(records, seen))
        if unseen and Path(export).exists():
            raise errors.ConfigurationInvalid(
                f'{export} is there already, maybe of an earlier bootstrap: '
                f'move it away, or name another file with --export. Nothing '
                f'was changed'
            )
        if unseen:
            record_files.write(export, unseen, len(unseen))
        quarantine.reset_metadata(records)

    found = bootstrap.run(
        records,
        peer,
        begin,
        progress,
        str(Path(export).absolute().parent),
        lambda count, size: limits.check_free_space(
            records.engine, count, size
        ),
    )
    return BegunAnew(
        found.compared,
        found.merged + found.dropped,
        tuple(found.lacking),
        len(unseen),
        records.incarnation,
    )
