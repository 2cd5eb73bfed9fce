# SPDX-License-Identifier: Apache-2.0
"""The certificate authority (CA), which issues the node certificates (P7).

The operator keeps the CA in a directory. The CA signs one certificate for each
node, and stores a copy. Renewal reads the node names and addresses from these
copies, so the operator does not have to enter them again.
"""

import datetime
import ipaddress
import secrets
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from glance_geo.core import errors
from glance_geo.core.roles import Role
from glance_geo.disk import ownership
from glance_geo.disk.atomic_write import write_file
from glance_geo.replication.pki import certificates, record_keys
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.runtime.clock import Clock, SystemClock

_ISSUED_DIRECTORY = 'issued'
_FILES = {'ca.crt', 'ca.key', 'location.keys', _ISSUED_DIRECTORY}


class IssuedCertificate(NamedTuple):
    """A node certificate that the certificate authority has issued.

    :ivar addresses: host names and IP addresses at which peers reach the node
    """

    certificate: Certificate
    addresses: Sequence[str]

    @property
    def label(self) -> str:
        """The base name of the certificate's files: ``site`` or ``site.node``.

        This is unambiguous because site and node names contain no dot.
        """
        site, node = self.certificate[:2]
        return site if node == site else f'{site}.{node}'


def _parse_issued(encoded: bytes) -> IssuedCertificate:
    certificate = x509.load_pem_x509_certificate(encoded)
    return IssuedCertificate(
        certificates.read(certificate), certificates.addresses(certificate)
    )


def read_issued(path: Path) -> IssuedCertificate:
    """Read a node's identity and addresses from a PEM certificate file.

    :raises ConfigurationInvalid: the file is unreadable or is not a node
        certificate
    """
    try:
        return _parse_issued(path.read_bytes())
    except (OSError, ValueError, errors.ConfigurationInvalid) as error:
        raise errors.ConfigurationInvalid(
            f'cannot read a node certificate from {path}: {error}'
        ) from error


def save_issued(authority: Path, encoded: bytes) -> None:
    """Store a copy of an issued certificate, replacing the node's previous
    one.

    :param authority: directory of the certificate authority
    :param encoded: the certificate as PEM
    """
    directory = authority / _ISSUED_DIRECTORY
    ownership.make_directory(directory, 0o700)
    write_file(directory / f'{_parse_issued(encoded).label}.crt', encoded)


def list_issued(authority: Path) -> list[IssuedCertificate]:
    """Return the latest issued certificate of each node, earliest expiry
    first.

    :param authority: directory of the certificate authority (CA)
    :raises ConfigurationInvalid: the directory contains no CA
    """
    if not (authority / 'ca.key').exists():
        raise errors.ConfigurationInvalid(
            f'{authority} contains no certificate authority: specify the '
            'directory that "glance-geo ca init" created'
        )
    return sorted(
        map(read_issued, (authority / _ISSUED_DIRECTORY).glob('*.crt')),
        key=lambda entry: (entry.certificate.expires_at, entry.label),
    )


def issued_role(authority: Path, site: str) -> Role | None:
    """Return the role that a CA last issued to any node of a site, or None.

    :raises ConfigurationInvalid: the directory contains no CA
    """
    roles = {
        entry.certificate.issued: entry.certificate.role
        for entry in list_issued(authority)
        if entry.certificate.site == site
    }
    return roles[max(roles)] if roles else None


def default_role(authority: Path, site: str) -> Role:
    """Return a site's last role. Of new sites, only a cloud's first is core.

    :raises ConfigurationInvalid: the directory contains no CA
    """
    # The successor of a lost CA has issued nothing either.
    if not (list_issued(authority) or _Authority(authority).replaces_another):
        return Role.CORE
    return issued_role(authority, site) or Role.EDGE


def copy_issued(previous: Path, authority: Path) -> None:
    """Copy the issued certificates from a previous CA's directory to a new
    CA's.
    """
    for path in (previous / _ISSUED_DIRECTORY).glob('*.crt'):
        save_issued(authority, path.read_bytes())


DAYS = 730
"""Default validity period of a node certificate, in days."""
_AUTHORITY_DAYS = 20 * 365
_SYSTEM_CLOCK = SystemClock()


def _key_bytes(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )


def _name(common: str) -> x509.Name:
    # X.509 allows 64 characters. A node's identity is in its URI.
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common[:64])])


def _builder(
    subject: str,
    issuer: x509.Name,
    key: Any,
    now: datetime.datetime,
    expires_at: datetime.datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(_name(subject))
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(
            now - datetime.timedelta(microseconds=certificates.BACKDATE_US)
        )
        .not_valid_after(expires_at)
    )


def _self_signed(
    key: Any, name: str, now: datetime.datetime, replaced: bytes
) -> bytes:
    """Return the PEM certificate of a CA.

    :param replaced: the PEM certificates of earlier CAs, or empty. The result
        lists their keys, so that the signatures of records stay verifiable.
    """
    builder = (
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
    )
    if replaced:
        uris = record_keys.replaced_ca_uris(replaced)
        builder = builder.add_extension(
            x509.SubjectAlternativeName(
                map(x509.UniformResourceIdentifier, uris)
            ),
            False,
        )
    certificate = builder.sign(key, hashes.SHA256())
    return certificate.public_bytes(serialization.Encoding.PEM)


def _read_shared_files(directory: Path) -> tuple[bytes, bytes]:
    """Return the ``ca.crt`` and ``location.keys`` of a CA or of a node."""
    try:
        trusted = (directory / 'ca.crt').read_bytes()
        x509.load_pem_x509_certificates(trusted)
        return trusted, (directory / 'location.keys').read_bytes()
    except (OSError, ValueError) as error:
        raise errors.ConfigurationInvalid(
            f'cannot read ca.crt and location.keys in {directory} ({error}): '
            'specify the directory of the old CA, or the directory with the '
            'keys of a site'
        ) from error


def create_authority(
    directory: Path, replaces: Path | None = None, clock: Clock = _SYSTEM_CLOCK
) -> None:
    """Create a certificate authority (CA) and the shared location key in a
    directory.

    The location key signs the URLs of image locations.

    :param replaces: directory of a previous CA or, if that is lost, of a
        node's keys. Its location keys and any list of issued certificates are
        copied, and sites trust both CAs until ``remove_replaced_ca`` is
        called.
    :raises ConfigurationInvalid: ``directory`` already contains a CA, or
        ``replaces`` lacks ``ca.crt`` or ``location.keys``
    """
    if (directory / 'ca.key').exists():
        raise errors.ConfigurationInvalid(
            f'{directory} already contains a certificate authority (CA), '
            'which is never overwritten: choose another directory'
        )
    location_keys = f'k1 {secrets.token_hex(32)}\n'.encode()
    trusted = b''
    if replaces is not None:
        trusted, location_keys = _read_shared_files(replaces)
    ownership.make_directory(directory, 0o700)
    if replaces is not None:
        copy_issued(replaces, directory)
    key = ec.generate_private_key(ec.SECP256R1())
    # The random suffix distinguishes this CA from a CA that it replaces.
    name = f'glance-geo authority {secrets.token_hex(4)}'
    now = datetime.datetime.fromtimestamp(clock.time(), datetime.UTC)
    certificate = _self_signed(key, name, now, trusted)
    write_file(directory / 'location.keys', location_keys, 0o600)
    write_file(directory / 'ca.crt', certificate + trusted, 0o644)
    write_file(directory / 'ca.key', _key_bytes(key), 0o600)


def copy_authority(directory: Path, target: Path) -> None:
    """Create or update a copy of a CA that can be used in its place.

    :raises ConfigurationInvalid: ``directory`` contains no CA, or ``target``
        has other files, or a CA that this CA has not replaced
    """
    ca = _Authority(directory)
    names = {path.name for path in target.glob('[!.]*')}
    if not names <= _FILES or (
        'ca.key' in names
        and not {*record_keys.authority_keys(ca.trusted)}.issuperset(
            record_keys.authority_keys(_read_shared_files(target)[0])
        )
    ):
        raise errors.ConfigurationInvalid(
            f'{target} contains another CA or unrelated files, which are '
            'never overwritten: choose a new directory'
        )
    ownership.make_directory(target, 0o700)
    copy_issued(directory, target)
    write_file(target / 'location.keys', ca.location_keys, 0o600)
    write_file(target / 'ca.crt', ca.trusted, 0o644)
    write_file(target / 'ca.key', _key_bytes(ca.key), 0o600)


def remove_replaced_ca(
    directory: Path,
    force: bool = False,
    is_used: Callable[[Certificate], bool] = lambda certificate: True,
) -> None:
    """Finish a CA rotation by removing the previous CA from ``ca.crt``.

    The remaining certificate lists the keys of all removed CAs, also of those
    that an operator added to the file by hand, so that the signatures of
    records stay verifiable. It is safe to call this function again.

    :param directory: directory of the new certificate authority (CA)
    :param force: continue even if some sites still have certificates from the
        previous CA
    :param is_used: returns False for a certificate that no member needs
    :raises ConfigurationInvalid: the directory contains no CA, the CA
        replaces none, or a node's latest certificate was signed by the
        previous CA
    """
    ca = _Authority(directory)
    if not ca.replaces_another:
        raise errors.ConfigurationInvalid(
            f'the CA in {directory} does not replace another CA. Sites with '
            'its ca.crt would reject all records that were signed under an '
            f"earlier CA. Append the old CA's ca.crt to {directory}/ca.crt, "
            'and run this command again'
        )
    name = certificates.common_name(ca.certificate.subject)
    affected_sites = sorted(
        {
            entry.certificate.site
            for entry in list_issued(directory)
            if entry.certificate.authority != name
            and is_used(entry.certificate)
        }
    )
    if affected_sites and not force:
        raise errors.ConfigurationInvalid(
            f'cannot remove the replaced CA: {", ".join(affected_sites)} '
            'would be rejected, because the replaced CA signed the latest '
            'certificate of each. Renew these certificates with "glance-geo '
            'keys renew", or use --force if no such site exists any more'
        )
    created = ca.certificate.not_valid_before_utc + datetime.timedelta(
        microseconds=certificates.BACKDATE_US
    )
    certificate = _self_signed(ca.key, name, created, ca.trusted)
    write_file(directory / 'ca.crt', certificate, 0o644)


class _Authority:
    """A certificate authority (CA), loaded from its directory.

    :ivar trusted: PEM certificates that sites must trust: this CA's, and
        during a rotation the previous CA's
    :raises ConfigurationInvalid: the directory contains no usable CA
    """

    def __init__(self, directory: Path, clock: Clock = _SYSTEM_CLOCK):
        self.directory = directory
        self._clock = clock
        try:
            self.trusted = (directory / 'ca.crt').read_bytes()
            self.key: Any = serialization.load_pem_private_key(
                (directory / 'ca.key').read_bytes(), None
            )
            self.location_keys = (directory / 'location.keys').read_bytes()
            self.certificate = next(
                certificate
                for certificate in x509.load_pem_x509_certificates(
                    self.trusted
                )
                if certificate.public_key() == self.key.public_key()
            )
        except StopIteration:
            raise errors.ConfigurationInvalid(
                f'{directory}: ca.crt contains no certificate that matches '
                'ca.key'
            ) from None
        except (OSError, ValueError) as error:
            raise errors.ConfigurationInvalid(
                f'{directory} contains no usable certificate authority '
                f'({error}); create one with "glance-geo ca init"'
            ) from error

    @property
    def replaces_another(self) -> bool:
        """Whether ``ca.crt`` has the key of an earlier CA."""
        return len(record_keys.authority_keys(self.trusted)) > 1

    def issue(
        self,
        site: str,
        node: str,
        addresses: Sequence[str],
        days: int,
        role: Role,
    ) -> tuple[bytes, bytes]:
        """Return a new node certificate and its private key, both as PEM.

        The certificate expires after ``days``, or with the CA if that is
        earlier. The CA's directory keeps a copy of it.

        :raises ConfigurationInvalid: the CA has expired
        """
        now = datetime.datetime.fromtimestamp(self._clock.time(), datetime.UTC)
        ca_expiry = self.certificate.not_valid_after_utc
        if ca_expiry <= now:
            raise errors.ConfigurationInvalid(
                f'the certificate authority in {self.directory} expired on '
                f'{ca_expiry:%Y-%m-%d}: create a new one '
                f'with "glance-geo ca init --replaces '
                f'{self.directory}"'
            )
        key = ec.generate_private_key(ec.SECP256R1())
        issued = self._clock.time_us()
        uris = [
            certificates.uri(site, node, issued, role),
            record_keys.credential_uri(
                self.key, site, role, issued, key.public_key()
            ),
        ]
        names: list[x509.GeneralName] = [
            x509.UniformResourceIdentifier(uri) for uri in uris
        ]
        for address in addresses:
            if not (address.isascii() and 0 < len(address) <= 253):
                raise errors.ConfigurationInvalid(
                    f'invalid address {address!r}: use an IP address, or a '
                    'host name of at most 253 ASCII characters'
                )
            try:
                names.append(x509.IPAddress(ipaddress.ip_address(address)))
            except ValueError:
                names.append(x509.DNSName(address))
        certificate = (
            _builder(
                f'{site}/{node}',
                self.certificate.subject,
                key,
                now,
                min(
                    ca_expiry,
                    now + datetime.timedelta(days=min(days, _AUTHORITY_DAYS)),
                ),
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
        encoded = certificate.public_bytes(serialization.Encoding.PEM)
        save_issued(self.directory, encoded)
        return encoded, _key_bytes(key)


def create_node(
    authority: Path,
    directory: Path,
    site: str,
    node: str,
    addresses: Sequence[str],
    overwrite: bool = False,
    days: int = DAYS,
    clock: Clock = _SYSTEM_CLOCK,
    role: Role = Role.CORE,
) -> None:
    """Write a new node's key and certificate, the CA certificates and the
    location keys.

    :param authority: directory of the certificate authority (CA)
    :param directory: where the node's files are written
    :param addresses: host names and IP addresses at which peers reach the node
    :param days: validity period of the certificate
    :raises ConfigurationInvalid: there is no usable CA, or ``directory``
        already has a key and ``overwrite`` is false
    """
    ca = _Authority(authority, clock)
    if (directory / 'site.key').exists() and not overwrite:
        raise errors.ConfigurationInvalid(
            f'{directory} already contains keys; use --overwrite to replace '
            'them'
        )
    pair = ca.issue(site, node, addresses, days, role)
    ownership.make_directory(directory)
    write_file(directory / 'ca.crt', ca.trusted, 0o644)
    write_file(directory / 'location.keys', ca.location_keys, 0o640)
    _write_pair(directory, *pair)


def renew_node(
    authority: Path,
    directory: Path,
    previous: IssuedCertificate,
    days: int = DAYS,
    role: Role | None = None,
) -> None:
    """Write a new key and certificate with the names and addresses of a
    previous one.

    The key is never reused, because a stolen key would then also match the new
    certificate. The shared files are not written, because the node may have
    newer versions. It is safe to call this function again.

    :param authority: directory of the certificate authority (CA)
    :param directory: where ``site.crt`` and ``site.key`` are written
    :param role: None for the role that the CA last issued to the site, or
        edge. The role in ``previous`` is ignored, because a site may have
        supplied that file.
    :raises ConfigurationInvalid: there is no usable CA
    """
    certificate = previous.certificate
    pair = _Authority(authority).issue(
        certificate.site,
        certificate.node,
        previous.addresses,
        days,
        role or issued_role(authority, certificate.site) or Role.EDGE,
    )
    ownership.make_directory(directory)
    _write_pair(directory, *pair)


def is_related(directory: Path, ca_file: str) -> bool:
    """Return True if a node's ``ca_file`` has the CA in a directory, or a CA
    that it replaces.

    :raises OSError, ValueError: a file is unreadable or malformed
    """
    own, trusted = (
        {*record_keys.authority_keys(path.read_bytes())}
        for path in (directory / 'ca.crt', Path(ca_file))
    )
    return bool(own & trusted)


def authority_name(directory: Path) -> str:
    """Return the common name of the certificate authority (CA) in a directory.

    :raises ConfigurationInvalid: the directory contains no usable CA
    """
    return certificates.common_name(_Authority(directory).certificate.subject)


def _write_pair(directory: Path, certificate: bytes, key: bytes) -> None:
    write_file(directory / 'site.crt', certificate, 0o644)
    write_file(directory / 'site.key', key, 0o640)
