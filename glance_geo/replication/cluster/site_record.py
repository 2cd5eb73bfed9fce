# SPDX-License-Identifier: Apache-2.0
"""Publishes a site's details to other sites, and its retirement to the local
glance-api.

The details include the fingerprints of the keys with which the site verifies
signed image locations. They show an operator the progress of a key rotation:
while any site accepts a stolen key, the thief can set image locations there.
"""

import dataclasses
from collections.abc import Callable, Collection, Mapping
from importlib import metadata
from pathlib import Path
from typing import Any

from glance_geo.core.interfaces.nodes import Node
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.placement import capacity
from glance_geo.core.records import codec
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.status import LocationKeysStatus
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.cluster import membership, trust

KEYS_FIELD = 'location_keys'

KeyFingerprints = Mapping[str, str]
"""Maps a key ID to the key's fingerprint."""

Keys = Callable[[], tuple[KeyFingerprints, str | None]]
"""Returns the keys that this site accepts (the signing key first), and the
error from reading the key file, if any.
"""


def release() -> str | None:
    """Return the installed version of glance_geo, or None if the package is
    not installed.
    """
    try:
        return metadata.version('glance_geo')
    except metadata.PackageNotFoundError:
        return None


@dataclasses.dataclass(frozen=True)
class LocalNode:
    """The facts about this node that it publishes.

    :ivar node: the node's full name, ``<site>/<node>``
    :ivar zone: the ``zone`` option, which only a core site publishes
    :ivar address: returns this node's advertised address, or None
    :ivar free_bytes: returns the space that is available for new replicas
    :ivar retired_marker: path of the file that tells glance-api that the site
        is retired; None if the node runs no glance-api
    """

    site: str
    node: NodeName
    zone: str
    address: Callable[[], Address | None]
    free_bytes: Callable[[], int]
    retired_marker: Path | None


class SiteRecordPublisher:
    """Keeps this site's record and the local retirement marker file up to
    date.

    :param check: called with this node's address; raises ConfigurationInvalid
        if another agent runs under the same site name
    :param nodes: returns the nodes of this site, which the record lists if
        there are several
    :param uncached: the record store for the marker file, if ``records`` has a
        cache
    :ivar peers: the sites in the ``peers`` option
    :ivar release: the installed version of glance_geo, or None if unknown
    """

    def __init__(
        self,
        local: LocalNode,
        records: SiteRecords,
        peers: Collection[str],
        nodes: Callable[[], Mapping[NodeName, Node]],
        check: Callable[[Address | None], None],
        uncached: SiteRecords | None = None,
    ):
        self.local = local
        self.peers = peers
        self.release = release()
        self._site = local.site
        self._records = records
        self._uncached = uncached or records
        self._nodes = nodes
        self._check = check
        self._published_address: Address | None = None

    def announce(self) -> None:
        """Publish this site's address, peers, release and free space.

        They are written to the site's record if they have changed. Nothing is
        written while the local metadata is marked as stale and must first
        catch up with other sites.

        :raises ConfigurationInvalid: another agent runs under this site's name
        """
        if self._records.replication.stale_reason:
            return
        address = self.local.address()
        stated = self._records.get('site', self._site)
        nodes = self._reached()
        role = self._records.role
        named: set[str] = set()
        if role is Role.CORE:
            named.update(
                trust.admitted_by(stated),
                trust.peers_to_list(
                    self._site, self.peers, self._records.list('site')
                ),
            )
        present = SiteInfo(
            name=self._site,
            node=self.local.node,
            record_version=codec.VERSION,
            peers=tuple(sorted(named)),
            release=self.release,
            address=None if address is None else str(address),
            role=role.value,
            zone=self.local.zone if role is Role.CORE else '',
            free_bytes=capacity.advertised_free_space(
                self.local.free_bytes(),
                SiteInfo.from_record(stated).free_bytes,
            ),
            nodes=nodes if len(nodes) > 1 else {},
        )

        def change(record: Record | None) -> Mapping[str, Any] | None:
            if SiteInfo.as_published(record) == present:
                return None
            return {'site': present.to_document()}

        if change(stated):
            recorded_addresses = {
                *membership.nodes_of(stated, self._site).values()
            }
            if self._published_address and recorded_addresses - {
                None,
                address,
                self._published_address,
            }:
                self._check(address)
            self._records.update('site', self._site, change)
        self._published_address = address

    def _reached(self) -> dict[str, str]:
        """Return the address of each node of this site."""
        return {
            name: str(node.address)
            for name, node in sorted(self._nodes().items())
            if node.address is not None
        }

    def mark(self) -> None:
        """Update the marker file that makes the local glance-api reject writes
        if the site is retired.

        A file can be checked without a round trip, and without a running
        agent.
        """
        if self.local.retired_marker is not None:
            membership.mark(
                self._uncached, self._site, self.local.retired_marker
            )


def no_keys() -> tuple[KeyFingerprints, str | None]:
    """Report no keys for signing image locations, and no error.

    This is the key provider for a site without a key file.
    """
    return {}, None


def difference(
    own: KeyFingerprints, remote: KeyFingerprints | None
) -> dict[str, Any]:
    """Compare two sites' keys for signing image location URLs.

    :param own: the fingerprints of this site's keys, by key ID
    :param remote: the same for the other site; None gives ``{'unreported':
        True}``
    :returns: lists of key IDs under ``missing`` (only at this site), ``extra``
        (only at the other site) and ``different`` (unequal fingerprints);
        empty if the keys match
    """
    if remote is None:
        return {'unreported': True}
    differences = {
        'missing': sorted(own.keys() - remote.keys()),
        'extra': sorted(remote.keys() - own.keys()),
        'different': sorted(
            name
            for name in own.keys() & remote.keys()
            if own[name] != remote[name]
        ),
    }
    return {kind: names for kind, names in differences.items() if names}


class SiteKeys:
    """Detects sites that accept different keys for signed image URLs.

    It publishes the fingerprints of this site's location signing keys, and
    compares them with those of the other sites. Operators use the result to
    follow a key rotation.

    :param keys: returns the fingerprints by key ID, and any error from reading
        the key file
    """

    def __init__(self, site: str, records: SiteRecords, keys: Keys):
        self._site = site
        self._records = records
        self._keys = keys

    def announce(self) -> None:
        """Publish the fingerprints of this site's URL signing keys.

        They are written to the site's record if they have changed, so that
        other sites can compare them with their own.
        """
        present = dict(self._keys()[0])
        # No keys means that the file is unreadable, so the published keys may
        # still be correct.
        if present and not self._records.replication.stale_reason:
            self._records.update(
                'site',
                self._site,
                lambda record: (
                    None
                    if record
                    and resolved_values(record).get(KEYS_FIELD) == present
                    else {KEYS_FIELD: present}
                ),
            )

    def status(self) -> LocationKeysStatus:
        """Return the status of the keys that sign image location URLs."""
        own, error = self._keys()
        differences = {
            record.id: difference(own, resolved_values(record).get(KEYS_FIELD))
            for record in self._records.list('site')
            if record.id != self._site and not membership.retired(record)
        }
        return LocationKeysStatus(
            accepted=list(own),
            error=error,
            mismatches={
                site: mismatch
                for site, mismatch in sorted(differences.items())
                if mismatch
            },
        )
