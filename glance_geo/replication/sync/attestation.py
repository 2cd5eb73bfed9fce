# SPDX-License-Identifier: Apache-2.0
"""Verifies a peer's claims about the writes of third sites.

Only a site itself knows the number of its latest write. If a peer could claim
a higher number, this site would treat the third site's next writes as already
seen and never pull them. The peer must therefore present the third site's
signed attestation. Without one, the third site is asked directly. If it is
unreachable, the claim is accepted, because its writes may only arrive through
other sites.

An attestation is a signed statement by which a site confirms the number of its
latest write. Attestations are forwarded with the records.
"""

import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple, Protocol

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import fields, validation
from glance_geo.core.records.record import Context
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    pruned_key,
)
from glance_geo.replication.cluster import trust
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.messages import DigestRequest

MARK = b'\xff'
"""First byte of an attestation frame, where a record frame has its format
version.
"""


class LatestWrite(NamedTuple):
    """Identifies the most recent metadata write that a site has made.

    :ivar incarnation: the ID under which the site currently writes, which is
        its key in version vectors
    :ivar number: the sequence number of the write under that ID
    """

    incarnation: str
    number: int


class _CachedAttestation(NamedTuple):
    latest: LatestWrite
    frame: bytes


class SigningKeys(Protocol):
    """A node's credentials, which can be renewed while the agent runs."""

    @property
    def signer(self) -> Signer:
        """Signs with the current key, and verifies with the current CA."""


class Attestations:
    """Creates and caches signed statements of each site's latest write.

    These statements (attestations) are forwarded with the records, so that a
    receiver can verify that a third site's writes exist without contacting
    that site. Thread-safe.

    :param site: name of this site
    :param records: provides the revocations of the signers' certificates
    :param keys: provides this node's signer; if None, attestations are
        neither created nor accepted
    """

    def __init__(
        self, site: str, records: SiteRecords, keys: SigningKeys | None
    ):
        self._site = site
        self._records = records
        self._keys = keys
        # Protects the changes of ``_cache``.
        self._lock = threading.Lock()
        self._cache: dict[str, _CachedAttestation] = {}
        self._own: tuple[LatestWrite, Signer, bytes] | None = None

    def forget(self, sites: Iterable[str]) -> None:
        """Drop the cached statements of some sites."""
        for site in sites:
            with self._lock:
                self._cache.pop(site, None)

    def of(self, site: str) -> LatestWrite | None:
        """Return a site's latest write according to its signed statement.

        The result is None if no statement from that site is cached.
        """
        cached = self._cache.get(site)
        return None if cached is None else cached.latest

    # -- sending ----------------------------------------------------------
    def own(self, latest: LatestWrite) -> bytes | None:
        """Sign a statement of this site's latest metadata write.

        Peers forward the statement with the records, so that other sites can
        verify that this site's writes exist without contacting it.

        :param latest: identifies this site's most recent write
        :returns: the encoded statement, or None if this node has no usable
            signing key
        """
        if self._keys is None:
            return None
        signer, own = self._keys.signer, self._own
        if own is None or own[:2] != (latest, signer):
            signed = signer.sign(_text(latest))
            if signed is None:
                return None
            frame = MARK + framing.pack([*latest, *signed])
            self._own = own = latest, signer, frame
        return own[-1]

    def frames(
        self,
        own: str,
        local_vector: Mapping[str, int],
        peer_vector: Mapping[str, int],
    ) -> Iterator[bytes]:
        """Yield proofs for a peer that the writes it is about to get exist.

        Each proof is a frame with one site's signed statement of its latest
        write number. It covers a site for which the two version vectors
        differ.

        :param own: the ID under which this site currently writes, which is its
            key in version vectors
        :param local_vector: the version vector that is sent to the peer
        :param peer_vector: the peer's version vector
        """
        if local_vector == peer_vector:
            return
        differing = dict(local_vector).items() - dict(peer_vector).items()
        for site in sorted({incarnation_site(name) for name, _ in differing}):
            if site == self._site:
                frame = self.own(LatestWrite(own, local_vector.get(own, 0)))
            else:
                frame = (
                    cached.frame if (cached := self._cache.get(site)) else None
                )
            if frame is not None:
                yield frame

    # -- receiving --------------------------------------------------------
    def take(self, frame: bytes) -> None:
        """Verify and cache a site's signed statement of its latest write.

        The statement is ignored unless it is newer than the cached one and
        validly signed by the site that it describes.

        :param frame: the encoded statement, as received from a peer
        :raises PeerMisbehaved: the frame is malformed
        """
        latest, signed = _parsed(frame)
        site = incarnation_site(latest.incarnation)
        if (
            self._keys is None
            or site == self._site
            or not _is_newer(latest, self.of(site))
        ):
            return
        try:
            certificate = self._keys.signer.verify(_text(latest), signed)
            if certificate.site != site:
                return
            trust.check_peer(self._records, certificate)
        except errors.PeerRefused:
            # The sender may trust a CA that this site does not trust.
            return
        # Another thread may have cached a newer one during the verification.
        with self._lock:
            if _is_newer(latest, self.of(site)):
                self._cache[site] = _CachedAttestation(latest, frame)


def _text(latest: LatestWrite) -> bytes:
    return b'wrote\0' + framing.pack([*latest])


def _parsed(frame: bytes) -> tuple[LatestWrite, Signed]:
    items = framing.unpack(frame[len(MARK) :])
    if not (
        isinstance(items, list)
        and len(items) == 4
        and fields.is_name(items[0])
        and fields.is_count(items[1])
        and all(isinstance(item, bytes) for item in items[2:])
    ):
        raise errors.PeerMisbehaved(
            "the peer sent a malformed attestation of a site's latest write"
        )
    return LatestWrite(*items[:2]), Signed(*items[2:])


def _is_newer(latest: LatestWrite, than: LatestWrite | None) -> bool:
    """Return True if ``latest`` supersedes ``than``."""
    if than is None:
        return True
    if latest.incarnation == than.incarnation:
        return latest.number > than.number
    return (incarnation_order(latest.incarnation) or 0) >= (
        incarnation_order(than.incarnation) or 0
    )


LatestWriteQuery = Callable[[str], LatestWrite | None]
"""Queries a site for its latest write. Returns None if the site cannot be
queried.
"""


def ask(
    peers: PeerTable, attested: Attestations, site: str
) -> LatestWrite | None:
    """Ask a peer for the sequence number of its latest metadata write.

    The number is used to verify what other sites claim about that peer's
    writes.

    :param attested: caches the peer's signed statement of the number, for
        forwarding to other sites
    :returns: None if the site is unknown, retired or unresponsive, or if its
        response has no write number
    """
    peer = peers.get(site)
    if peer is None or peer.retired or peer.is_unresponsive:
        return None
    try:
        answer = peer.client.digest(DigestRequest(latest=True))
        name = answer.incarnation
        number = validation.parse_vector(answer.vector).get(name)
        if answer.attested is not None:
            attested.take(answer.attested)
    except errors.GeoError:
        return None
    return None if number is None else LatestWrite(name, number)


class ClaimVerifier:
    """Detects a peer that claims writes which other sites never made.

    If such a claim were accepted, this site would treat the third site's next
    writes as already seen, and never pull them. One instance serves one
    exchange with the peer.

    :param peer_site: name of the peer, which is trusted about its own writes
    :param site: name of this site, whose writes are not checked here
    :param local_vector: this site's version vector; writes in it need no proof
    :param ask: queries a third site for the number of its latest write
    :param attested: cache of the sites' signed statements of that number, or
        None
    :ivar refuted: the reason for each rejected claim, by version vector key
    """

    def __init__(
        self,
        peer_site: str,
        site: str,
        local_vector: Context,
        ask: LatestWriteQuery,
        attested: Attestations | None = None,
    ):
        self._trusted = (peer_site, site)
        self._ask = ask
        self._attested = attested
        self._attestation_count = 0
        self._latest = Vector(local_vector)
        self._accepted: set[str] = set()
        self._reported: dict[str, LatestWrite | None] = {}
        self.refuted: dict[str, str] = {}

    def consume_attestation(self, frame: bytes) -> bool:
        """Process a frame from the peer if it is a proof instead of a record.

        A proof (attestation) is a site's signed statement of its latest write
        number. Valid proofs are cached, and used to verify that the writes in
        the received records exist.

        :param frame: one item of the peer's response to a request for records
        :returns: True if the frame was consumed as a proof; False if the
            caller must process it
        :raises PeerMisbehaved: the proof is malformed, or there are too many
        """
        if self._attested is None or not frame.startswith(MARK):
            return False
        self._attestation_count += 1
        if self._attestation_count > fields.SITES_MAXIMUM:
            raise errors.PeerMisbehaved(
                'the peer sent more attestations (signed reports of a '
                "site's latest write) than the maximum number of sites, "
                f'{fields.SITES_MAXIMUM}'
            )
        self._attested.take(frame)
        return True

    def _is_attested(self, name: str, number: int) -> bool:
        """Return True if a signed attestation proves that the write exists."""
        site = incarnation_site(name)
        latest = self._attested.of(site) if self._attested else None
        if latest is None:
            return False
        if latest.incarnation == name:
            return number <= latest.number
        # A site never writes under an earlier incarnation again.
        present = incarnation_order(latest.incarnation) or 0
        order = number if name == pruned_key(site) else incarnation_order(name)
        return order is not None and order < present

    def _exceeds(self, name: str, number: int) -> bool:
        """Return True if the claimed write is known not to exist yet."""
        site = incarnation_site(name)
        if (
            name in self._accepted
            or site in self._trusted
            or number <= self._latest.get(name, -1)
        ):
            return False
        if name in self.refuted:
            return True
        if self._is_attested(name, number):
            self._latest[name] = max(number, self._latest.get(name, 0))
            return False
        latest = self._reported.get(site)
        if site not in self._reported or (
            latest and latest.incarnation == name
        ):
            # Ask again, because the site may have written since, but not for
            # every incarnation that a peer might invent.
            latest = self._reported[site] = self._ask(site)
        if latest is not None and name == pruned_key(site):
            return self._prunes_current_incarnation(latest, name, number)
        if latest is None or latest.incarnation != name:
            self._accepted.add(name)
            return False
        self._latest[name] = latest.number
        if number <= latest.number:
            return False
        self.refuted[name] = (
            f'the peer claims write {number} of site {site}, but that site '
            f'reports that {latest.number} is its last'
        )
        return True

    def _prunes_current_incarnation(
        self, latest: LatestWrite, name: str, order: int
    ) -> bool:
        """Return True if the peer claims that a site's current incarnation has
        been pruned.
        """
        present = incarnation_order(latest.incarnation)
        if present is None or order < present:
            self._accepted.add(name)
            return False
        self.refuted[name] = (
            'the peer claims to have all writes of site '
            f'{incarnation_site(name)} up to its writer ID {order}, but that '
            f'site still uses the writer ID {present}'
        )
        return True

    def check(self, seen: Mapping[str, int]) -> None:
        """Check that a received record refers only to writes that were made.

        This stops a faulty or malicious peer from inventing writes of other
        sites.

        :param seen: the record's version vector
        :raises RecordInvalid: the vector includes a write that does not exist
        """
        for name, number in seen.items():
            if self._exceeds(name, number):
                raise errors.RecordInvalid(self.refuted[name])

    def verified_vector(self, vector: Context) -> Context:
        """Return a peer's version vector without writes that do not exist.

        An entry that claims more writes than its site has made is lowered to
        that site's latest verified write.
        """
        return {
            name: self._latest.get(name, 0)
            if self._exceeds(name, number)
            else number
            for name, number in vector.items()
        }
