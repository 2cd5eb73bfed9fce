# SPDX-License-Identifier: Apache-2.0
"""Pure functions that encode and decode invitation tokens for new sites.

A token contains a key and a certificate that are valid for some hours, the
trusted CA certificates, and the address of the inviting site. The new site's
permanent keys wait at the inviting site, encrypted with a secret that is
derived from the token.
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
from glance_geo.replication.pki.ca import NodeKeys
from glance_geo.replication.pki.certificates import Certificate

_PREFIX = 'geo1.'
_MAX_BYTES = 64 * 1024


class Token(NamedTuple):
    """A decoded invitation token, with which a new site joins the cluster.

    :ivar inviter: name of the inviting site
    :ivar address: network address of the inviting site
    :ivar keys: temporary credentials with which the new site authenticates
        there
    """

    inviter: str
    address: Address
    keys: NodeKeys

    @property
    def certificate(self) -> Certificate:
        """The token's short-lived certificate, which names the invited
        site.
        """
        return certificates.read(
            x509.load_pem_x509_certificate(self.keys.certificate)
        )


def _key_to_der(key: bytes) -> bytes:
    """Convert a private key from PEM to DER."""
    return serialization.load_pem_private_key(key, None).private_bytes(
        serialization.Encoding.DER,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _cipher(token: NodeKeys) -> fernet.Fernet:
    secret = HKDF(
        hashes.SHA256(), 32, None, b'glance_geo: what a token opens'
    ).derive(_key_to_der(token.key))
    return fernet.Fernet(base64.urlsafe_b64encode(secret))


def seal(token: NodeKeys, keys: NodeKeys) -> bytes:
    """Encrypt a node's keys so that only the holder of an invitation token can
    read them.

    :param token: the temporary keys in the token, from which the secret is
        derived
    """
    return _cipher(token).encrypt(msgpack.packb(list(keys)))


def unseal(token: NodeKeys, sealed: bytes) -> NodeKeys:
    """Decrypt the node keys that ``seal`` encrypted for an invitation token.

    :param token: the temporary keys in the token
    :raises PeerMisbehaved: ``sealed`` is malformed or was encrypted for
        another token
    """
    try:
        keys = msgpack.unpackb(_cipher(token).decrypt(sealed))
        return NodeKeys(*keys)
    except (fernet.InvalidToken, TypeError) as error:
        raise errors.PeerMisbehaved(
            'the keys sent by the inviting site cannot be decrypted with '
            'this token'
        ) from error


def encode(token: Token) -> str:
    """Encode an invitation token as one line: ``geo1.`` followed by URL-safe
    base64.
    """
    trusted, certificate, key, _ = token.keys
    packed = msgpack.packb(
        [
            token.inviter,
            str(token.address),
            [
                ca.public_bytes(serialization.Encoding.DER)
                for ca in x509.load_pem_x509_certificates(trusted)
            ],
            x509.load_pem_x509_certificate(certificate).public_bytes(
                serialization.Encoding.DER
            ),
            _key_to_der(key),
        ]
    )
    text = base64.urlsafe_b64encode(zlib.compress(packed, 9)).decode()
    return _PREFIX + text.rstrip('=')


def decode(text: str) -> Token:
    """Parse the text form of an invitation token, ignoring whitespace.

    :raises ConfigurationInvalid: the text is not a token, or is incomplete
    """
    text = ''.join(text.split())  # a terminal may have wrapped the line
    try:
        if not text.startswith(_PREFIX):
            raise ValueError(f'the token does not begin with {_PREFIX}')
        packed = base64.urlsafe_b64decode(
            text.removeprefix(_PREFIX)
            + '=' * (-(len(text) - len(_PREFIX)) % 4)
        )
        inviter, address, trusted, certificate, key = msgpack.unpackb(
            zlib.decompressobj().decompress(packed, _MAX_BYTES)
        )
        parsed_address = topology.parse_address(address)
        if parsed_address is None:
            raise ValueError('the token contains no valid address')
        pem = serialization.Encoding.PEM
        token = Token(
            str(inviter),
            parsed_address,
            NodeKeys(
                b''.join(
                    x509.load_der_x509_certificate(ca).public_bytes(pem)
                    for ca in trusted
                ),
                x509.load_der_x509_certificate(certificate).public_bytes(pem),
                serialization.load_der_private_key(key, None).private_bytes(
                    pem,
                    serialization.PrivateFormat.PKCS8,
                    serialization.NoEncryption(),
                ),
            ),
        )
        token.certificate  # noqa: B018  # raises where it names no site
    except (
        ValueError,
        TypeError,
        binascii.Error,
        zlib.error,
        msgpack.UnpackException,
        errors.ConfigurationInvalid,
    ) as error:
        raise errors.ConfigurationInvalid(
            'the token is invalid or incomplete; copy the entire token '
            f'printed by "glance-geo site invite": {error}'
        ) from error
    return token
