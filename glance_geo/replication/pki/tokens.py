# SPDX-License-Identifier: Apache-2.0
"""The token that invites a site: pure functions.

It holds a key and a certificate that count for hours, the authorities by which
the site knows the others, and where one of them is. What the site gets for it
waits there, sealed: only the token opens it.
"""

import base64
import binascii
import zlib
from typing import NamedTuple

import msgpack
from cryptography import fernet, x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from glance_geo.core import errors, topology
from glance_geo.core.topology import Address
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.identity import NodeKeys

_BEGIN = 'geo1.'
_LONGEST = 64 * 1024


class Token(NamedTuple):
    """An invitation.

    :ivar by: the site that invites
    :ivar address: where that is reached
    :ivar keys: by which the invited site is known there
    """

    by: str
    address: Address
    keys: NodeKeys

    @property
    def certificate(self) -> Certificate:
        """The one that counts for hours; it names the invited site."""
        return certificates.read(
            x509.load_pem_x509_certificate(self.keys.certificate)
        )


def _private(key: bytes) -> bytes:
    """Return a private key, which comes as PEM, as DER."""
    return serialization.load_pem_private_key(key, None).private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _box(token: NodeKeys) -> fernet.Fernet:
    secret = HKDF(
        hashes.SHA256(), 32, None, b'glance_geo: what a token opens'
    ).derive(_private(token.key))
    return fernet.Fernet(base64.urlsafe_b64encode(secret))


def seal(token: NodeKeys, keys: NodeKeys) -> bytes:
    """Return keys so that only whoever has a token can read them.

    :param token: the keys that are in it
    """
    return _box(token).encrypt(msgpack.packb(list(keys)))


def unseal(token: NodeKeys, sealed: object) -> NodeKeys:
    """Return the keys that were sealed for a token.

    :raises PeerMisbehaved: there are none
    """
    try:
        keys = msgpack.unpackb(
            _box(token).decrypt(sealed if isinstance(sealed, bytes) else b'')
        )
        return NodeKeys(*keys)
    except (fernet.InvalidToken, TypeError) as error:
        raise errors.PeerMisbehaved(
            'what came is not what this token opens'
        ) from error


def encode(token: Token) -> str:
    """Return a token as a line of letters, digits, ``-`` and ``_``."""
    trusted, certificate, key, _ = token.keys
    packed = msgpack.packb(
        [
            token.by,
            str(token.address),
            [
                each.public_bytes(serialization.Encoding.DER)
                for each in x509.load_pem_x509_certificates(trusted)
            ],
            x509.load_pem_x509_certificate(certificate).public_bytes(
                serialization.Encoding.DER
            ),
            _private(key),
        ]
    )
    text = base64.urlsafe_b64encode(zlib.compress(packed, 9)).decode()
    return _BEGIN + text.rstrip('=')


def decode(text: str) -> Token:
    """Return what a token says.

    :raises ConfigurationInvalid: it is none, or not whole
    """
    text = ''.join(text.split())  # a terminal may have broken the line
    try:
        if not text.startswith(_BEGIN):
            raise ValueError(f'it does not begin with {_BEGIN}')
        packed = base64.urlsafe_b64decode(
            text.removeprefix(_BEGIN) + '=' * (-(len(text) - len(_BEGIN)) % 4)
        )
        by, address, trusted, certificate, key = msgpack.unpackb(
            zlib.decompressobj().decompress(packed, _LONGEST)
        )
        at = topology.parse_address(address)
        if at is None:
            raise ValueError('it names no address')
        pem = serialization.Encoding.PEM
        found = Token(
            str(by),
            at,
            NodeKeys(
                b''.join(
                    x509.load_der_x509_certificate(each).public_bytes(pem)
                    for each in trusted
                ),
                x509.load_der_x509_certificate(certificate).public_bytes(pem),
                serialization.load_der_private_key(key, None).private_bytes(
                    pem,
                    serialization.PrivateFormat.PKCS8,
                    serialization.NoEncryption(),
                ),
            ),
        )
        found.certificate  # noqa: B018  # raises where it names no site
    except (
        ValueError,
        TypeError,
        binascii.Error,
        zlib.error,
        msgpack.UnpackException,
        errors.ConfigurationInvalid,
    ) as error:
        raise errors.ConfigurationInvalid(
            f'this is no token of "glance-geo site invite", or not all of it: '
            f'{error}'
        ) from error
    return found
