# SPDX-License-Identifier: Apache-2.0
"""Keys and certificates: who a node is, and how others know (P7).

An authority that the operator holds signs one certificate per node, and
remembers it. What a certificate says, ``certificates`` reads.
"""

import datetime
import ipaddress
import os
import secrets
import ssl
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.replication.pki import certificates, issued

DAYS = 730
"""For which a node's certificate counts, if nobody says otherwise."""
_AUTHORITY_DAYS = 20 * 365


def _write(path: Path, data: bytes, mode: int) -> None:
    """Write a new file that others never see half-written or readable."""
    temporary = path.with_name(f'.{path.name}.{os.getpid()}')
    with open(
        temporary, 'xb', opener=ownership.opener_with_mode(mode)
    ) as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    temporary.rename(path)


def _key_bytes(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _builder(
    subject: str,
    issuer: x509.Name,
    key: Any,
    now: datetime.datetime,
    ends: datetime.datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(_name(subject))
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(
            now - datetime.timedelta(microseconds=certificates.EARLIER_US)
        )
        .not_valid_after(ends)
    )


def create_authority(folder: Path, replaces: Path | None = None) -> None:
    """Make the operator's authority and the sites' location key.

    :param replaces: the folder of an authority that gives way to it: the
        location keys are its, what it issued is known, and sites are to trust
        both until ``trust_alone``
    :raises ConfigurationInvalid: there is one in the folder already, or none
        that gives way
    """
    if (folder / 'ca.key').exists():
        raise errors.ConfigurationInvalid(
            f'{folder} holds an authority already; it is not replaced'
        )
    location_keys = f'k1 {secrets.token_hex(32)}\n'.encode()
    trusted = b''
    if replaces is not None:
        before = _Authority(replaces)
        location_keys, trusted = before.location_keys, before.trusted
    ownership.make_directory(folder, 0o700)
    key = ec.generate_private_key(ec.SECP256R1())
    # By its name it is told from one that it replaces.
    name = f'glance-geo authority {secrets.token_hex(4)}'
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        _builder(
            name,
            _name(name),
            key,
            now,
            now + datetime.timedelta(days=_AUTHORITY_DAYS),
        )
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), True)
        .add_extension(
            x509.KeyUsage(
                digital_signature=False,
                content_commitment=False,
                key_encipherment=False,
                data_encipherment=False,
                key_agreement=False,
                key_cert_sign=True,
                crl_sign=True,
                encipher_only=False,
                decipher_only=False,
            ),
            True,
        )
        .add_extension(
            x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False
        )
        .sign(key, hashes.SHA256())
    )
    if replaces is not None:
        issued.take_over(replaces, folder)
    _write(folder / 'location.keys', location_keys, 0o600)
    _write(
        folder / 'ca.crt',
        certificate.public_bytes(serialization.Encoding.PEM) + trusted,
        0o644,
    )
    _write(folder / 'ca.key', _key_bytes(key), 0o600)


def trust_alone(folder: Path, force: bool = False) -> None:
    """Take what an authority replaced out of what sites are to trust.

    May be repeated.

    :param force: also if that shuts sites out
    :raises ConfigurationInvalid: no authority there, or a site's last
        certificate is of the one that it replaced
    """
    own = _Authority(folder).certificate
    name = certificates.common_name(own.subject)
    others = sorted(
        {
            its.certificate.site
            for its in issued.remembered(folder)
            if its.certificate.authority != name
        }
    )
    if others and not force:
        raise errors.ConfigurationInvalid(
            f'{", ".join(others)} would be shut out: the last certificate is '
            f'of the authority that was replaced. Renew it with "glance-geo '
            f'keys renew", or, if no such site is left, say --force'
        )
    _write(
        folder / 'ca.crt', own.public_bytes(serialization.Encoding.PEM), 0o644
    )


class _Authority:
    """An authority in its folder.

    :ivar trusted: the certificates that sites are to trust: its own, and that
        of one that it replaces
    :raises ConfigurationInvalid: there is none, or it can't sign any more
    """

    def __init__(self, folder: Path):
        self.folder = folder
        try:
            self.trusted = (folder / 'ca.crt').read_bytes()
            self.key: Any = serialization.load_pem_private_key(
                (folder / 'ca.key').read_bytes(), None
            )
            self.location_keys = (folder / 'location.keys').read_bytes()
            self.certificate = next(
                each
                for each in x509.load_pem_x509_certificates(self.trusted)
                if each.public_key() == self.key.public_key()
            )
        except StopIteration:
            raise errors.ConfigurationInvalid(
                f'{folder}: ca.crt is not of ca.key'
            ) from None
        except (OSError, ValueError) as error:
            raise errors.ConfigurationInvalid(
                f'{folder} holds no usable authority ({error}); make one '
                f'with "glance-geo ca init"'
            ) from error

    def sign(
        self,
        site: str,
        node: str,
        addresses: Sequence[str],
        days: float,
        is_invitation: bool = False,
    ) -> tuple[bytes, bytes]:
        """Return a new certificate and its key.

        It ends no later than the authority itself.

        :raises ConfigurationInvalid: the authority has ended
        """
        now = datetime.datetime.now(datetime.UTC)
        last = self.certificate.not_valid_after_utc
        if last <= now:
            raise errors.ConfigurationInvalid(
                f'the authority in {self.folder} ended {last:%Y-%m-%d}: make '
                f'another one with "glance-geo ca init --replaces '
                f'{self.folder}"'
            )
        names: list[x509.GeneralName] = [
            x509.UniformResourceIdentifier(
                certificates.uri(
                    site, node, time.time_ns() // 1000, is_invitation
                )
            )
        ]
        for address in addresses:
            try:
                names.append(x509.IPAddress(ipaddress.ip_address(address)))
            except ValueError:
                names.append(x509.DNSName(address))
        key = ec.generate_private_key(ec.SECP256R1())
        certificate = (
            _builder(
                f'{site}/{node}',
                self.certificate.subject,
                key,
                now,
                min(last, now + datetime.timedelta(days=days)),
            )
            .add_extension(
                x509.BasicConstraints(ca=False, path_length=None), True
            )
            .add_extension(x509.SubjectAlternativeName(names), False)
            .add_extension(
                x509.ExtendedKeyUsage(
                    [
                        ExtendedKeyUsageOID.SERVER_AUTH,
                        ExtendedKeyUsageOID.CLIENT_AUTH,
                    ]
                ),
                False,
            )
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(
                    self.key.public_key()
                ),
                False,
            )
            .sign(self.key, hashes.SHA256())
        )
        return (
            certificate.public_bytes(serialization.Encoding.PEM),
            _key_bytes(key),
        )

    def issue(
        self, site: str, node: str, addresses: Sequence[str], days: int
    ) -> tuple[bytes, bytes]:
        """Return a new certificate and its key, and remember it: see
        ``sign``."""
        made = self.sign(site, node, addresses, days)
        issued.remember(self.folder, made[0])
        return made


def create_node(
    authority: Path,
    folder: Path,
    site: str,
    node: str,
    addresses: Sequence[str],
    overwrite: bool = False,
    days: int = DAYS,
) -> None:
    """Make a node's key and certificate, and copy what all nodes share.

    :param addresses: host names and IP addresses at which others reach it
    :param days: for which the certificate counts
    :raises ConfigurationInvalid: no authority there, or keys here already
    """
    signing = _Authority(authority)
    if (folder / 'site.key').exists() and not overwrite:
        raise errors.ConfigurationInvalid(
            f'{folder} holds keys already; --overwrite replaces them'
        )
    made = signing.issue(site, node, addresses, days)
    ownership.make_directory(folder)
    _write(folder / 'ca.crt', signing.trusted, 0o644)
    _write(folder / 'location.keys', signing.location_keys, 0o640)
    _write_pair(folder, *made)


def renew_node(
    authority: Path, folder: Path, before: issued.Issued, days: int = DAYS
) -> None:
    """Make a new key and certificate in the place of one that was issued;
    nothing else, since what sites share may have changed there.

    Not for the old key: whoever has stolen it would have the new certificate
    too. May be repeated.

    :raises ConfigurationInvalid: no authority there
    """
    its = before.certificate
    made = _Authority(authority).issue(
        its.site, its.node, before.addresses, days
    )
    ownership.make_directory(folder)
    _write_pair(folder, *made)


class NodeKeys(NamedTuple):
    """What a node needs to take part, as its files have it.

    :ivar trusted: the certificates of the authorities
    :ivar location_keys: empty: it has none
    """

    trusted: bytes
    certificate: bytes
    key: bytes
    location_keys: bytes = b''


def authority_name(folder: Path) -> str:
    """Return how an authority is called.

    :raises ConfigurationInvalid: there is none
    """
    return certificates.common_name(_Authority(folder).certificate.subject)


def invite(
    authority: Path,
    site: str,
    addresses: Sequence[str],
    hours: float,
    days: int,
) -> tuple[NodeKeys, NodeKeys]:
    """Make what invites a site, and what it gets for that.

    :param hours: for which the invitation counts
    :param days: for which the certificate counts that it gets
    :raises ConfigurationInvalid: no authority there
    """
    signing = _Authority(authority)
    # In this order: once the later one is in use, the earlier is revoked.
    entry = signing.sign(site, site, addresses, hours / 24, is_invitation=True)
    lasting = signing.issue(site, site, addresses, days)
    return (
        NodeKeys(signing.trusted, *entry),
        NodeKeys(signing.trusted, *lasting, signing.location_keys),
    )


def write_keys(keys: NodeKeys, *paths: str) -> None:
    """Write a node's files, each at its path, in the order of the keys."""
    for path, data, mode in zip(
        map(Path, paths), keys, (0o644, 0o644, 0o640, 0o640), strict=True
    ):
        ownership.make_directory(path.parent)
        _write(path, data, mode)


def _write_pair(folder: Path, certificate: bytes, key: bytes) -> None:
    _write(folder / 'site.crt', certificate, 0o644)
    _write(folder / 'site.key', key, 0o640)


class Context(ssl.SSLContext):
    """A TLS context of a node.

    :ivar superseded: newer files took its place: whoever is connected by it
        has to connect again
    """

    superseded = False


def is_superseded(connected: ssl.SSLSocket) -> bool:
    """Say whether a connection was made by certificates, or authorities, that
    are not in use any more."""
    made_by = connected.context
    return isinstance(made_by, Context) and made_by.superseded


def context(
    purpose: ssl.Purpose, ca_file: str, cert_file: str, key_file: str
) -> Context:
    """Return a TLS context that demands and shows a certificate.

    :raises ConfigurationInvalid: a file is missing or does not fit
    """
    for option, path in (
        ('ca_file', ca_file),
        ('cert_file', cert_file),
        ('key_file', key_file),
    ):
        if not os.access(path, os.R_OK):
            raise errors.ConfigurationInvalid(
                f'[glance_geo] {option}: {path} can not be read; '
                f'"glance-geo site init" makes it'
            )
    made = Context(
        ssl.PROTOCOL_TLS_SERVER
        if purpose is ssl.Purpose.CLIENT_AUTH
        else ssl.PROTOCOL_TLS_CLIENT
    )
    made.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        made.load_verify_locations(ca_file)
        made.load_cert_chain(cert_file, key_file)
    except (ssl.SSLError, OSError) as error:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] {cert_file}, {key_file}: {error}'
        ) from error
    made.verify_mode = ssl.CERT_REQUIRED
    return made
