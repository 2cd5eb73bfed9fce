# SPDX-License-Identifier: Apache-2.0
"""What is done with a peer now and then beside pulls: rounds and audits."""

import threading
import time

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import stability_rounds
from glance_geo.replication.sync.anti_entropy import Audit, Audited
from glance_geo.replication.sync.claim_verification import Ask
from glance_geo.replication.sync.digest_cache import OwnDigests
from glance_geo.replication.sync.merkle_ranges import RangeAudit

# Steps that an audit takes before the next pull.
_STRETCHES = 8


class Upkeep:
    """What is done with a peer now and then, beside the pulls.

    :param gossip_interval: seconds between exchanges of how far sites are
    :param audit_interval: seconds between audits; 0: none
    :param digests: of this site's records; None: each audit reads them
    :ivar ask: asks a third site what it wrote last
    """

    def __init__(
        self,
        log: SiteRecords,
        peer: PeerClient,
        gossip_interval: float,
        audit_interval: float,
        ask: Ask = lambda site: None,
        digests: OwnDigests | None = None,
    ):
        self.ask = ask
        self._digests = digests
        self.last: Audited | None = None
        self._lock = threading.Lock()
        self._running: Audit | RangeAudit | None = None
        self._cut_off = False
        self.audits = self.healed = 0
        self._log = log
        self._peer = peer
        self._agreed: Round | None = None
        self._gossip_interval = gossip_interval
        self._audit_interval = audit_interval
        self._gossip_due = 0.0
        # Not at once: a site that comes up has records to pull first.
        self._audit_due = time.monotonic() + audit_interval

    def once(self) -> bool:
        """Do what is due; say whether records changed here."""
        now = time.monotonic()
        if self._log.replicates:
            return False
        if now >= self._gossip_due:
            self._gossip_due = now + self._gossip_interval
            self._agreed = stability_rounds.exchange(
                self._log, self._peer, self._agreed
            )
        if not self._audit_interval or now < self._audit_due:
            return False
        with self._lock:
            return self._go_on(_STRETCHES)

    @property
    def unfinished(self) -> bool:
        """Whether an audit has more to compare, and nothing to wait for."""
        return self._running is not None and not self._cut_off

    def audit_soon(self) -> None:
        """Let an audit be due with the next exchange."""
        self._audit_due = 0.0

    def audit(self, since: float | None = None) -> bool:
        """Audit now, all that there is, or what is left of an audit that
        was cut off; say whether records changed here.

        :param since: what was read here after this time (seconds of the
            monotonic clock) need not be read again; None: now
        """
        with self._lock:
            if not self._cut_off:
                self._running = None
            return self._go_on(
                None, time.monotonic() if since is None else since
            )

    def _begin(self, since: float) -> Audit | RangeAudit:
        # An engine that replicates has one follower, which is another.
        if self._digests is None or self._log.replicates:
            return Audit(self._log, self._peer, self.ask)
        return RangeAudit(
            self._log, self._peer, self._digests, self.ask, since
        )

    def _go_on(self, stretches: int | None, since: float = 0.0) -> bool:
        """Take so many steps of an audit at most; None: all.

        :param since: see ``audit``; of one that begins
        """
        running = self._running = self._running or self._begin(since)
        self._cut_off = True
        before = running.done.merged + running.done.dropped
        more = True
        try:
            while more and stretches != 0:
                more = running.step()
                stretches = None if stretches is None else stretches - 1
        except errors.Unreachable:
            raise
        except Exception:
            # The same again would fail again: begin anew, another time.
            self._running = None
            self._audit_due = time.monotonic() + self._audit_interval
            raise
        finally:
            healed = running.done.merged + running.done.dropped - before
            self.healed += healed
        self._cut_off = False
        if not more:
            self._running = None
            self._audit_due = time.monotonic() + self._audit_interval
            self.last = running.done
            self.audits += 1
        return bool(healed)
