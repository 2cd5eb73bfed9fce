# SPDX-License-Identifier: Apache-2.0
"""Schedules the periodic work with a peer other than pulls: stability rounds
and anti-entropy audits.
"""

import threading
import time

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import stability_rounds
from glance_geo.replication.sync.anti_entropy import AuditResult, FullScanAudit
from glance_geo.replication.sync.claim_verification import LatestWriteQuery
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.merkle_ranges import RangeAudit

# Number of audit steps between two pulls.
_AUDIT_STEPS = 8


class PeerMaintenance:
    """Runs the periodic work with one peer other than pulling records.

    This work consists of anti-entropy audits and stability rounds. A stability
    round determines which writes all sites have applied, so that tombstones
    can be collected.

    :param gossip_interval: seconds between stability round exchanges
    :param audit_interval: seconds between audits; 0 disables them
    :param digests: cache of local record digests; if None, each audit reads
        all records
    :ivar ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    """

    def __init__(
        self,
        records: SiteRecords,
        peer: PeerClient,
        gossip_interval: float,
        audit_interval: float,
        ask: LatestWriteQuery = lambda site: None,
        digests: DigestCache | None = None,
    ):
        self.ask = ask
        self._digests = digests
        self.last: AuditResult | None = None
        self._lock = threading.Lock()
        self._running: FullScanAudit | RangeAudit | None = None
        self._interrupted = False
        self.audits = self.repaired = 0
        self._records = records
        self._peer = peer
        self._agreed: Round | None = None
        self._gossip_interval = gossip_interval
        self._audit_interval = audit_interval
        self._gossip_due = 0.0
        # Delay the first audit, because a starting site must pull records
        # first.
        self._audit_due = time.monotonic() + audit_interval

    def run_once(self) -> bool:
        """Run the periodic maintenance that is due with this peer.

        This exchanges information on which writes all sites have applied (for
        tombstone collection), and runs a few steps of an anti-entropy audit.

        :returns: True if the audit changed local records
        """
        now = time.monotonic()
        if self._records.replicates:
            return False
        if now >= self._gossip_due:
            self._gossip_due = now + self._gossip_interval
            self._agreed = stability_rounds.exchange(
                self._records, self._peer, self._agreed
            )
        if not self._audit_interval or now < self._audit_due:
            return False
        with self._lock:
            return self._run_audit(_AUDIT_STEPS)

    @property
    def unfinished(self) -> bool:
        """True if an anti-entropy audit is in progress and can continue
        immediately.
        """
        return self._running is not None and not self._interrupted

    def audit_soon(self) -> None:
        """Schedule an anti-entropy audit for the next exchange with the
        peer.
        """
        self._audit_due = 0.0

    def audit(self, since: float | None = None) -> bool:
        """Run a complete anti-entropy audit now, or finish an interrupted one.
        Return True if local records changed.

        :param since: monotonic time in seconds; digests from a scan that
            started later are reused. None forces a new scan
        """
        with self._lock:
            if not self._interrupted:
                self._running = None
            return self._run_audit(
                None, time.monotonic() if since is None else since
            )

    def _begin(self, since: float) -> FullScanAudit | RangeAudit:
        # The digest cache does not follow a backend that replicates itself.
        if self._digests is None or self._records.replicates:
            return FullScanAudit(self._records, self._peer, self.ask)
        return RangeAudit(
            self._records, self._peer, self._digests, self.ask, since
        )

    def _run_audit(self, max_steps: int | None, since: float = 0.0) -> bool:
        """Run at most ``max_steps`` audit steps, or all of them if it is None.

        :param since: see ``audit``; applies only to a new audit
        """
        running = self._running = self._running or self._begin(since)
        self._interrupted = True
        before = running.done.merged + running.done.dropped
        more = True
        try:
            while more and max_steps != 0:
                more = running.step()
                max_steps = None if max_steps is None else max_steps - 1
        except errors.Unreachable:
            raise
        except Exception:
            # Resuming would fail again, so start a new audit after the
            # interval.
            self._running = None
            self._audit_due = time.monotonic() + self._audit_interval
            raise
        finally:
            repaired = running.done.merged + running.done.dropped - before
            self.repaired += repaired
        self._interrupted = False
        if not more:
            self._running = None
            self._audit_due = time.monotonic() + self._audit_interval
            self.last = running.done
            self.audits += 1
        return bool(repaired)
