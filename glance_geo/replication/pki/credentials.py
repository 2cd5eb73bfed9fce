# SPDX-License-Identifier: Apache-2.0
"""A node's certificate, its key and the authorities that it trusts, as their
files are now: what is copied there counts without a restart.

A TLS context can only be added to. So there are new ones for each state of the
files, and each connection is made by the last one.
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
    """What makes connections secure: a context, or always the last one."""

    def wrap_socket(
        self,
        sock: socket.socket,
        server_side: bool = ...,
        do_handshake_on_connect: bool = ...,
        suppress_ragged_eofs: bool = ...,
        server_hostname: str | None = ...,
    ) -> ssl.SSLSocket: ...


class _Last:
    """Makes connections by the last context."""

    def __init__(self, context: identity.Context):
        self._context = context

    def replace(self, context: identity.Context) -> None:
        self._context.superseded = True
        self._context = context

    def wrap_socket(self, *what: Any, **how: Any) -> ssl.SSLSocket:
        return self._context.wrap_socket(*what, **how)


class _State(NamedTuple):
    """One state of the files.

    :ivar signer: signs with the key
    :ivar trusted: the names of the authorities
    :ivar fault: why other nodes would not take it; None: they do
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
    """What a node shows others, and by what it knows them.

    :param site: whose certificate it has to be
    :ivar server: makes the connections of those who call
    :ivar client: makes those to others
    :raises ConfigurationInvalid: a file is missing, or they do not fit
    """

    def __init__(self, site: str, ca_file: str, cert_file: str, key_file: str):
        self._site = site
        self._files = ca_file, cert_file, key_file
        self._lock = threading.Lock()
        self._state = self._load()
        if self._state.fault:
            LOG.error('Other sites refuse this one: %s', self._state.fault)
        self._seen = self._state.content
        self._refused: tuple[bytes, ...] | None = None
        self.server = _Last(self._state.server)
        self.client = _Last(self._state.client)

    @property
    def certificate(self) -> Certificate:
        """The node's own."""
        return self._state.certificate

    @property
    def signer(self) -> Signer:
        """Signs as this node."""
        return self._state.signer

    @property
    def addresses(self) -> Sequence[str]:
        """The host names and IP addresses that it is for."""
        return self._state.addresses

    def status(self) -> dict[str, Any]:
        """Return what ``glance-geo status`` shows of them."""
        own = self.certificate
        return {
            'days_left': own.days_left(time.time_ns() // 1000),
            'expires_at': certificates.date(own.ends),
            'expiry_timestamp': own.ends // certificates.SECOND_US,
            'signed_by': own.authority,
            'trusted_cas': self._state.trusted,
        }

    def renew(self, at_once: bool = False) -> bool:
        """Take what is in the files now, if it fits.

        :param at_once: somebody says that they are complete; otherwise they
            are once two calls have found the same
        :returns: whether something new was taken
        """
        with self._lock:
            try:
                content = self._read()
            except OSError:
                return False  # one is being replaced
            settled, self._seen = content == self._seen, content
            if content == self._state.content:
                self._refused = None
                return False
            if not at_once and (not settled or content == self._refused):
                return False
            return self._take(content)

    def _take(self, content: tuple[bytes, ...]) -> bool:
        try:
            state = self._load()
            fault = state.fault
        except errors.ConfigurationInvalid as error:
            fault = str(error)
        if fault:
            self._refused = content
            LOG.warning(
                'The certificates that were in use stay so; what is '
                'in the files now is not taken: %s',
                fault,
            )
            return False
        if state.content != content:
            return False  # they go on changing
        self._state = state
        self.server.replace(state.server)
        self.client.replace(state.client)
        LOG.info(
            'New certificates are in use: that of %s/%s ends %s; trusted: %s',
            *self.certificate[:2],
            certificates.date(self.certificate.ends),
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
                f'[glance_geo] {ca_file}, {cert_file}: {error}'
            ) from error
        own = certificates.read(chain[0])
        if own.site != self._site:
            raise errors.ConfigurationInvalid(
                f'[glance_geo] cert_file: {cert_file} is of site {own.site}, '
                f'and this is site {self._site}'
            )
        fault = None
        if own.ends <= time.time_ns() // 1000:
            fault = certificates.ended(own)
        elif signing.issuer(chain[0], [*chain[1:], *authorities]) is None:
            fault = (
                f'{cert_file} is signed by "{own.authority}", which '
                f'{ca_file} does not have'
            )
        return _State(
            content,
            server,
            client,
            Signer(*content),
            own,
            certificates.addresses(chain[0]),
            [certificates.common_name(each.subject) for each in authorities],
            fault,
        )
