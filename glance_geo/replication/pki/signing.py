# SPDX-License-Identifier: Apache-2.0
"""Signs messages with a node's TLS key, and verifies other nodes' signatures.

A signature proves the origin of a message even if a third node relays it.
"""

import functools
import logging
from collections.abc import Iterable
from typing import NamedTuple

from cryptography import exceptions, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from glance_geo.core import errors
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.runtime.clock import Clock

LOG = logging.getLogger(__name__)

# Domain separation: TLS uses the same key, but never signs this prefix.
_PURPOSE = b'glance_geo signs\0'
_ALGORITHM = ec.ECDSA(hashes.SHA256())


class Signed(NamedTuple):
    """A signature together with the certificate that is needed to verify it.

    :ivar certificate: the signing node's certificate, as DER
    """

    certificate: bytes
    signature: bytes


class _TrustedCertificate(NamedTuple):
    """A certificate that was issued by a trusted CA.

    :ivar expires_at: the earlier of the expiry times of the certificate and
        the CA, in microseconds since 1970
    """

    certificate: Certificate
    key: ec.EllipticCurvePublicKey
    expires_at: int


class Signer:
    """Signs messages as one node, and verifies other nodes' signatures.
    Thread-safe.

    :param authorities: certificates of the trusted certificate authorities, as
        PEM
    :param certificate: the node's PEM certificate, optionally followed by its
        chain
    :param key: the node's private key, as PEM
    """

    def __init__(
        self, clock: Clock, authorities: bytes, certificate: bytes, key: bytes
    ):
        self._clock = clock
        self._authorities = authorities
        self._certificate = x509.load_pem_x509_certificate(
            certificate
        ).public_bytes(serialization.Encoding.DER)
        self._key = _private_key(key)

    def sign(self, text: bytes) -> Signed | None:
        """Sign a message with this node's key, using ECDSA with SHA-256.

        :returns: the signature and this node's certificate, or None if the key
            is not a usable elliptic curve key such as "glance-geo site init"
            creates
        """
        if self._key is None:
            return None
        return Signed(
            self._certificate, self._key.sign(_PURPOSE + text, _ALGORITHM)
        )

    def verify(self, text: bytes, signed: Signed) -> Certificate:
        """Verify the signature of a message, and return the signing node's
        certificate.

        :raises PeerRefused: the signature is invalid, or the certificate is
            expired or not from a trusted CA
        """
        trusted = _load_trusted(signed.certificate, self._authorities)
        if trusted is None or trusted.expires_at <= self._clock.time_us():
            raise errors.PeerRefused(
                'the signing certificate has expired or was not issued by a '
                'trusted CA'
            )
        try:
            trusted.key.verify(signed.signature, _PURPOSE + text, _ALGORITHM)
        except exceptions.InvalidSignature:
            raise errors.PeerRefused(
                'the signature does not match the signed data: the data was '
                'modified after signing, or was signed with another key'
            ) from None
        return trusted.certificate


def _private_key(key: bytes) -> ec.EllipticCurvePrivateKey | None:
    try:
        private_key = serialization.load_pem_private_key(key, None)
    except (ValueError, TypeError, exceptions.UnsupportedAlgorithm) as error:
        # TLS may still accept the key. Peers then query this site directly.
        LOG.info(
            'This node cannot sign messages, because its private key cannot '
            'be loaded: %s',
            error,
        )
        return None
    return (
        private_key
        if isinstance(private_key, ec.EllipticCurvePrivateKey)
        else None
    )


@functools.lru_cache(2048)
def _load_trusted(
    certificate: bytes, authorities: bytes
) -> _TrustedCertificate | None:
    """Parse a DER node certificate; return None unless a trusted CA issued
    it.
    """
    try:
        parsed = x509.load_der_x509_certificate(certificate)
        identity, key = certificates.read(parsed), parsed.public_key()
    except (ValueError, errors.ConfigurationInvalid):
        return None
    if not isinstance(key, ec.EllipticCurvePublicKey):
        return None
    ca = issuer(parsed, x509.load_pem_x509_certificates(authorities))
    if ca is None:
        return None
    ends = int(ca.not_valid_after_utc.timestamp() * 1e6)
    return _TrustedCertificate(identity, key, min(identity.expires_at, ends))


def issuer(
    certificate: x509.Certificate, authorities: Iterable[x509.Certificate]
) -> x509.Certificate | None:
    """Return the CA among ``authorities`` that signed a certificate, or
    None.
    """
    for ca in authorities:
        try:
            certificate.verify_directly_issued_by(ca)
        except (ValueError, TypeError, exceptions.InvalidSignature):
            continue
        return ca
    return None
