# SPDX-License-Identifier: Apache-2.0
"""Keeps one peer and this site in step: when to pull, and when to hint."""

import logging
import math
import time
from collections.abc import Callable
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.failure_detector import GRACE_SECONDS, FailureDetector
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, includes, join
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.worker import Worker, WorkerFactory
from glance_geo.replication.sync import notifications
from glance_geo.replication.sync.attestations import Attestations
from glance_geo.replication.sync.peer_maintenance import Upkeep
from glance_geo.replication.sync.pull import pull

LOG = logging.getLogger(__name__)

# Between attempts to reach a peer that is down.
_DOWN_SECONDS = 2.0
# What is a peer's fault, or that of the link to it.
_OF_PEERS = (errors.Unreachable, errors.PeerRefused, errors.PeerMisbehaved)


class PeerSync:
    """Keeps one peer and this site in step.

    :param interval: seconds between pulls when nothing hints
    :param worker: makes the worker that does
    :param asked: what this node's peers were asked for
    :param leads: says whether this node does what its site does once
    :param attested: what sites have signed of their writes; None: nothing
    :param grace: see ``Silence``
    :ivar is_partner: whether the peer is pulled from without a hint, too
    :ivar estimate: seconds of a round trip, as the positions of both sites
        have it; None: not known
    :ivar shown: what the peer had when it asked this site last
    :ivar was_hinted: whether the last pull was asked for
    :ivar reachable: whether it can be exchanged with; None: not tried yet. An
        answer that its link may have lost changes nothing
    :ivar tried: when the last exchange ended, by the monotonic clock
    :ivar answered: when the last one succeeded
    :param changed: called when a pull brought something new
    :param reached: called when the peer answers that did not
    """

    def __init__(
        self,
        log: SiteRecords,
        peer: PeerClient,
        interval: float,
        upkeep: Upkeep,
        changed: Callable[['PeerSync'], None],
        reached: Callable[[], None] = lambda: None,
        worker: WorkerFactory = Worker,
        asked: notifications.Asked | None = None,
        leads: Callable[[], bool] = lambda: True,
        attested: Attestations | None = None,
        grace: float = GRACE_SECONDS,
    ):
        self._attested = attested
        self._leads = leads
        self.is_partner = True
        self.estimate: float | None = None
        self.peer = peer
        self.upkeep = upkeep
        self.retired = False
        self.reachable: bool | None = None
        self.error: str | None = None
        self.tried = self.answered = self._pulled = -math.inf
        self._silence = FailureDetector(grace)
        self.records_received = 0
        self.shown: Context | None = None
        self.was_hinted = False
        self._log = log
        self._interval = interval
        self._changed = changed
        self._reached = reached
        self._incidents = logs.Incidents(LOG)
        self._pull_due = self._hint_due = True
        self._answer_due = False
        self._asked = asked or notifications.Asked()
        # What the peer hinted at last; None: it did not say.
        self._news: Context | None = None
        self._due = 0.0
        self.worker = worker(f'sync-{peer.site}', self._run)

    def start(self) -> None:
        # Others hint, and pull what is new here, if they are due to.
        self._pull_due = self._hint_due = self.is_partner
        self.worker.start()

    def stop(self) -> None:
        self.worker.stop(5)

    def pull_soon(self, news: Context | None = None) -> None:
        """The peer has something new.

        :param news: all of that; None: it is not known
        """
        if self._news or not self._pull_due:
            self._news = news
        self._pull_due = self.was_hinted = True
        self.worker.wake()

    def hinted(self, news: Context | None) -> None:
        """The peer says itself that it has something new; see ``pull_soon``.

        So it is there, and need not wait behind peers that hang, unless it
        failed to answer last: somebody may only say so.
        """
        if self.reachable and not self._silence.is_doubtful:
            self.worker.may_hang = False
        self.pull_soon(news)

    def hint_soon(self) -> None:
        """This site has something new for the peer."""
        self._hint_due = True
        self.worker.wake()

    @property
    def distance(self) -> float | None:
        """Seconds of a round trip to the peer: measured, or else estimated;
        None: not known."""
        return self.estimate if self.peer.rtt is None else self.peer.rtt

    @property
    def is_silent(self) -> bool:
        """Whether the peer did not answer last, or can't be exchanged with:
        others are asked first."""
        return self.reachable is False or self._silence.is_doubtful

    def ask_soon(self) -> None:
        """Find out whether the peer answers; exchange nothing for that."""
        self._answer_due = True
        self.worker.wake()

    def once(self) -> None:
        """Do what is due. Raises what the peer's calls raise."""
        self.retired = self._is_retired()
        if self.retired:
            raise errors.SiteRetired(
                f'site {self.peer.site} is retired; it must be admitted, and '
                f'bootstrap, before it takes part again'
            )
        try:
            self._exchange()
        except errors.SiteRetired:
            # Not the peer is retired, but this site.
            if membership.learn(self._log, self.peer.standing()):
                self._changed(self)
            raise

    def _is_retired(self) -> bool:
        try:
            return bool(
                membership.retired(self._log.get('site', self.peer.site))
            )
        except (errors.RecordCorrupt, errors.RecordTooNew):
            return False  # it may have the one that can be read

    def _exchange(self) -> None:
        if self._answer_due and not (self._hint_due or self._pull_due):
            self.peer.digest({'latest': True})
        self._answer_due = False
        if self._hint_due:
            self._hint_due = False
            try:
                self.peer.hint(self._lacks(self._log.vector()))
            except errors.GeoError:
                self._hint_due = True
                raise
        if self._pull_due:
            self._pull_due = False
            try:
                if self._log.stale_reason:
                    # Deletions that the others have forgotten come by it.
                    self.upkeep.audit(since=0.0)
                changed = pull(
                    self._log,
                    self.peer,
                    ask=self.upkeep.ask,
                    attested=self._attested,
                )
            except errors.GeoError:
                self._pull_due, self._news = True, None
                raise
            if self._log.stale_reason:
                self.pull_soon()
            self._pulled = time.monotonic()
            if changed:
                self.records_received += changed
                self._changed(self)
            self.was_hinted = False
        # Who only hinted has partners of its own for that.
        if not (self.is_partner and self._leads()):
            return
        if self.upkeep.once():
            self._changed(self)
        if self.upkeep.unfinished:
            self.worker.wake()  # after what else is due

    def attempt(self) -> bool:
        """Do what is due, and note how that went; say whether it did."""
        work = f'Sync with site {self.peer.site} ({self.peer.address})'
        address, began = self.peer.address, time.monotonic()
        try:
            self.once()
        except errors.GeoError as error:
            self.error = str(error)
            if isinstance(error, errors.Unreachable):
                self._silence.record_failure(address, began, time.monotonic())
            elif isinstance(error, _OF_PEERS):
                self._silence.record_success()
            if not self._silence.is_doubtful:
                if isinstance(error, _OF_PEERS):
                    self.reachable = False
                self._incidents.failed(work, error)
        except Exception as error:
            self.error, self.reachable = repr(error), False
            self._incidents.failed(work, error)
        else:
            self.error = None
            self._incidents.succeeded(work)
            was_away = not self.reachable or self._silence.is_doubtful
            self._silence.record_success()
            self.reachable = True
            self.answered = time.monotonic()
            if was_away:
                self._reached()
        self.tried = time.monotonic()
        return self.error is None

    def _lacks(self, mine: Context) -> Context | None:
        return notifications.news(
            mine, self.peer.vector, self.shown, self._news
        )

    def _heed(self) -> float:
        """Drop the hints that are needless by now; return for how many
        seconds to wait for what another peer is bringing."""
        hints_due, news = self._hint_due, self._news
        if not (hints_due or (self._pull_due and news)):
            return 0.0
        # In this order: what comes meanwhile is due again.
        self._hint_due = False
        mine = self._log.vector()
        self._hint_due |= hints_due and self._lacks(mine) != {}
        if not self._pull_due or not news:
            return 0.0
        if includes(mine, news):
            self._pull_due = self._news is not news
            return 0.0
        return 0.0 if self._hint_due else self._asked.pause(news)

    def _run(self) -> float | None:
        if self.is_partner and time.monotonic() >= self._due:
            self._pull_due, self._news = True, None
        if not (
            self.is_partner
            or self._pull_due
            or self._hint_due
            or self._answer_due
        ):
            return None
        if self._pull_due or self._hint_due:
            try:
                pause = self._heed()
            except errors.GeoError:
                # The attempt tells of it.
                self._hint_due, pause = True, 0.0
            if pause:
                return pause
            if not (self._pull_due or self._hint_due or self._answer_due):
                return self._rest()
        answers = self.attempt()
        # Of those that are seldom asked it is not known.
        self.worker.may_hang = not (answers and self.is_partner)
        is_doubtful = self._silence.is_doubtful
        self.worker.errors = (
            {'pull': self.error} if self.error and not is_doubtful else {}
        )
        if not answers or time.monotonic() >= self._due:
            self._due = time.monotonic() + self._interval
        if not (self.is_partner or is_doubtful):
            # It pulls itself, and hints when it has something new.
            self._pull_due = self._hint_due = self._answer_due = False
            return None
        if answers:
            return self._rest()
        # A peer that is down must not be asked in a tight loop, but one that
        # comes back should be noticed soon.
        self.worker.clear_wakeups()
        return min(self._interval, _DOWN_SECONDS)

    def _rest(self) -> float | None:
        """Return the seconds until the peer is asked without a hint."""
        if not self.is_partner:
            return None
        return max(0.0, self._due - time.monotonic())

    def backlog(self, mine: Context) -> dict[str, int]:
        """Return how many writes either side lacks, by what the peer said
        last; nothing of one that is not asked regularly.

        :param mine: this site's vector
        """
        if self._log.replicates or not (self.is_partner or self.is_silent):
            return {}
        if self.peer.vector is None and self.shown is None:
            return {}
        theirs = join(self.peer.vector or {}, self.shown or {})
        return {
            'writes_to_send': vectors.count_writes_ahead(mine, theirs),
            'writes_to_receive': vectors.count_writes_ahead(theirs, mine),
        }

    def status(self) -> dict[str, Any]:
        """Return what a status tells of the peer."""
        peer = self.peer
        return {
            'site': peer.site,
            'address': peer.address,
            'gossip_peer': self.is_partner,
            'reachable': self.reachable,
            'error': self.error or peer.last_error,
            'rtt_ms': _ms(peer.rtt),
            'estimated_rtt_ms': _ms(self.estimate),
            'bytes_per_s': None if peer.rate is None else round(peer.rate),
            'clock_ahead_seconds': peer.clock_ahead,
            'last_sync_seconds_ago': (
                None
                if self._pulled == -math.inf
                else round(time.monotonic() - self._pulled, 1)
            ),
            'certificate_days_left': peer.certificate_days_left,
            'certificate_expiry_timestamp': peer.certificate_expiry_timestamp,
            'records_received': self.records_received,
            'bytes_received': peer.bytes_received,
            'retired': self.retired,
            'audits': self.upkeep.audits,
            'audit_repaired': self.upkeep.healed,
        }


def _ms(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds * 1000, 1)
