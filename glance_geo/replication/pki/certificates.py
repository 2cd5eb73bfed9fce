# SPDX-License-Identifier: Apache-2.0
"""What a node's certificate says: pure functions.

The site and the node are in it as the URI
``glance-geo://<site>/<node>?issued=<microseconds since 1970>``; nothing that a
node says of itself outside of its certificate counts.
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

SCHEME = 'glance-geo'
_INVITATION = 'purpose=invitation'
SECOND_US = 1_000_000
DAY_US = 86_400 * SECOND_US
EARLIER_US = DAY_US
"""Certificates count from so long before their issue on: the clocks of sites
may be behind."""


class Certificate(NamedTuple):
    """A certificate that a node has shown; times in microseconds since 1970.

    :ivar authority: the name of the authority that signed it
    :ivar is_invitation: it is part of a token, and is only valid for joining
    """

    site: str
    node: str
    issued: int
    ends: int
    authority: str = ''
    is_invitation: bool = False

    def days_left(self, now_us: int) -> int:
        """Return how many whole days it counts still; less than 0: none."""
        return (self.ends - now_us) // DAY_US


def uri(site: str, node: str, issued: int, is_invitation: bool = False) -> str:
    """Return the URI that identifies a node in its certificate."""
    purpose = f'&{_INVITATION}' if is_invitation else ''
    return f'{SCHEME}://{site}/{node}?issued={issued}{purpose}'


def _is_invitation(uri: str) -> bool:
    return _INVITATION in urlsplit(uri).query.split('&')


def named(value: str) -> tuple[str, str, int] | None:
    """Return (site, node, time of issue) of a URI; None: it names no node."""
    parts = urlsplit(value)
    issued = parse_qs(parts.query).get('issued', [''])[0]
    if parts.scheme != SCHEME or not parts.netloc or not issued.isdecimal():
        return None
    return parts.netloc, parts.path.lstrip('/'), int(issued)


def shown(found: Mapping[str, Any] | None) -> Certificate:
    """Return a verified certificate, as ``getpeercert`` tells it.

    :raises PeerRefused: it names no glance_geo node
    """
    found = found or {}
    for kind, value in found.get('subjectAltName', ()):
        node = named(value) if kind == 'URI' else None
        if node is not None:
            authority = {
                name: text
                for part in found.get('issuer', ())
                for name, text in part
            }
            return Certificate(
                *node,
                _time(found['notAfter']),
                authority.get('commonName', ''),
                _is_invitation(value),
            )
    raise errors.PeerRefused('certificate names no glance_geo node')


def read(found: x509.Certificate) -> Certificate:
    """Return a certificate that was read from a file.

    :raises ConfigurationInvalid: it names no glance_geo node
    """
    for uri in _names(found).get_values_for_type(
        x509.UniformResourceIdentifier
    ):
        node = named(uri)
        if node is not None:
            return Certificate(
                *node,
                _us(found.not_valid_after_utc),
                common_name(found.issuer),
                _is_invitation(uri),
            )
    raise errors.ConfigurationInvalid(
        'the certificate names no glance_geo node'
    )


def common_name(name: x509.Name) -> str:
    """Return how an authority is called."""
    found = name.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(found[0].value) if found else ''


def addresses(found: x509.Certificate) -> list[str]:
    """Return the host names and IP addresses that a certificate is for."""
    names = _names(found)
    return [
        *map(str, names.get_values_for_type(x509.IPAddress)),
        *names.get_values_for_type(x509.DNSName),
    ]


def _names(found: x509.Certificate) -> x509.SubjectAlternativeName:
    try:
        return found.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        ).value
    except x509.ExtensionNotFound:
        return x509.SubjectAlternativeName([])


def _us(at: datetime.datetime) -> int:
    return int(at.timestamp()) * SECOND_US


@functools.lru_cache  # of a few certificates, with each request
def _time(text: str) -> int:
    return ssl.cert_time_to_seconds(text) * SECOND_US


def check_member(its: Certificate) -> None:
    """Check that a certificate belongs to a node, and not to an invitation.

    :raises PeerRefused: it is only valid for joining
    """
    if its.is_invitation:
        raise errors.PeerRefused(
            f'the certificate of {its.site} belongs to an invitation, which '
            f'is only valid for "glance-geo site join"'
        )


def ended(its: Certificate) -> str:
    """Say that a certificate has ended, and what to do."""
    return (
        f'the certificate of {its.site}/{its.node} ended '
        f'{date(its.ends)}; {renewal(its.site)}'
    )


def renewal(site: str) -> str:
    """Say how a site gets another certificate."""
    return (
        f'"glance-geo keys renew {site}", where the authority is, makes a '
        f'new one'
    )


def date(at_us: int) -> str:
    """Return a time for people."""
    return datetime.datetime.fromtimestamp(
        at_us // SECOND_US, datetime.UTC
    ).strftime('%Y-%m-%d %H:%M UTC')
