# SPDX-License-Identifier: Apache-2.0
"""Who is let in: not everybody whom the authority gave a certificate.

A site is let in if this site names it in its ``peers``, or a site that is
itself let in and takes part does. So one that is taken out of ``peers``
everywhere is shut out, wherever it calls, and what it says of itself, or what
a site that nobody named says, counts for nothing.
"""

import threading
import time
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
from glance_geo.core.topology import Address
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.membership import Nodes
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc.addresses import host

# What the sites say is read again after so long; sooner for one that is not
# let in, which may have been named just now.
_KNOWN_SECONDS = 30.0
_UNKNOWN_SECONDS = 5.0
_INVITED = 'invited'
# So many of its ``peers`` a site names at least.
_NAMED = 8
REVOKED_KEYS = 'revoked keys'


def named_by(record: Record) -> Iterable[str]:
    """Return the sites that a site names: in its ``peers``, or invited."""
    peers = (resolved_values(record).get('site') or {}).get('peers') or ()
    return {*peers, *invited_by(record)}


def invited_by(record: Record | None) -> Iterable[str]:
    """Return the sites that a site names beside those in its ``peers``."""
    return (
        () if record is None else resolved_values(record).get(_INVITED) or ()
    )


def name(log: SiteRecords, own: str, *sites: str) -> None:
    """Let sites in, at all that let this one in. May be repeated.

    :param own: this site
    """

    def change(present: Record | None) -> dict[str, Any] | None:
        known = {*invited_by(present)}
        return (
            None
            if known.issuperset(sites)
            else {_INVITED: sorted(known.union(sites))}
        )

    log.update('site', own, change)


def address_of(record: Record) -> Address | None:
    """Return where a site says that it is reached; None: it advertises no
    address."""
    return topology.parse_address(
        (resolved_values(record).get('site') or {}).get('address')
    )


def let_in(
    site: str, named: Collection[str], found: Collection[Record]
) -> dict[str, str]:
    """Return the sites that are let in, each with one that names it.

    :param named: the sites in this site's own ``peers``
    :param found: the records of all sites
    """
    # Whoever released a site takes its place for those that named it.
    says = {
        record.id: (
            {since['by']}
            if (since := membership.retired(record))
            else named_by(record)
        )
        for record in found
    }
    # What its record says of ``peers`` may be older than these.
    own = next((record for record in found if record.id == site), None)
    says[site] = {*named, *invited_by(own)}
    by: dict[str, str] = {site: site}
    waiting = deque([site])
    while waiting:
        teller = waiting.popleft()
        for name in says.get(teller, ()):
            if name not in by:
                by[name] = teller
                waiting.append(name)
    return by


def to_name(
    site: str, peers: Collection[str], found: Iterable[Record]
) -> Collection[str]:
    """Return which of its ``peers`` a site names in its record, so that all of
    them are let in by whoever lets this one in.

    Hundreds of sites that have each other in ``peers`` would have as many
    names in each record. So each names the next few on a ring, which none of
    them leaves out; the others only where those do not lead to them.

    :param found: the records of sites that are here
    """
    if len(peers) <= _NAMED:
        return peers
    says = {
        record.id: named_by(record)
        for record in found
        if not membership.retired(record)
    }

    def next_ones(teller: str, its: Iterable[str]) -> Iterator[str]:
        # Those that say nothing lead to nobody.
        speaking = 0
        for name in overlay.ring_order(teller, {*its}):
            yield name
            speaking += name in says
            if speaking == _NAMED:
                return

    named = {*next_ones(site, peers)}
    left, reached, waiting = {*peers} - named, {site, *named}, deque(named)
    while left and waiting:
        teller = waiting.popleft()
        found_there = {*next_ones(teller, says.get(teller, ()))} - reached
        left -= found_there
        reached |= found_there
        waiting.extend(found_there)
    return named | left


def take_over(
    log: SiteRecords, own: str, site: str, named: Collection[str]
) -> list[str]:
    """Let those sites in that another one alone lets in, which is about to be
    retired: or they were shut out with it. May be repeated.

    :param own: this site
    :param named: the sites in its ``peers``
    :returns: which these are
    """
    known = list(log.list('site'))
    rest = [record for record in known if record.id != site]
    found = sorted(
        let_in(own, named, known).keys()
        - let_in(own, named, rest).keys()
        - membership.retired_sites(known)
        - {site}
    )
    if found:
        name(log, own, *found)
    return found


def check_certificate(record: Record | None, its: Certificate) -> None:
    """Check that a certificate still counts.

    A connection may be older than what ended it.

    :param record: of the site that the certificate names
    :raises PeerRefused: it ended, or was revoked; the text says whose it is
    """
    until = membership.revoked(record)
    if its.issued <= until:
        raise errors.PeerRefused(
            f'the certificate of {its.site}/{its.node}, issued '
            f'{certificates.date(its.issued)}, is revoked, as all until '
            f'{certificates.date(until)}, when the site was retired: make '
            f'new keys with "glance-geo site init {its.site} --overwrite"'
        )
    if its.ends <= time.time_ns() // 1000:
        raise errors.PeerRefused(certificates.expired_message(its))


def check_peer(log: SiteRecords, peer: Certificate) -> None:
    """Check the certificate of a site that was called.

    :raises PeerRefused: it does not count any more
    """
    certificates.check_member(peer)
    try:
        record = log.get('site', peer.site)
    except errors.GeoError:
        # It may be the one that has what can't be read here. Nothing that it
        # sends can be stored while the engine is away, but for chunks, which
        # are held against their names.
        return
    check_certificate(record, peer)


class Admission:
    """Says who may call a site, and whom it may call. Safe for several
    threads.

    :param named: the sites in this site's own ``peers``
    :ivar hosts: address -> the site that is reached there
    :ivar addresses: of the sites that are let in, as they said when it was
        looked last
    :ivar nodes: site -> its nodes, and where each is, if it says so
    :ivar retired: the sites that were retired then
    """

    def __init__(
        self,
        log: SiteRecords,
        site: str,
        named: Iterable[str],
        clock: Callable[[], float] = time.monotonic,
    ):
        self.hosts: dict[str, str] = {}
        self.addresses: Mapping[str, Address] = {}
        self.nodes: Mapping[str, Nodes] = {}
        self.retired: Collection[str] = ()
        self._revoked: dict[str, int] = {}
        self._log = log
        self._site = site
        self._clock = clock
        self._lock = threading.Lock()
        self._let_in: dict[str, str] = {}
        self._read_at = float('-inf')
        self.named = {site, *named}

    def check(self, caller: Certificate, begins_anew: bool = False) -> None:
        """Check that a site may call this one.

        :param begins_anew: what it calls is for a site that does
        :raises SiteRetired: it has to begin anew first
        :raises PeerRefused: its certificate does not count, or nobody lets
            it in
        """
        site = caller.site
        record = self._log.get('site', site)
        self._revoked[site] = membership.revoked(record)
        since = membership.retired(record)
        if since and not (begins_anew and since.get('admitted')):
            raise errors.SiteRetired(
                membership.refusal(self._log, site, since)
            )
        check_certificate(record, caller)
        if not self.lets_in(site):
            raise errors.PeerRefused(
                f'no site lets site {site} in: run "glance-geo site '
                f'admit {site} --new" at site {self._site}, or at another '
                f'one that takes part, or add {site}@host:port to '
                f'[glance_geo] peers there'
            )

    def expect(self, places: Iterable[tuple[str, str]]) -> None:
        """Note the addresses of sites, where only one is at an address.

        :param places: (site, host name or address)
        """
        found: dict[str, list[str]] = {}
        for site, name in places:
            found.setdefault(host(name), []).append(site)
        self.hosts = {
            address: sites[0]
            for address, sites in found.items()
            if len(sites) == 1
        }

    def account(self, caller: Certificate) -> str:
        """Return on whose account a connection goes: its site's, or that of
        all who were refused with revoked keys, who must not use up what the
        site may have. Asks nobody."""
        if caller.issued <= self._revoked.get(caller.site, 0):
            return REVOKED_KEYS
        return caller.site

    def lets_in(self, site: str) -> bool:
        """Say whether a site is let in; reads what others say at times."""
        return site in self.named or site in self.sites(site)

    def sites(self, wanted: str | None = None) -> Mapping[str, str]:
        """Return the sites that are let in, each with one that names it.

        :param wanted: if it is not among them, look again soon
        """
        with self._lock:
            age = self._clock() - self._read_at
            if age >= _KNOWN_SECONDS or (
                age >= _UNKNOWN_SECONDS
                and wanted is not None
                and wanted not in self._let_in
            ):
                self._read_sites()
            return self._let_in

    def nodes_of(self, site: str) -> Nodes:
        """Return the nodes of a site, and where each is."""
        self.sites()
        return self.nodes.get(site) or membership.nodes_of(None, site)

    def reached(self, site: str) -> Sequence[Address]:
        """Return where a site's nodes are, if it has several."""
        known = self.nodes.get(site, {})
        found = [address for address in known.values() if address is not None]
        return found if len(found) > 1 else []

    def look(self) -> Mapping[str, str]:
        """Read what the sites say now; return as ``sites`` does."""
        with self._lock:
            self._read_sites()
            return self._let_in

    def _read_sites(self) -> None:
        before: dict[str, str] = {}
        reached: Mapping[str, Address] = {}
        try:
            found = list(self._log.sites())
        except (errors.RecordCorrupt, errors.RecordTooNew):
            # Whom the site names that can't be read is not known: nobody is
            # shut out by that.
            found, before = list(self._log.list('site')), self._let_in
            readable = {record.id for record in found}
            reached = {
                site: address
                for site, address in self.addresses.items()
                if site not in readable
            }
        self._let_in = {**before, **let_in(self._site, self.named, found)}
        self.retired = membership.retired_sites(found)
        self.nodes = {
            record.id: membership.nodes_of(record, record.id)
            for record in found
        }
        said = {record.id: address_of(record) for record in found}
        self.addresses = {
            **reached,
            **{
                site: address
                for site, address in said.items()
                if address is not None and site in self._let_in
            },
        }
        self._read_at = self._clock()
