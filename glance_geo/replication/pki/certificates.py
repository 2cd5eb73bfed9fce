# SPDX-License-Identifier: Apache-2.0
"""Pure functions that read a node's identity from its X.509 certificate.

The certificate names the site and the node in the subject alternative name
``glance-geo://<site>/<node>?issued=<microseconds since 1970>&role=<role>``. An
identity that a node claims in any other way is not trusted.
"""

import datetime
import functools
import ssl
from collections.abc import Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs, urlsplit

from cryptography import x509
from cryptography.x509.oid import NameOID

from glance_geo.core import errors
from glance_geo.core.roles import Role

SCHEME = 'glance-geo'
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
BACKDATE_US = DAY_US
"""Certificates are backdated by this many microseconds, because the clock of a
site may be slow.
"""


class Certificate(NamedTuple):
    """The identity and validity period of a node's certificate.

    :ivar issued: time of issue, in microseconds since 1970
    :ivar expires_at: expiry time, in microseconds since 1970
    :ivar authority: common name of the certificate authority (CA) that signed
        it
    """

    site: str
    node: str
    issued: int
    expires_at: int
    authority: str = ''
    role: Role = Role.EDGE

    def days_left(self, now_us: int) -> int:
        """Return the number of full days until expiry; negative if expired.

        :param now_us: current time in microseconds since 1970
        """
        return (self.expires_at - now_us) // DAY_US


def uri(site: str, node: str, issued: int, role: Role = Role.EDGE) -> str:
    """Return the URI that identifies a node in its certificate.

    :param issued: time of issue, in microseconds since 1970
    """
    return f'{SCHEME}://{site}/{node}?issued={issued}&role={role}'


def _role(uri: str) -> Role:
    is_core = f'role={Role.CORE}' in urlsplit(uri).query.split('&')
    return Role.CORE if is_core else Role.EDGE


def parse_uri(value: str) -> tuple[str, str, int] | None:
    """Parse a ``glance-geo://`` certificate URI.

    :returns: (site, node, time of issue in microseconds since 1970), or None
        if the URI does not identify a node
    """
    parts = urlsplit(value)
    query = parse_qs(parts.query)
    # The CA of release 0.10.0 also signed certificates for invitation tokens,
    # which name a site and have ``purpose=invitation``.
    if 'purpose' in query:
        return None
    issued = query.get('issued', [''])[0]
    if parts.scheme != SCHEME or not parts.netloc or not issued.isdecimal():
        return None
    return parts.netloc, parts.path.lstrip('/'), int(issued)


def from_peer_cert(peer_cert: Mapping[str, Any] | None) -> Certificate:
    """Return the node identity in a certificate that TLS has verified.

    :param peer_cert: the result of ``ssl.SSLSocket.getpeercert``
    :raises PeerRefused: the certificate does not identify a glance_geo node
    """
    peer_cert = peer_cert or {}
    for kind, value in peer_cert.get('subjectAltName', ()):
        node = parse_uri(value) if kind == 'URI' else None
        if node is not None:
            issuer = {
                name: text
                for part in peer_cert.get('issuer', ())
                for name, text in part
            }
            return Certificate(
                *node,
                _time(peer_cert['notAfter']),
                issuer.get('commonName', ''),
                _role(value),
            )
    raise errors.PeerRefused(
        'the peer certificate does not identify a glance_geo node: create '
        'node certificates with "glance-geo site init"'
    )


def read(certificate: x509.Certificate) -> Certificate:
    """Return the node identity and validity period in an X.509 certificate.

    The signature is not verified.

    :raises ConfigurationInvalid: the certificate does not identify a
        glance_geo node
    """
    for uri in uris(certificate):
        node = parse_uri(uri)
        if node is not None:
            return Certificate(
                *node,
                _us(certificate.not_valid_after_utc),
                common_name(certificate.issuer),
                _role(uri),
            )
    raise errors.ConfigurationInvalid(
        'the certificate does not identify a glance_geo node: create node '
        'certificates with "glance-geo site init"'
    )


def common_name(name: x509.Name) -> str:
    """Return the common name (CN) of an X.509 name, or '' if it has none."""
    attributes = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(attributes[0].value) if attributes else ''


def addresses(certificate: x509.Certificate) -> list[str]:
    """Return the IP addresses and host names for which a certificate is
    valid.
    """
    return [
        *map(str, _names(certificate, x509.IPAddress)),
        *_names(certificate, x509.DNSName),
    ]


def uris(certificate: x509.Certificate) -> list[str]:
    """Return the URIs among a certificate's subject alternative names."""
    return _names(certificate, x509.UniformResourceIdentifier)


def _names(certificate: x509.Certificate, kind: Any) -> list[Any]:
    try:
        names = certificate.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        )
    except x509.ExtensionNotFound:
        return []
    return list(names.value.get_values_for_type(kind))


def _us(at: datetime.datetime) -> int:
    return int(at.timestamp()) * SECOND_US


@functools.lru_cache  # every request parses one of a few dates
def _time(text: str) -> int:
    return ssl.cert_time_to_seconds(text) * SECOND_US


def expired_message(certificate: Certificate) -> str:
    """Return an error message for an expired certificate, with renewal
    advice.
    """
    return (
        f'the certificate of {certificate.site}/{certificate.node} expired on '
        f'{date(certificate.expires_at)}; {renewal_advice(certificate.site)}'
    )


def renewal_advice(site: str) -> str:
    """Return the instruction that tells an operator to renew a site's
    certificate.
    """
    return (
        f'to renew, run "glance-geo keys renew {site}" on the host that has '
        'the CA'
    )


def date(at_us: int) -> str:
    """Format microseconds since 1970 as ``YYYY-MM-DD HH:MM UTC``."""
    return datetime.datetime.fromtimestamp(
        at_us // SECOND_US, datetime.UTC
    ).strftime('%Y-%m-%d %H:%M UTC')
