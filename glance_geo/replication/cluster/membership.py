# SPDX-License-Identifier: Apache-2.0
"""Reads and changes site records: membership, retirement, readmission and
revocation.

A site writes its own record (its nodes and the sites that it trusts), and
a core site writes to it to retire it. A retired site no longer blocks
tombstone collection. Its requests are rejected, because its writes could
resurrect records that were collected without it, and its certificates are
revoked permanently. To return, it must be readmitted at a core site, get new
certificates and bootstrap again.
"""

import logging
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from glance_geo.core import errors, topology
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.record import REVOKED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import (
    Address,
    NodeName,
    incarnation_site,
    node_name,
)
from glance_geo.disk.atomic_write import write_file
from glance_geo.replication.pki.certificates import Certificate

LOG = logging.getLogger(__name__)

# Less than the day by which other sites allow a revocation to be ahead.
_CLOCK_TOLERANCE_US = 12 * 3600 * 1_000_000
NODES_MAXIMUM = 16
"""Maximum number of nodes per site that other sites take into account."""
Nodes = Mapping[NodeName, Address | None]
"""Maps each node of a site to its advertised address, or None."""


def retired(record: Record | None) -> dict[str, Any] | None:
    """Return the retirement details of a site record, or None if the site is
    not retired.

    The keys are ``by`` (the retiring site), ``at`` (Unix time) and, after
    readmission, ``admitted``.
    """
    return (
        None
        if record is None
        else resolved_values(record).get('retired') or None
    )


def revoked(record: Record | None) -> int:
    """Return a site's revocation time in microseconds since 1970, or 0 if
    there is none.

    All of the site's certificates issued up to that time are revoked.
    """
    return 0 if record is None else record.extra.get(REVOKED, 0)


def revocation_time(records: SiteRecords, site: str) -> int:
    """Return a time that revokes all of a site's current certificates.

    A revocation is permanent, so it must not follow a clock that has jumped.
    It would then revoke future certificates, or leave the current ones valid.

    :returns: microseconds since 1970
    """
    now_us, record = records.now_us(), records.get('site', site)
    confirmed_us = records.observed.read().confirm(now_us)
    signers = [version.signer for version in record.versions] if record else []
    return max(
        min(now_us, confirmed_us + _CLOCK_TOLERANCE_US),
        0,
        *(signer.issued for signer in signers if signer.site == site),
    )


def read_current(
    records: RecordReader, sites: Iterable[str]
) -> dict[str, Record]:
    """Return the existing records of some sites, by site name.

    On Riak, ``get`` and ``sites`` substitute an older state for an unavailable
    site record. This function fails instead.

    :raises BackendUnavailable: a record is unavailable
    :raises RecordCorrupt: a record cannot be decoded by this release
    """
    current = {}
    for state in records.states([f'site/{site}' for site in sites]):
        if not isinstance(state, Record) or state.sealed:
            raise errors.RecordCorrupt(
                f'the record {state.key} is corrupt, or needs a newer release'
            )
        current[state.id] = state
    return current


def nodes_of(record: Record | None, site: str) -> Nodes:
    """Return the nodes listed in a site's record, each mapped to its address
    or None.

    :param record: the site's record; if None, one node with the default name
        is assumed
    """
    advertised = SiteInfo.from_record(record)
    # Accept only the site's own nodes, and limit their number, because other
    # sites keep connections to them.
    names = [
        name
        for name in sorted(advertised.nodes)
        if name.startswith(f'{site}/')
    ][:NODES_MAXIMUM]
    if names:
        return {
            NodeName(name): topology.parse_address(advertised.nodes[name])
            for name in names
        }
    # The site has a single node.
    return {
        NodeName(advertised.node or node_name(site)): topology.parse_address(
            advertised.address
        )
    }


def nodes_at(records: Iterable[Record]) -> list[NodeName]:
    """Return the node names of several sites, grouped by site.

    :param records: the records of the sites
    """
    return [node for site in records for node in nodes_of(site, site.id)]


def retired_sites(site_records: Iterable[Record]) -> set[str]:
    """Return the names of the retired sites among the given site records."""
    return {record.id for record in site_records if retired(record)}


def core_sites(site_records: Iterable[Record]) -> list[str]:
    """Return the sorted names of the core sites that are not retired."""
    return sorted(
        record.id
        for record in site_records
        if SiteInfo.from_record(record).role == Role.CORE
        and not retired(record)
    )


def require_core(records: SiteRecords, action: str) -> None:
    """Check that this site may administer the cluster.

    :param action: completes the sentence "cannot ..."
    :raises PeerRefused: this site is an edge site
    """
    if records.role is Role.CORE:
        return
    own = incarnation_site(records.replication.incarnation)
    cores = [name for name in core_sites(records.list('site')) if name != own]
    raise errors.PeerRefused(
        f'cannot {action} at the edge site {own}, because only a core site '
        'can do that. Use a core site: '
        f'{", ".join(cores) or "none is known here yet"}'
    )


def check_can_leave(records: RecordReader, site: str) -> None:
    """Check that the cluster can still be administered without a site.

    :raises PeerRefused: the site is the last core site
    """
    if core_sites(records.list('site')) == [site]:
        raise errors.PeerRefused(
            f'site {site} cannot leave, because it is the last core site. '
            'First promote another site with "glance-geo keys renew SITE '
            '--role core". If no other site remains, switch this site off'
        )


def members(records: RecordReader, named: Iterable[str]) -> list[str]:
    """Return the sorted names of all member sites, that is, the known sites
    that are not retired.

    :param named: sites to include even if they have no record yet
    :raises RecordCorrupt, RecordTooNew: a site record is unreadable, so the
        membership is unknown
    """
    site_records = list(records.sites())
    return sorted(
        ({record.id for record in site_records} | {*named})
        - retired_sites(site_records)
    )


def leaving(record: Record | None) -> bool:
    """Return True if a site record marks the site as draining: handing off its
    replicas before a shutdown.
    """
    return record is not None and bool(resolved_values(record).get('leaving'))


def set_leaving(records: SiteRecords, site: str, leaves: bool) -> bool:
    """Mark a site as draining its replicas, or clear that mark.

    A draining site hands off its replicas to other sites before a shutdown.

    :param leaves: True to set the mark in the site's record, False to clear it
    :returns: True if the mark changed
    """
    if leaving(records.get('site', site)) is leaves:
        return False
    records.update('site', site, lambda present: {'leaving': leaves})
    return True


def learn(records: SiteRecords, encoded: bytes, sender: str) -> bool:
    """Learn of this site's retirement from a peer that rejects it.

    The peer's copy of this site's record is merged into the local one, so an
    outdated copy cannot undo a readmission.

    :param encoded: the peer's copy of this site's record
    :param sender: the peer's site
    :returns: True if the local record changed
    :raises PeerMisbehaved: the peer sent a different or invalid record
    """
    own = incarnation_site(records.replication.incarnation)
    with validation.requested_record(
        encoded, f'site/{own}', records.now_us()
    ) as record:
        return records.receive(record, sender)


def retired_write_message(
    records: SiteRecords, site: str, since: Mapping[str, Any]
) -> str:
    """Return the error message for writes at a retired site.

    The message includes instructions for rejoining the cluster.

    :param since: the retirement details from the site's record, such as ``by``
        (the site that retired it)
    """
    return (
        f'site {site} was retired at site {since["by"]} and no longer '
        'accepts writes, because they would not be replicated. Use another '
        f'site. {rejoin_instructions(records, site, since)}'
    )


def mark(records: SiteRecords, site: str, marker: Path) -> None:
    """Create the marker file if the site is retired, and remove it otherwise.

    glance-api rejects writes while the file exists. The file contains the
    error message.
    """
    since = retired(records.get('site', site))
    if since is None:
        marker.unlink(missing_ok=True)
        return
    if not marker.exists():
        LOG.error(
            'Site %s was retired at site %s and no longer accepts writes',
            site,
            since['by'],
        )
    # Always rewrite the file, because the instructions change after
    # readmission.
    write_file(marker, retired_write_message(records, site, since).encode())


def refusal(records: SiteRecords, site: str, since: Mapping[str, Any]) -> str:
    """Return the error message for rejecting a retired site's requests.

    :param since: the retirement details from the site's record, such as ``by``
        (the site that retired it)
    """
    return (
        f'site {site} was retired at site {since["by"]}. '
        f'{rejoin_instructions(records, site, since)}'
    )


def add_instructions(site: str) -> str:
    """Return operator instructions for making a new site a member."""
    return (
        f'to add it, list {site}@HOST:PORT in [glance_geo] peers at a core '
        'site, and restart glance-geo-agent there'
    )


def rejoin_instructions(
    records: SiteRecords, site: str, since: Mapping[str, Any]
) -> str:
    """Return operator instructions for rejoining after a retirement.

    :param site: name of the retired site
    :param since: the retirement details from the site's record: ``by`` (the
        site that retired it) and, after readmission, ``admitted``
    """
    admitted = since.get('admitted')
    by = (admitted or since)['by']
    first = (
        f'It was admitted at site {by}: to rejoin,'
        if admitted
        else f'To rejoin, run "glance-geo site admit {site}" at site {by} or '
        'another core site,'
    )
    last = (
        'restart glance-geo-agent'
        if records.replicates
        else f'stop glance-api and glance-geo-agent, run "glance-geo site '
        f'bootstrap --from {by}", and start them again'
    )
    return (
        f'{first} create new keys for it on the host with the CA '
        f'("glance-geo site init {site} --overwrite"), and at {site} {last}'
    )


def admit(records: SiteRecords, site: str, by: str) -> bool:
    """Allow a site that was removed from the cluster (retired) to rejoin.

    The site needs new keys, because its old certificates are revoked.

    :param site: name of the retired site
    :param by: name of this site
    :returns: True if the site must first reload its metadata from a peer
        (bootstrap); False if the metadata backend does its own replication, so
        that the site is a member immediately
    :raises PeerRefused: the site is not retired according to the local records
    """

    def change(present: Record | None) -> dict[str, Any]:
        since = retired(present)
        if since is None:
            raise errors.PeerRefused(
                f'cannot readmit site {site}: it is not retired according to '
                f'site {by}; {add_instructions(site)}'
            )
        if records.replicates:
            return _rejoining(present)
        return {
            'retired': {
                **since,
                'admitted': {'by': by, 'at': records.now_us() // 1_000_000},
            }
        }

    # Revoke the old keys now if the retirement did not revoke them.
    records.update(
        'site',
        site,
        change,
        extra=None
        if revoked(records.get('site', site))
        else {REVOKED: revocation_time(records, site)},
    )
    return not records.replicates


def _rejoining(record: Record | None) -> dict[str, Any]:
    """Return the changes that end a retirement, and the drain before it."""
    return {'retired': None, **({'leaving': False} if leaving(record) else {})}


def revoke(records: SiteRecords, current: Certificate) -> None:
    """Revoke all certificates of a site that were issued before ``current``.
    Idempotent.

    The role in ``current`` is recorded, because a demoted site might never
    update its own description.

    :raises PeerRefused: the site is unknown, or this site is an edge site
    """
    require_core(records, 'revoke certificates')
    if records.get('site', current.site) is None:
        raise errors.PeerRefused(
            f'cannot revoke the certificates of site {current.site}: it is '
            'unknown at this site'
        )
    records.update(
        'site',
        current.site,
        lambda present: {'role': current.role.value},
        extra={REVOKED: current.issued - 1},
    )


def reinstate(records: SiteRecords, site: str, role: Role = Role.EDGE) -> None:
    """Make a previously removed (retired) site a cluster member again.

    This is the last step of rejoining: the site has been readmitted, and now
    reloads its metadata from a peer (bootstraps). Does nothing for an active
    site.

    :param role: the role in the site's new certificate
    :raises SiteRetired: the site is retired and has not been readmitted
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        since = retired(present)
        if since is None:
            return None
        if not since.get('admitted'):
            raise errors.SiteRetired(refusal(records, site, since))
        return {**_rejoining(present), 'role': role.value}

    records.update('site', site, change)
