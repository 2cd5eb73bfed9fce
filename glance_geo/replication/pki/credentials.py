# SPDX-License-Identifier: Apache-2.0
"""Loads a node's certificate, key and trusted CAs, and reloads them on change.

New files take effect without a restart. Certificates cannot be removed from a
TLS context, so each reload creates new contexts, and every new connection uses
the latest one.
"""

import logging
import socket
import ssl
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from cryptography import x509

from glance_geo.core import errors
from glance_geo.replication.pki import certificates, identity, signing
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signer

LOG = logging.getLogger(__name__)


class TLS(Protocol):
    """An object that wraps sockets in TLS, such as an ``ssl.SSLContext``."""

    def wrap_socket(
        self,
        sock: socket.socket,
        server_side: bool = ...,
        do_handshake_on_connect: bool = ...,
        suppress_ragged_eofs: bool = ...,
        server_hostname: str | None = ...,
    ) -> ssl.SSLSocket: ...


class _ReloadableContext:
    """Wraps sockets with the most recently loaded TLS context."""

    def __init__(self, context: identity.Context):
        self._context = context

    def replace(self, context: identity.Context) -> None:
        self._context.superseded = True
        self._context = context

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self._context.wrap_socket(*args, **kwargs)


class _State(NamedTuple):
    """The credentials loaded from one version of the files.

    :ivar signer: signs messages with the node's key
    :ivar trusted: common names of the trusted CAs
    :ivar fault: why other nodes would reject the certificate, or None if it is
        valid
    """

    content: tuple[bytes, ...]
    server: identity.Context
    client: identity.Context
    signer: Signer
    certificate: Certificate
    addresses: Sequence[str]
    trusted: list[str]
    fault: str | None


class Credentials:
    """A node's TLS certificate, private key and trusted certificate
    authorities.

    The files are loaded at construction, and again by ``reload``.

    :param site: the site that the certificate must belong to
    :ivar server: TLS context for incoming connections
    :ivar client: TLS context for outgoing connections
    :raises ConfigurationInvalid: a file is missing or invalid, the key does
        not match, or the certificate belongs to another site
    """

    def __init__(self, site: str, ca_file: str, cert_file: str, key_file: str):
        self._site = site
        self._files = ca_file, cert_file, key_file
        self._lock = threading.Lock()
        self._state = self._load()
        if self._state.fault:
            LOG.error(
                'Other sites will reject connections with this node: %s',
                self._state.fault,
            )
        self._last_content = self._state.content
        self._rejected_content: tuple[bytes, ...] | None = None
        self.server = _ReloadableContext(self._state.server)
        self.client = _ReloadableContext(self._state.client)

    @property
    def certificate(self) -> Certificate:
        """The certificate that this node currently presents to its peers."""
        return self._state.certificate

    @property
    def signer(self) -> Signer:
        """The object that signs messages with this node's private key."""
        return self._state.signer

    @property
    def addresses(self) -> Sequence[str]:
        """The host names and IP addresses for which this node's certificate is
        valid.
        """
        return self._state.addresses

    def status(self) -> dict[str, Any]:
        """Return the certificate's expiry, issuer and trusted CAs for the
        status report.
        """
        certificate = self.certificate
        return {
            'days_left': certificate.days_left(time.time_ns() // 1000),
            'expires_at': certificates.date(certificate.expires_at),
            'expiry_timestamp': certificate.expires_at
            // certificates.SECOND_US,
            'signed_by': certificate.authority,
            'trusted_cas': self._state.trusted,
        }

    def reload(self, immediately: bool = False) -> bool:
        """Reload the certificate, key and CA files if they changed and are
        valid.

        Invalid files are logged, and the previous credentials stay in use.

        :param immediately: the files are known to be complete; otherwise they
            are loaded only when two consecutive calls read the same content
        :returns: True if new credentials are now in use
        """
        with self._lock:
            try:
                content = self._read()
            except OSError:
                return False  # a file is being replaced
            is_stable, self._last_content = (
                content == self._last_content,
                content,
            )
            if content == self._state.content:
                self._rejected_content = None
                return False
            if not immediately and (
                not is_stable or content == self._rejected_content
            ):
                return False
            return self._activate(content)

    def _activate(self, content: tuple[bytes, ...]) -> bool:
        try:
            state = self._load()
            fault = state.fault
        except errors.ConfigurationInvalid as error:
            fault = str(error)
        if fault:
            self._rejected_content = content
            LOG.warning(
                'Cannot load the changed certificate files, so the previous '
                'certificates stay in use: %s',
                fault,
            )
            return False
        if state.content != content:
            return False  # the files changed again while loading
        self._state = state
        self.server.replace(state.server)
        self.client.replace(state.client)
        LOG.info(
            'Loaded new certificates: the certificate of %s/%s expires on '
            '%s; trusted CAs: %s',
            *self.certificate[:2],
            certificates.date(self.certificate.expires_at),
            ', '.join(state.trusted),
        )
        return True

    def _read(self) -> tuple[bytes, ...]:
        return tuple(Path(path).read_bytes() for path in self._files)

    def _load(self) -> _State:
        server, client = (
            identity.context(purpose, *self._files)
            for purpose in (ssl.Purpose.CLIENT_AUTH, ssl.Purpose.SERVER_AUTH)
        )
        ca_file, cert_file, _ = self._files
        try:
            content = self._read()
            authorities, chain = map(
                x509.load_pem_x509_certificates, content[:2]
            )
        except (OSError, ValueError) as error:
            raise errors.ConfigurationInvalid(
                f'[glance_geo] cannot load the certificates in {ca_file}, '
                f'{cert_file}: {error}'
            ) from error
        certificate = certificates.read(chain[0])
        if certificate.site != self._site:
            raise errors.ConfigurationInvalid(
                f'[glance_geo] cert_file: {cert_file} belongs to site '
                f'{certificate.site}, but this node is configured as site '
                f'{self._site}'
            )
        fault = None
        if certificate.expires_at <= time.time_ns() // 1000:
            fault = certificates.expired_message(certificate)
        elif signing.issuer(chain[0], [*chain[1:], *authorities]) is None:
            fault = (
                f'{cert_file} is signed by the CA "{certificate.authority}", '
                f'which is missing from {ca_file}'
            )
        return _State(
            content,
            server,
            client,
            Signer(*content),
            certificate,
            certificates.addresses(chain[0]),
            [certificates.common_name(ca.subject) for ca in authorities],
            fault,
        )
