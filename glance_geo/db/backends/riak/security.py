# SPDX-License-Identifier: Apache-2.0
"""TLS settings and credentials for Riak, and the fixes for security errors.

With ``riak admin security enable``, Riak requires both TLS and a login.
Without it, Riak offers neither. A user name in the URL therefore selects both.
"""

import dataclasses
import re
import ssl

from glance_geo.core import errors
from glance_geo.db.backends.server_url import TLS_FILES, ServerURL, invalid

OPTIONS = (*TLS_FILES, 'password_file')
"""The URL options that configure TLS and the login."""
PERMISSIONS = (
    'riak_kv.get',
    'riak_kv.put',
    'riak_kv.delete',
    'riak_kv.index',
    'riak_core.get_bucket',
)
"""The permissions that the backend needs on its bucket type."""
_DENIED = re.compile(
    r"Permission denied: User '(?P<user>.+?)' does not have "
    r"'(?P<permission>[\w.]+)' on (?P<type>[^/]+)/"
)


class TLSRejected(errors.BackendRefused):
    """One Riak node and this client do not accept each other's certificates or
    TLS settings. Other nodes may still work.
    """


@dataclasses.dataclass(frozen=True)
class Login:
    """The credentials of a Riak user. ``repr()`` omits the password.

    :ivar password: empty if the user logs in with a certificate
    :ivar context: verifies the server, and holds the client certificate
    """

    username: str
    password: str = dataclasses.field(repr=False)
    context: ssl.SSLContext


def login_of(url: ServerURL) -> Login | None:
    """Return the login that a URL configures, or None if it has none.

    :raises ConfigurationInvalid: the settings are incomplete, or a file cannot
        be loaded
    """
    if url.username:
        return Login(url.username, url.password or '', _context(url.options))
    if url.password or url.options.keys() & OPTIONS:
        raise invalid(
            'the Riak URL has a password or a TLS option, but no user name. '
            'Riak uses TLS only with a login: write riak://USER@HOST'
        )
    return None


def _context(options: dict[str, str]) -> ssl.SSLContext:
    ca_file, cert_file, key_file = map(options.get, TLS_FILES)
    if key_file and not cert_file:
        raise invalid('the URL option key_file also needs cert_file')
    # This protocol verifies the certificate and the host name.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        if ca_file is None:
            context.load_default_certs()
        else:
            context.load_verify_locations(ca_file)
    except OSError as error:
        raise invalid(
            f'cannot load ca_file={ca_file}: {error.strerror}. The file must '
            'be readable, and contain a certificate in PEM format'
        ) from error
    if cert_file:
        try:
            # Without a passphrase, OpenSSL would prompt on the terminal.
            context.load_cert_chain(cert_file, key_file or None, password='')
        except OSError as error:
            raise invalid(
                f'cannot load cert_file={cert_file} with the key in '
                f'{key_file or cert_file}: {error.strerror}. The files must '
                'be readable and in PEM format, and the key must match the '
                'certificate and have no passphrase'
            ) from error
    return context


def refusal(response: str) -> errors.BackendRefused | None:
    """Return the error with the fix for a security error response of Riak, or
    None if the response has another cause.
    """
    if 'Security is enabled' in response:
        return errors.BackendRefused(
            'Riak has security enabled, but the URL has no login. Write '
            'riak://USER@HOST/BUCKET?ca_file=PATH&password_file=PATH, or use '
            'cert_file and key_file instead of password_file'
        )
    if 'Security not enabled' in response:
        return errors.BackendRefused(
            'the URL has a login, but Riak has security disabled and offers '
            'no TLS, so the login was not sent. Run "riak admin security '
            'enable", or remove the login and the TLS options from the URL'
        )
    if denied := _DENIED.search(response):
        permissions = dict.fromkeys((*PERMISSIONS, denied['permission']))
        return errors.BackendRefused(
            f'the Riak user {denied["user"]} lacks the permission '
            f'{denied["permission"]}. On a Riak node, run: riak admin '
            f'security grant {",".join(permissions)} on {denied["type"]} to '
            f'{denied["user"]}'
        )
    return None


def login_failed() -> errors.BackendRefused:
    """Return the error for a rejected login, for which Riak gives no
    reason.
    """
    return errors.BackendRefused(
        'Riak rejected the login. Check the user name in the URL, and the '
        'password or the client certificate, whose common name must be the '
        'user name. "riak admin security print-sources" must list the user '
        "with this node's address and login method"
    )


def tls_rejected(node: str, error: ssl.SSLError) -> TLSRejected | None:
    """Return the error with the fix for a failed TLS handshake, or None if the
    connection was only interrupted.

    :param node: ``host:port`` of the Riak node
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        return TLSRejected(
            f'the certificate of Riak node {node} is not trusted: '
            f'{error.verify_message.rstrip(".")}. Set the URL option ca_file '
            'to the certificate of its CA, and check that the '
            "node's certificate is current and lists the host in the URL"
        )
    if 'ALERT' in (reason := getattr(error, 'reason', None) or ''):
        return TLSRejected(
            f'Riak node {node} rejected the TLS handshake '
            f'({reason.lower().replace("_", " ")}). Check ssl.certfile and '
            'ssl.keyfile in riak.conf. A client certificate must be current '
            'and signed by the CA in ssl.cacertfile, and needs check_crl = '
            'off unless it names a revocation list'
        )
    return None
