# SPDX-License-Identifier: Apache-2.0
"""What an authority has issued: the last certificate of each node, kept beside
its key, so that renewing takes no retyping."""

from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from glance_geo.core import errors
from glance_geo.disk import ownership
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate

_FOLDER = 'issued'


class Issued(NamedTuple):
    """A certificate that was issued.

    :ivar addresses: host names and IP addresses at which others reach the
        node
    """

    certificate: Certificate
    addresses: Sequence[str]

    @property
    def label(self) -> str:
        """What its files are named by: no name of a site or node has a
        dot."""
        site, node = self.certificate[:2]
        return site if node == site else f'{site}.{node}'


def read(path: Path) -> Issued:
    """Return what the certificate in a file says.

    :raises ConfigurationInvalid: there is none of a node
    """
    try:
        found = x509.load_pem_x509_certificate(path.read_bytes())
        return Issued(certificates.read(found), certificates.addresses(found))
    except (OSError, ValueError, errors.ConfigurationInvalid) as error:
        raise errors.ConfigurationInvalid(
            f'{path} is no certificate of a node: {error}'
        ) from error


def remember(authority: Path, encoded: bytes) -> None:
    """Keep a certificate in the place of the last one of its node."""
    folder = authority / _FOLDER
    ownership.make_directory(folder, 0o700)
    made = folder / 'new'
    with open(made, 'wb', opener=ownership.opener) as file:
        file.write(encoded)
    made.rename(folder / f'{read(made).label}.crt')


def remembered(authority: Path) -> list[Issued]:
    """Return the last certificate of each node, the first to end first.

    :raises ConfigurationInvalid: the folder holds no authority
    """
    if not (authority / 'ca.key').exists():
        raise errors.ConfigurationInvalid(
            f'{authority} holds no authority: name the folder that '
            f'"glance-geo ca init" made'
        )
    return sorted(
        map(read, (authority / _FOLDER).glob('*.crt')),
        key=lambda each: (each.certificate.ends, each.label),
    )


def take_over(before: Path, authority: Path) -> None:
    """Remember what another authority had issued."""
    for path in (before / _FOLDER).glob('*.crt'):
        remember(authority, path.read_bytes())
