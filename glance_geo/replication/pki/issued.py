# SPDX-License-Identifier: Apache-2.0
"""Stores the latest certificate of each node in the directory of the CA.

Renewal reads the node names and addresses from these copies, so the operator
does not have to enter them again.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate

_DIRECTORY = 'issued'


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


def read(path: Path) -> IssuedCertificate:
    """Read a node's identity and addresses from a PEM certificate file.

    :raises ConfigurationInvalid: the file is unreadable or is not a node
        certificate
    """
    try:
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        return IssuedCertificate(
            certificates.read(certificate), certificates.addresses(certificate)
        )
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
    directory = authority / _DIRECTORY
    ownership.make_directory(directory, 0o700)
    temporary = directory / 'new'
    with open(temporary, 'wb', opener=ownership.opener) as file:
        file.write(encoded)
    temporary.rename(directory / f'{read(temporary).label}.crt')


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
        map(read, (authority / _DIRECTORY).glob('*.crt')),
        key=lambda entry: (entry.certificate.expires_at, entry.label),
    )


def copy_issued(previous: Path, authority: Path) -> None:
    """Copy the issued certificates from a previous CA's directory to a new
    CA's.
    """
    for path in (previous / _DIRECTORY).glob('*.crt'):
        save_issued(authority, path.read_bytes())
