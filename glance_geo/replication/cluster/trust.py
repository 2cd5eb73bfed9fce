# SPDX-License-Identifier: Apache-2.0
"""Decides which sites may connect to this site.

A certificate from the CA is not sufficient. A site is trusted only if this
site lists it in the ``peers`` option, or if a trusted core site vouches for it
in its record. The lists of edge sites and of untrusted sites are ignored. An
edge site also trusts every core site whose record it has, so it can find the
cluster through another edge site.
"""

import threading
from collections import deque
from collections.abc import (
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from typing import Any

from glance_geo.core import errors, overlay, topology
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.roles import Role
from glance_geo.core.site_info import SiteInfo
from glance_geo.core.topology import Address, NodeName
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.membership import Nodes
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.limits import host_key
from glance_geo.replication.rpc.peer_client import PeerClient, SiteDirectory
from glance_geo.replication.rpc.transport import Transport
from glance_geo.replication.runtime.clock import Clock

# How long the site records are cached. The shorter time applies when an
# untrusted site connects, because it may just have been admitted.
_KNOWN_SECONDS = 30.0
_UNKNOWN_SECONDS = 5.0
# The stored name of the field that ``admitted_by`` reads.
_ADMITTED = 'invited'
# Minimum number of its ``peers`` that a site lists in its record.
_NAMED = 8
REVOKED_KEYS = 'revoked keys'


def vouched_sites(record: Record) -> Iterable[str]:
    """Return the sites that a site's record declares as trusted.

    These are a core site's configured peers and the sites that it admitted.
    Admissions outlast a demotion, because only a core site can write them.
    """
    info = SiteInfo.from_record(record)
    return {
        *(info.peers if info.role == Role.CORE else ()),
        *admitted_by(record),
    }


def admitted_by(record: Record | None) -> Iterable[str]:
    """Return the sites that a site trusts in addition to its configured peers.

    These are the sites that it readmitted, took over from a retired site, or
    added with a command of release 0.10.0.

    :param record: the site's record; None gives an empty result
    """
    return (
        () if record is None else resolved_values(record).get(_ADMITTED) or ()
    )


def vouch_for(records: SiteRecords, own: str, *sites: str) -> None:
    """Add sites to this site's record as admitted, so that every site that
    trusts this site also trusts them. Idempotent.

    :param own: name of this site
    :param sites: names of the sites to trust
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        admitted = {*admitted_by(present)}
        return (
            None
            if admitted.issuperset(sites)
            else {_ADMITTED: sorted(admitted.union(sites))}
        )

    records.update('site', own, change)


def address_of(record: Record) -> Address | None:
    """Return the address advertised in a site record, or None if there is
    none.
    """
    return topology.parse_address(SiteInfo.from_record(record).address)


def trusted_sites(
    site: str,
    named: Collection[str],
    site_records: Collection[Record],
    role: Role = Role.CORE,
) -> dict[str, str]:
    """Return the trusted sites, each mapped to a site that vouches for it.

    Trust is transitive: it starts at this site and follows the peer and
    admission lists in the site records.

    :param site: name of this site
    :param named: the sites in this site's ``peers`` option
    :param site_records: the records of all sites
    :param role: the role of this site
    """
    # A retired site vouches only for the site that retired it, which takes its
    # place in the chain of trust.
    vouches = {
        record.id: (
            {since['by']}
            if (since := membership.retired(record))
            else vouched_sites(record)
        )
        for record in site_records
    }
    # The ``peers`` option may be newer than the list in this site's record.
    own_record = next(
        (record for record in site_records if record.id == site), None
    )
    cores = membership.core_sites(site_records) if role is Role.EDGE else ()
    vouches[site] = {*named, *admitted_by(own_record), *cores}
    vouched_by: dict[str, str] = {site: site}
    waiting = deque([site])
    while waiting:
        voucher = waiting.popleft()
        for name in vouches.get(voucher, ()):
            if name not in vouched_by:
                vouched_by[name] = voucher
                waiting.append(name)
    return vouched_by


def peers_to_list(
    site: str, peers: Collection[str], site_records: Iterable[Record]
) -> Collection[str]:
    """Choose the peers that a core site lists as trusted in its record.

    Trust is transitive, so a subset of ``peers`` is enough for all of them to
    be trusted. If hundreds of sites all listed each other, every record would
    hold hundreds of names. Each site therefore always lists its next few peers
    on a ring, and lists other peers only if they cannot be reached through
    those.

    :param peers: the names of the site's configured peers
    :param site_records: the site records that are stored locally
    """
    if len(peers) <= _NAMED:
        return peers
    vouches = {
        record.id: vouched_sites(record)
        for record in site_records
        if not membership.retired(record)
        and SiteInfo.from_record(record).role == Role.CORE
    }

    def next_ones(voucher: str, candidates: Iterable[str]) -> Iterator[str]:
        # Only core sites with a record vouch for others, so only they count.
        with_record = 0
        for name in overlay.ring_order(voucher, {*candidates}):
            yield name
            with_record += name in vouches
            if with_record == _NAMED:
                return

    named = {*next_ones(site, peers)}
    unreached, reached, waiting = (
        {*peers} - named,
        {site, *named},
        deque(named),
    )
    while unreached and waiting:
        voucher = waiting.popleft()
        newly_reached = {
            *next_ones(voucher, vouches.get(voucher, ()))
        } - reached
        unreached -= newly_reached
        reached |= newly_reached
        waiting.extend(newly_reached)
    return named | unreached


def take_over(
    records: SiteRecords, own: str, site: str, named: Collection[str]
) -> list[str]:
    """Keep trusting the sites that depend on a site about to be retired.

    Trust is transitive, so sites that are trusted only through ``site`` would
    be rejected after its retirement. This function lists them as trusted in
    this site's own record. Idempotent.

    :param own: name of this site
    :param named: the sites in this site's ``peers`` option
    :returns: the names of the sites that were trusted only through ``site``
    """
    site_records = list(records.list('site'))
    rest = [record for record in site_records if record.id != site]
    dependants = sorted(
        trusted_sites(own, named, site_records).keys()
        - trusted_sites(own, named, rest).keys()
        - membership.retired_sites(site_records)
        - {site}
    )
    if dependants:
        vouch_for(records, own, *dependants)
    return dependants


def check_certificate(
    record: Record | None, certificate: Certificate, now_us: int
) -> None:
    """Check that a peer's certificate has neither expired nor been revoked.

    Either can happen after the TLS connection was established.

    :param record: record of the site that the certificate names
    :param now_us: current time in microseconds since 1970
    :raises PeerRefused: the certificate has expired or is revoked
    """
    until = membership.revoked(record)
    if certificate.issued <= until:
        raise errors.PeerRefused(
            f'the certificate of {certificate.site}/{certificate.node}, '
            f'issued {certificates.date(certificate.issued)}, is revoked, '
            "like all of the site's certificates issued until "
            f'{certificates.date(until)}, when the site was retired: create '
            f'new keys with "glance-geo site init {certificate.site} '
            '--overwrite"'
        )
    if certificate.expires_at <= now_us:
        raise errors.PeerRefused(certificates.expired_message(certificate))


def check_peer(records: SiteRecords, peer: Certificate) -> None:
    """Check that a remote site's certificate is still acceptable.

    :param records: provides the site's record, which stores revocations
    :raises PeerRefused: the certificate has expired or is revoked
    """
    try:
        record = records.get('site', peer.site)
    except errors.GeoError:
        # The peer may have an intact copy of the unreadable record. If the
        # backend is unavailable, only chunks can be stored, and chunks are
        # verified against their hashes.
        return
    check_certificate(record, peer, records.now_us())


class Admission:
    """Decides which sites may exchange requests with this site. Thread-safe.

    The attributes are cached from the last read of the site records.

    :param named: the sites in this site's ``peers`` option
    :param cached: a view of ``records`` whose site records may lag behind
    :ivar hosts: maps a host address to the only site at that address
    :ivar addresses: the advertised address of each trusted site
    :ivar nodes: the nodes of each site, with their advertised addresses
    :ivar retired: the names of the retired sites
    :ivar untrusted: the sites that have a record, but are neither trusted nor
        retired
    """

    def __init__(
        self,
        clock: Clock,
        records: SiteRecords,
        site: str,
        named: Iterable[str],
        cached: SiteRecords | None = None,
    ):
        self.hosts: dict[str, str] = {}
        self.addresses: Mapping[str, Address] = {}
        self.nodes: Mapping[str, Nodes] = {}
        self.retired: Collection[str] = ()
        self.untrusted: Sequence[str] = ()
        self._revoked: dict[str, int] = {}
        self._store = records
        self._records = cached or records
        self._site = site
        self._clock = clock
        self._lock = threading.Lock()
        self._trusted: dict[str, str] = {}
        self._read_at = float('-inf')
        self.named = {site, *named}

    def check(
        self,
        caller: Certificate,
        is_bootstrap: bool = False,
        is_routine: bool = False,
    ) -> None:
        """Check that the site in the caller's certificate may send requests to
        this site.

        :param is_bootstrap: True for a bootstrap request, which a retired site
            may send once it has been readmitted
        :param is_routine: True for a request that idle agents send, which is
            checked against the cached site record
        :raises SiteRetired: the calling site is retired
        :raises PeerRefused: the certificate has expired or is revoked, or the
            site is not trusted
        """
        site = caller.site
        records = self._records if is_routine else self._store
        record = records.get('site', site)
        self._revoked[site] = membership.revoked(record)
        since = membership.retired(record)
        if since and not (is_bootstrap and since.get('admitted')):
            raise errors.SiteRetired(
                membership.refusal(self._records, site, since)
            )
        check_certificate(record, caller, self._records.now_us())
        if not self.is_trusted(site):
            raise errors.PeerRefused(
                f'site {site} is not a trusted member: '
                f'{membership.add_instructions(site)}'
            )

    def expect(self, site_hosts: Iterable[tuple[str, str]]) -> None:
        """Record the host from which each peer is expected to connect.

        The resulting ``hosts`` attribute lets the error message for a failed
        TLS handshake name the site. Hosts that several sites share are
        omitted.

        :param site_hosts: pairs of site name and host name or IP address
        """
        sites_by_host: dict[str, list[str]] = {}
        for site, name in site_hosts:
            sites_by_host.setdefault(host_key(name), []).append(site)
        self.hosts = {
            address: sites[0]
            for address, sites in sites_by_host.items()
            if len(sites) == 1
        }

    def account(self, caller: Certificate) -> str:
        """Return the key under which a caller's connections are counted.

        The server limits the number of connections per key. The key is
        normally the name of the caller's site. All callers with certificates
        known to be revoked share one key (``REVOKED_KEYS``), so that they
        cannot exhaust their site's limit. Performs no I/O.
        """
        if caller.issued <= self._revoked.get(caller.site, 0):
            return REVOKED_KEYS
        return caller.site

    def is_trusted(self, site: str) -> bool:
        """Return True if a site is trusted. Reloads the site records if the
        cache is stale.
        """
        return site in self.named or site in self.sites(site)

    def sites(self, wanted: str | None = None) -> Mapping[str, str]:
        """Return the sites that may exchange requests with this site.

        A site is trusted if an already trusted site vouches for it by listing
        it as a peer or as admitted. The result is cached for 30 seconds.

        :param wanted: a site that the caller is looking for; if it is not in
            the cached result, the cache expires after 5 seconds instead
        :returns: maps each trusted site to a site that vouches for it
        """
        with self._lock:
            age = self._clock.monotonic() - self._read_at
            if age >= _KNOWN_SECONDS or (
                age >= _UNKNOWN_SECONDS
                and wanted is not None
                and wanted not in self._trusted
            ):
                self._read_sites()
            return self._trusted

    def nodes_of(self, site: str) -> Nodes:
        """Return the nodes of a site, each mapped to its address or None."""
        self.sites()
        return self.nodes.get(site) or membership.nodes_of(None, site)

    def reached(self, site: str) -> Sequence[Address]:
        """Return the addresses that a client of a site can fail over to.

        These are the addresses of the site's nodes. The list is empty if fewer
        than two are known.
        """
        nodes = self.nodes.get(site, {})
        addresses = [
            address for address in nodes.values() if address is not None
        ]
        return addresses if len(addresses) > 1 else []

    def refresh(self) -> Mapping[str, str]:
        """Reload the site records now, and return the trusted sites.

        :returns: maps each trusted site to a site that vouches for it
        """
        with self._lock:
            self._read_sites()
            return self._trusted

    def _read_sites(self) -> None:
        before: dict[str, str] = {}
        reached: Mapping[str, Address] = {}
        try:
            site_records = list(self._records.sites())
        except errors.UNREADABLE_RECORD:
            # The list of an unreadable record is unknown, so keep trusting all
            # sites that were trusted before.
            site_records, before = (
                list(self._records.list('site')),
                self._trusted,
            )
            readable = {record.id for record in site_records}
            reached = {
                site: address
                for site, address in self.addresses.items()
                if site not in readable
            }
        self._trusted = {
            **before,
            **trusted_sites(
                self._site, self.named, site_records, self._records.role
            ),
        }
        self.retired = membership.retired_sites(site_records)
        self.nodes = {
            record.id: membership.nodes_of(record, record.id)
            for record in site_records
        }
        self.untrusted = sorted(
            self.nodes.keys() - {*self._trusted, *self.retired}
        )
        advertised = {record.id: address_of(record) for record in site_records}
        self.addresses = {
            **reached,
            **{
                site: address
                for site, address in advertised.items()
                if address is not None and site in self._trusted
            },
        }
        self._read_at = self._clock.monotonic()


class ClientFactory(SiteDirectory):
    """Creates RPC clients that reject revoked certificates, and fail over
    between the nodes of a site.

    :param new_transport: creates the connections of one client
    :param address: returns this node's advertised address, if any
    """

    def __init__(
        self,
        clock: Clock,
        records: SiteRecords,
        admission: Admission,
        new_transport: Callable[[], Transport],
        address: Callable[[], Address | None],
    ):
        self._clock = clock
        self._records = records
        self._admission = admission
        self._new_transport = new_transport
        self._address = address

    def connect(
        self, site: str, address: Address, node: NodeName | None = None
    ) -> PeerClient:
        """Return a new client for a site, or for one of its nodes."""
        return PeerClient(
            site, address, self._new_transport(), self._clock, self, node
        )

    def check_peer(self, certificate: Certificate) -> None:
        check_peer(self._records, certificate)

    def failover_addresses(self, site: str) -> Sequence[Address]:
        return self._admission.reached(site)

    def local_address(self) -> Address | None:
        return self._address()
