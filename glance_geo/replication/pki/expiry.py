# SPDX-License-Identifier: Apache-2.0
"""Follows the files of a node's certificate, and says in time which
certificates end, its own or others'."""

import logging
import time
from collections.abc import Callable, Iterable

from glance_geo.core.health import EXPIRY_DAYS
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker

LOG = logging.getLogger(__name__)

# Files count once two looks have found the same: within a minute.
_LOOK_SECONDS = 15.0
_DAY_SECONDS = 86_400.0
_NAMED = 20


def ending(found: Iterable[Certificate], now_us: int) -> list[str]:
    """Say of the certificates that have ended, or soon do, when; the first
    first."""
    soon = sorted(
        (its.days_left(now_us), its.site, its.node)
        for its in found
        if its.days_left(now_us) <= EXPIRY_DAYS
    )
    return [
        f'{site}/{node} ' + ('has ended' if days < 0 else f'in {days} days')
        for days, site, node in soon
    ]


class Expiry:
    """Looks after a node's certificates, in a thread of its own.

    :param peers: returns who have shown theirs
    """

    def __init__(
        self,
        credentials: Credentials,
        peers: Callable[[], Iterable[PeerClient]],
    ):
        self._credentials = credentials
        self._peers = peers
        self._told = float('-inf')
        self._complete = False
        self.worker = Worker('certificates', self._run)

    def start(self) -> None:
        self.worker.start()

    def stop(self) -> None:
        self.worker.stop(0)

    def renew_now(self) -> None:
        """The files are complete: take them."""
        self._complete = True
        self.worker.wake()

    def _run(self) -> float:
        at_once, self._complete = self._complete, False
        self.worker.attempt(
            'Look at the certificates',
            lambda: self._credentials.renew(at_once),
        )
        if time.monotonic() - self._told >= _DAY_SECONDS:
            self._told = time.monotonic()
            self.worker.attempt('Look for certificates that end', self._tell)
        return _LOOK_SECONDS

    def _tell(self) -> None:
        soon = ending(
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
        if soon:
            LOG.warning(
                'Certificates end: %s%s; %s',
                ', '.join(soon[:_NAMED]),
                ', …' if len(soon) > _NAMED else '',
                certificates.renewal('SITE'),
            )
