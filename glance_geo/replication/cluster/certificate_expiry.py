# SPDX-License-Identifier: Apache-2.0
"""Reloads changed certificate files, and warns before certificates expire.

The warnings cover the certificates of this node and of its peers.
"""

import logging
import time
from collections.abc import Callable, Iterable

from glance_geo.core.health import EXPIRY_DAYS
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Changed files are loaded when two polls agree, which is within a minute.
_POLL_SECONDS = 15.0
_DAY_SECONDS = 86_400.0
_MAX_LISTED = 20


def describe_expiring(
    candidates: Iterable[Certificate], now_us: int
) -> list[str]:
    """Describe each certificate that has expired or expires soon, earliest
    first.

    :param now_us: current time in microseconds since 1970
    :returns: texts such as ``lyon/node1 in 5 days``, for the certificates with
        at most ``EXPIRY_DAYS`` left
    """
    expiring = sorted(
        (certificate.days_left(now_us), certificate.site, certificate.node)
        for certificate in candidates
        if certificate.days_left(now_us) <= EXPIRY_DAYS
    )
    return [
        f'{site}/{node} ' + ('has expired' if days < 0 else f'in {days} days')
        for days, site, node in expiring
    ]


class CertificateMonitor:
    """A background worker that reloads certificates and warns about their
    expiry.

    It polls this node's certificate files every 15 seconds, and checks the
    expiry dates once a day.

    :param peers: returns the peer clients whose certificates are also checked
    """

    def __init__(
        self,
        credentials: Credentials,
        peers: Callable[[], Iterable[PeerClient]],
    ):
        self._credentials = credentials
        self._peers = peers
        self._last_check = float('-inf')
        self._complete = False
        self.worker = Worker('certificates', self._run)

    def start(self) -> None:
        """Start the thread that polls the certificate files."""
        self.worker.start()

    def stop(self) -> None:
        """Ask the polling thread to stop, without waiting for it."""
        self.worker.stop(0)

    def renew_now(self) -> None:
        """Wake the worker to reload the certificate files, which must be
        complete.
        """
        self._complete = True
        self.worker.wake()

    def _run(self) -> float:
        immediately, self._complete = self._complete, False
        self.worker.attempt(
            'Reloading the certificate files',
            lambda: self._credentials.reload(immediately),
        )
        if time.monotonic() - self._last_check >= _DAY_SECONDS:
            self._last_check = time.monotonic()
            self.worker.attempt(
                'Checking certificate expiry', self._warn_about_expiry
            )
        return _POLL_SECONDS

    def _warn_about_expiry(self) -> None:
        expiring = describe_expiring(
            [
                self._credentials.certificate,
                *(
                    peer.certificate
                    for peer in self._peers()
                    if peer.certificate
                ),
            ],
            time.time_ns() // 1000,
        )
        if expiring:
            LOG.warning(
                'Certificates have expired or expire soon: %s%s; %s',
                ', '.join(expiring[:_MAX_LISTED]),
                ', …' if len(expiring) > _MAX_LISTED else '',
                certificates.renewal_advice('SITE'),
            )
