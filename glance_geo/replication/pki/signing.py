# SPDX-License-Identifier: Apache-2.0
"""Signing with the key of a node's certificate, and checking what another node
signed, whoever brings it."""

import functools
import logging
import time
from collections.abc import Iterable
from typing import NamedTuple

from cryptography import exceptions, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from glance_geo.core import errors
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate

LOG = logging.getLogger(__name__)

# TLS signs with the same key, and never a text that begins so.
_PURPOSE = b'glance_geo signs\0'
_ALGORITHM = ec.ECDSA(hashes.SHA256())


class Signed(NamedTuple):
    """What shows who signed a text.

    :ivar certificate: of the node, as DER
    """

    certificate: bytes
    signature: bytes


class _Known(NamedTuple):
    """A certificate of which an authority is known.

    :ivar ends: when the first of the two does; microseconds since 1970
    """

    certificate: Certificate
    key: ec.EllipticCurvePublicKey
    ends: int


class Signer:
    """Signs as one node, and knows who else signed. Safe for several threads.

    :param authorities: the certificates of those that are trusted, as PEM
    :param certificate: the node's; others may follow it
    :param key: the node's
    """

    def __init__(self, authorities: bytes, certificate: bytes, key: bytes):
        self._authorities = authorities
        self._certificate = x509.load_pem_x509_certificate(
            certificate
        ).public_bytes(serialization.Encoding.DER)
        self._key = _private_key(key)

    def sign(self, text: bytes) -> Signed | None:
        """Return what shows that this node signed a text; None: it has a key
        of another kind than "glance-geo site init" makes."""
        if self._key is None:
            return None
        return Signed(
            self._certificate, self._key.sign(_PURPOSE + text, _ALGORITHM)
        )

    def who(self, text: bytes, signed: Signed) -> Certificate:
        """Return the certificate of the node that signed a text.

        :raises PeerRefused: nobody did whom a trusted authority knows
        """
        known = _known(signed.certificate, self._authorities)
        if known is None or known.ends <= time.time_ns() // 1000:
            raise errors.PeerRefused('no authority knows who signed it')
        try:
            known.key.verify(signed.signature, _PURPOSE + text, _ALGORITHM)
        except exceptions.InvalidSignature:
            raise errors.PeerRefused('it was not signed so') from None
        return known.certificate


def _private_key(key: bytes) -> ec.EllipticCurvePrivateKey | None:
    try:
        found = serialization.load_pem_private_key(key, None)
    except (ValueError, TypeError, exceptions.UnsupportedAlgorithm) as error:
        # TLS takes it all the same: others go on to ask this site.
        LOG.info('Nothing is signed by this node: %s', error)
        return None
    return found if isinstance(found, ec.EllipticCurvePrivateKey) else None


@functools.lru_cache(2048)
def _known(certificate: bytes, authorities: bytes) -> _Known | None:
    """Return what a certificate says, if one of some authorities issued it."""
    try:
        found = x509.load_der_x509_certificate(certificate)
        said, key = certificates.read(found), found.public_key()
    except (ValueError, errors.ConfigurationInvalid):
        return None
    if said.is_invitation or not isinstance(key, ec.EllipticCurvePublicKey):
        return None
    by = issuer(found, x509.load_pem_x509_certificates(authorities))
    if by is None:
        return None
    ends = int(by.not_valid_after_utc.timestamp() * 1e6)
    return _Known(said, key, min(said.ends, ends))


def issuer(
    found: x509.Certificate, authorities: Iterable[x509.Certificate]
) -> x509.Certificate | None:
    """Return the authority, of some, that signed a certificate."""
    for each in authorities:
        try:
            found.verify_directly_issued_by(each)
        except (ValueError, TypeError, exceptions.InvalidSignature):
            continue
        return each
    return None
