# SPDX-License-Identifier: Apache-2.0
"""Attestations: signed statements by which a site confirms the number of its
latest write.

They are forwarded with the records, so a receiver can verify a third site's
writes without contacting that site.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple, Protocol

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import fields
from glance_geo.core.topology import incarnation_order, incarnation_site
from glance_geo.replication.cluster import admission
from glance_geo.replication.pki.signing import Signed, Signer
from glance_geo.replication.rpc import framing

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
        self._cache: dict[str, _CachedAttestation] = {}
        self._own: tuple[LatestWrite, Signer, bytes] | None = None

    def forget(self, sites: Iterable[str]) -> None:
        """Drop the cached statements of some sites."""
        for site in sites:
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
            admission.check_peer(self._records, certificate)
        except errors.PeerRefused:
            # The sender may trust a CA that this site does not trust.
            return
        # If two pulls race here, the older statement may win. It is still
        # true, and the next pull replaces it.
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
