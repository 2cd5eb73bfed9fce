# SPDX-License-Identifier: Apache-2.0
"""Determines which of a CA's certificates the cloud still uses.

The directory of the certificate authority (CA) records only what was issued.
Retirements, revocations and the nodes of each site are in the metadata.
"""

from collections.abc import Collection, Iterable
from enum import StrEnum

from glance_geo.core import errors
from glance_geo.core.records.record import Record
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import node_name
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki.certificates import Certificate


class State(StrEnum):
    """The state of the latest certificate of a node."""

    VALID = 'valid'
    EXPIRED = 'expired'
    UNKNOWN = 'unknown'
    """This host has no metadata about the site."""
    RETIRED = 'retired'
    UNUSED = 'unused'
    """The site does not list the node: it was removed, or never started."""
    REVOKED = 'revoked'


OBSOLETE = (State.RETIRED, State.UNUSED, State.REVOKED)
"""The states of the certificates that no member of the cloud relies on."""


class CertificateStates:
    """The states of certificates, according to one site's metadata.

    :param sites: the site records; empty if this host has none
    :param issued: the latest certificate of each node
    :param now_us: the current time in microseconds since 1970
    """

    def __init__(
        self,
        sites: Iterable[Record],
        issued: Collection[Certificate],
        now_us: int,
    ):
        self._sites = {record.id: record for record in sites}
        self._nodes = {node_name(each.site, each.node) for each in issued}
        self._now_us = now_us

    def of(self, certificate: Certificate) -> State:
        """Return the state of a certificate."""
        record = self._sites.get(certificate.site)
        if self._is_retired(certificate.site):
            return State.RETIRED
        if record and self._is_unused(certificate, record):
            return State.UNUSED
        if record and certificate.issued <= membership.revoked(record):
            return State.REVOKED
        if certificate.expires_at <= self._now_us:
            return State.EXPIRED
        return State.VALID if record else State.UNKNOWN

    def check_member(self, site: str) -> None:
        """Check that a site may be given keys.

        :raises SiteRetired: the site is retired, and was not readmitted
        """
        if self._is_retired(site):
            raise errors.SiteRetired(
                f'cannot issue keys to site {site}, because it is retired. '
                f'To readmit it, first run "glance-geo site admit {site}" at '
                'a core site'
            )

    def _is_retired(self, site: str) -> bool:
        since = membership.retired(self._sites.get(site))
        return since is not None and not since.get('admitted')

    def _is_unused(self, certificate: Certificate, record: Record) -> bool:
        listed = membership.nodes_of(record, record.id)
        return (
            SiteInfo.from_record(record).is_published
            # A readmitted site can return with other nodes.
            and not membership.retired(record)
            # A site's only node may use a certificate with another node name.
            and not self._nodes.isdisjoint(listed)
            and node_name(record.id, certificate.node) not in listed
        )
