# SPDX-License-Identifier: Apache-2.0
"""Reloads changed certificate files, and warns before certificates expire.

The warnings cover the certificates of this node and of its peers.
"""

import logging
from collections.abc import Iterable

from glance_geo.core.health import EXPIRY_DAYS
from glance_geo.replication.cluster.peers import PeerTable
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.runtime.runtime import Runtime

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
    """A task that reloads certificates and warns about their
    expiry.

    It polls this node's certificate files every 15 seconds, and checks the
    expiry dates once a day.

    :param peers: the peers whose certificates are also checked
    """

    def __init__(
        self, runtime: Runtime, credentials: Credentials, peers: PeerTable
    ):
        self._clock = runtime.clock
        self._credentials = credentials
        self._peers = peers
        self._last_check = float('-inf')
        self._complete = False
        self.task = runtime.task('certificates', self._run)

    def renew_now(self) -> None:
        """Wake the task to reload the certificate files, which must be
        complete.
        """
        self._complete = True
        self.task.wake()

    def _run(self) -> float:
        immediately, self._complete = self._complete, False
        self.task.attempt(
            'Reloading the certificate files',
            lambda: self._credentials.reload(immediately),
        )
        if self._clock.monotonic() - self._last_check >= _DAY_SECONDS:
            self._last_check = self._clock.monotonic()
            self.task.attempt(
                'Checking certificate expiry', self._warn_about_expiry
            )
        return _POLL_SECONDS

    def _warn_about_expiry(self) -> None:
        expiring = describe_expiring(
            [
                self._credentials.certificate,
                *(
                    peer.client.certificate
                    for peer in self._peers.values()
                    if peer.client.certificate and not peer.retired
                ),
            ],
            self._clock.time_us(),
        )
        if expiring:
            LOG.warning(
                'Certificates have expired or expire soon: %s%s; %s',
                ', '.join(expiring[:_MAX_LISTED]),
                ', …' if len(expiring) > _MAX_LISTED else '',
                certificates.renewal_advice('SITE'),
            )
