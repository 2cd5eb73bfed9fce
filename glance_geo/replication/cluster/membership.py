# SPDX-License-Identifier: Apache-2.0
"""Which sites take part: their records, retirement, and what each has seen.

A site's record is written by the site itself (where its node is, and which
sites it lets in), and by whoever retires it. A retired site holds nothing up,
and is not listened to: what it wrote meanwhile must not slip in beside what
was forgotten without it. Its certificates never count again. It comes back
when an operator admits it at another site, with new ones, and begins anew.
"""

import logging
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from glance_geo.core import errors, topology
from glance_geo.core.interfaces.records import RecordReader, SiteRecords
from glance_geo.core.records.record import REVOKED, Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.topology import (
    Address,
    NodeName,
    incarnation_site,
    node_name,
)
from glance_geo.disk import ownership
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.sync.ingest import take_one

LOG = logging.getLogger(__name__)

NODES_MAXIMUM = 16
"""How many nodes of one site are known to others."""
Nodes = Mapping[NodeName, Address | None]
"""The nodes of a site, and where each is reached, if it says so."""


def retired(record: Record | None) -> dict[str, Any] | None:
    """Return when and where a site was retired; None: it was not."""
    return (
        None
        if record is None
        else resolved_values(record).get('retired') or None
    )


def revoked(record: Record | None) -> int:
    """Return until when a site's certificates are revoked, in microseconds
    since 1970; 0: none is."""
    return 0 if record is None else record.extra.get(REVOKED, 0)


def nodes_of(record: Record | None, site: str) -> Nodes:
    """Return the nodes of a site, as it says.

    :param record: the site's; None: there is none yet
    """
    said = {} if record is None else resolved_values(record).get('site') or {}
    # It tells of its own nodes only, and not of so many that all have to
    # keep connections to them.
    found = [
        name
        for name in sorted(said.get('nodes') or ())
        if name.startswith(f'{site}/')
    ][:NODES_MAXIMUM]
    if found:
        return {
            NodeName(name): topology.parse_address(said['nodes'][name])
            for name in found
        }
    # The site has a single node.
    return {
        NodeName(said.get('node') or node_name(site)): topology.parse_address(
            said.get('address')
        )
    }


def nodes_at(records: Iterable[Record]) -> list[NodeName]:
    """Return the nodes of some sites, one site after another.

    :param records: the sites'
    """
    return [node for site in records for node in nodes_of(site, site.id)]


def retired_sites(found: Iterable[Record]) -> set[str]:
    """Return the names of those sites that are retired."""
    return {record.id for record in found if retired(record)}


def members(log: RecordReader, named: Iterable[str]) -> list[str]:
    """Return the names of the sites that take part.

    :param named: sites that count though they have no record yet
    :raises RecordCorrupt, RecordTooNew: a site's record can't be read:
        nothing may be decided without it
    """
    known = list(log.sites())
    return sorted(
        ({record.id for record in known} | {*named}) - retired_sites(known)
    )


def read_pages(log: RecordReader) -> bool:
    """Say whether every site that takes part reads pages of holdings: each
    says so in its record.

    :raises RecordCorrupt, RecordTooNew: a site's record can't be read
    """
    return all(
        (resolved_values(record).get('site') or {}).get('pages')
        for record in log.sites()
        if not retired(record)
    )


def leaving(record: Record | None) -> bool:
    """Say whether a site is about to leave, and hands on what it has."""
    return record is not None and bool(resolved_values(record).get('leaving'))


def set_leaving(log: SiteRecords, site: str, leaves: bool) -> bool:
    """Say at this site that it is about to leave, or not any more; return
    whether that is new."""
    if leaving(log.get('site', site)) is leaves:
        return False
    log.update('site', site, lambda present: {'leaving': leaves})
    return True


def learn(log: SiteRecords, encoded: bytes) -> bool:
    """Take in what a peer that refuses this site has of its record.

    By merging: a peer that has not heard yet that the site was taken back
    says nothing new.

    :returns: whether it was new
    :raises PeerMisbehaved: it is another record
    """
    own = incarnation_site(log.incarnation)
    return take_one(log, encoded, f'site/{own}')


def farewell(log: SiteRecords, site: str, since: Mapping[str, Any]) -> str:
    """Say what to do at a site that was retired."""
    return (
        f'site {site} was retired at site {since["by"]} and takes no more '
        f'writes: no other site would hear of them. Use another site. '
        f'{way_back(log, site, since)}'
    )


def mark(log: SiteRecords, site: str, marker: Path) -> None:
    """Say in a file whether a site may take writes: it is there if not, and
    says what to do."""
    since = retired(log.get('site', site))
    if since is None:
        marker.unlink(missing_ok=True)
        return
    if not marker.exists():
        LOG.error(
            'Site %s was retired at site %s: it takes no more writes',
            site,
            since['by'],
        )
    # What to do changes once it is admitted.
    fresh = marker.with_suffix('.new')
    with open(fresh, 'w', encoding='utf-8', opener=ownership.opener) as file:
        file.write(farewell(log, site, since))
    fresh.replace(marker)


def refusal(log: SiteRecords, site: str, since: Mapping[str, Any]) -> str:
    """Say to a retired site why it is not answered."""
    return (
        f'site {site} was retired at site {since["by"]}. '
        f'{way_back(log, site, since)}'
    )


def way_back(log: SiteRecords, site: str, since: Mapping[str, Any]) -> str:
    """Say how a retired site comes back."""
    admitted = since.get('admitted')
    by = (admitted or since)['by']
    first = (
        f'It was admitted at site {by}: to take it back,'
        if admitted
        else f'To take it back, run "glance-geo site admit {site}" at '
        f'site {by} or another one that takes part,'
    )
    last = (
        'restart glance-geo-agent'
        if log.replicates
        else f'stop glance-api and glance-geo-agent, run "glance-geo site '
        f'bootstrap --from {by}", and start them again'
    )
    return (
        f'{first} make new keys for it where the authority is '
        f'("glance-geo site init {site} --overwrite"), and at {site} '
        f'{last}'
    )


def admit(log: SiteRecords, site: str, by: str) -> bool:
    """Let a retired site come back: it may begin anew, with new keys.

    May be repeated.

    :returns: whether it has to begin anew; where the engine replicates it
        has all that there is, and takes part at once
    :raises PeerRefused: it is not retired, as far as is known here
    """

    def change(present: Record | None) -> dict[str, Any]:
        since = retired(present)
        if since is None:
            raise errors.PeerRefused(
                f'site {site} is not retired, as far as site {by} knows: a '
                f'new site is let in by [glance_geo] peers'
            )
        if log.replicates:
            return {'retired': None}
        return {
            'retired': {
                **since,
                'admitted': {'by': by, 'at': int(time.time())},
            }
        }

    # Revoke the old keys now if the retirement did not revoke them.
    log.update(
        'site',
        site,
        change,
        extra=None
        if revoked(log.get('site', site))
        else {REVOKED: time.time_ns() // 1000},
    )
    return not log.replicates


def revoke(log: SiteRecords, current: Certificate) -> None:
    """Revoke a site's certificates from before its current one: whoever has
    a copy of those keys is refused. May be repeated.

    :raises PeerRefused: no such site is known
    """
    if log.get('site', current.site) is None:
        raise errors.PeerRefused(f'no site {current.site} is known here')
    log.update(
        'site',
        current.site,
        lambda present: {},
        extra={REVOKED: current.issued - 1},
    )


def take_back(log: SiteRecords, site: str) -> None:
    """Let a site take part again that begins anew.

    :raises SiteRetired: it was retired, and nobody has admitted it
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        since = retired(present)
        if since is None:
            return None
        if not since.get('admitted'):
            raise errors.SiteRetired(refusal(log, site, since))
        return {'retired': None}

    log.update('site', site, change)
