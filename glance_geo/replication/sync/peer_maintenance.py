# SPDX-License-Identifier: Apache-2.0
"""Schedules the periodic work with a peer other than pulls: stability rounds
and anti-entropy audits.
"""

import collections
import math

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.sync import stability_rounds
from glance_geo.replication.sync.anti_entropy import (
    AuditResult,
    FullScanAudit,
    PeerNotReady,
)
from glance_geo.replication.sync.claim_verification import LatestWriteQuery
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.merkle_ranges import RangeAudit

# Number of audit steps between two pulls.
_AUDIT_STEPS = 8
# Delay before an audit is resumed with a peer that is still scanning.
_NOT_READY_SECONDS = 30.0

Audit = FullScanAudit | RangeAudit


class PeerMaintenance:
    """Runs the periodic work with one peer other than pulling records.

    This work consists of anti-entropy audits and stability rounds. A stability
    round determines which writes all sites have applied, so that tombstones
    can be collected.

    :param round_interval: seconds between stability round exchanges
    :param audit_interval: seconds between audits; 0 disables them
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    :ivar last: the result of the last complete audit
    :ivar audits: number of complete audits
    :ivar repaired: number of local records that audits have changed
    """

    def __init__(
        self,
        clock: Clock,
        records: SiteRecords,
        peer: PeerClient,
        digests: DigestCache,
        ask: LatestWriteQuery,
        round_interval: float,
        audit_interval: float,
    ):
        self.last: AuditResult | None = None
        self.audits = self.repaired = 0
        self._clock = clock
        self._records = records
        self._peer = peer
        self._digests = digests
        self._ask = ask
        self._round_interval = round_interval
        self._audit_interval = audit_interval
        self._agreed: Round | None = None
        self._round_due = -math.inf
        # Delay the first audit, because a starting site must pull records
        # first.
        self._audit_due = clock.monotonic() + audit_interval
        # The audit that can be resumed. A thread removes it while running it,
        # so a command and the peer's task never run the same audit.
        self._paused = collections.deque[Audit](maxlen=1)
        self._interrupted = False

    def run_once(self) -> bool:
        """Exchange the stability round, and run a few steps of an audit, if
        they are due.

        :returns: True if the audit changed local records
        """
        now = self._clock.monotonic()
        if self._records.replicates:
            return False
        if now >= self._round_due:
            self._round_due = now + self._round_interval
            self._agreed = stability_rounds.exchange(
                self._records, self._peer, self._agreed
            )
        if not self._audit_interval or now < self._audit_due:
            return False
        repaired = self.repaired
        try:
            self._run_audit(_AUDIT_STEPS)
        except PeerNotReady:
            self._audit_due = now + min(
                self._audit_interval, _NOT_READY_SECONDS
            )
        return self.repaired != repaired

    @property
    def unfinished(self) -> bool:
        """True if an audit is in progress and can continue immediately."""
        return bool(self._paused) and not self._interrupted

    def audit_soon(self) -> None:
        """Schedule an audit for the next exchange with the peer."""
        self._audit_due = -math.inf

    def audit(self, rescan: bool = True) -> bool:
        """Run a complete audit now, or finish an interrupted one.

        :param rescan: read all local records again before a new audit, to find
            damage on the disk
        :returns: True if local records changed
        :raises Unreachable, PeerNotReady: call again to resume
        """
        if not self._interrupted:
            self._paused.clear()
        if rescan and not self._paused and not self._records.replicates:
            self._digests.prepare(rescan=True)
        repaired = self.repaired
        self._run_audit(math.inf)
        return self.repaired != repaired

    def forget(self) -> None:
        """Discard the unfinished audit and the last agreed round."""
        self._paused.clear()
        self._agreed = None

    def _begin(self) -> Audit:
        # The digest cache does not follow a backend that replicates itself.
        if self._records.replicates:
            return FullScanAudit(self._records, self._peer, self._ask)
        return RangeAudit(self._records, self._peer, self._digests, self._ask)

    def _run_audit(self, max_steps: float) -> None:
        try:
            audit = self._paused.pop()
        except IndexError:
            audit = self._begin()
        before = audit.done.merged + audit.done.dropped
        more, steps = True, 0
        try:
            while more and steps < max_steps:
                more = audit.step()
                steps += 1
        except (errors.Unreachable, PeerNotReady):
            self._interrupted = True
            self._paused.append(audit)
            raise
        except Exception:
            # Resuming would fail again, so start a new audit after the
            # interval.
            self._audit_due = self._clock.monotonic() + self._audit_interval
            raise
        finally:
            self.repaired += audit.done.merged + audit.done.dropped - before
        self._interrupted = False
        if more:
            self._paused.append(audit)
        else:
            self._audit_due = self._clock.monotonic() + self._audit_interval
            self.last = audit.done
            self.audits += 1
