# SPDX-License-Identifier: Apache-2.0
"""Decides when an unresponsive site is down, rather than affected by packet
loss.

Links lose responses and agents restart. If every failed request counted, sites
would flap between up and down. Each failed request is therefore weighted by
how rarely the link normally loses one, so a lossy link needs more failures.
This is an accrual failure detector (Hayashibara et al., 2004) over requests
instead of heartbeats.

The replicas of a site that is down keep counting for much longer, because
links can be down for hours and replacing the replicas is expensive.
``DowntimeTracker`` measures that time.

The caller supplies all times; this module reads no clock.
"""

from collections.abc import Mapping

GRACE_SECONDS = 10.0
"""Seconds without a response that are tolerated. An agent restart takes less
time.
"""
# The fraction of requests that a good link loses.
_MIN_LOSS_RATE = 0.001
# The fraction of requests that the worst usable link loses.
_MAX_LOSS_RATE = 0.3
_LEARNING_RATE = 1 / 256
# The target rate of false suspicions caused by packet loss is one in this
# many.
_FALSE_SUSPICION_ODDS = 1e6
# At most this many seconds count between two updates. A longer gap means that
# the agent was not monitoring.
_MAX_INTERVAL_SECONDS = 900.0


class FailureDetector:
    """Detects that a peer has been unresponsive for longer than packet loss on
    its link can explain.

    :param grace: minimum number of seconds without a response before the peer
        is suspected
    :ivar is_suspicious: whether the peer is suspected to be down
    """

    def __init__(self, grace: float):
        self._grace = grace
        self._loss_rate = _MIN_LOSS_RATE
        self._since: float | None = None
        # The addresses of the requests that have failed since the last
        # response.
        self._failed_addresses: list[str] = []
        self._has_answered = False
        self.is_suspicious = False

    @property
    def is_doubtful(self) -> bool:
        """Whether the last request failed, but packet loss could still explain
        the failure.
        """
        return bool(self._failed_addresses) and not self.is_suspicious

    def record_success(self) -> None:
        """Record that the peer responded to a request, which clears any
        suspicion.
        """
        # Failures while the peer was down are no evidence of the link's loss
        # rate.
        lost = 0 if self.is_suspicious else len(self._failed_addresses)
        for sample in (*[1] * lost, 0):
            self._loss_rate += _LEARNING_RATE * (sample - self._loss_rate)
        self._loss_rate = min(
            max(self._loss_rate, _MIN_LOSS_RATE), _MAX_LOSS_RATE
        )
        self._failed_addresses.clear()
        self._since = None
        self._has_answered = True
        self.is_suspicious = False

    def record_failure(self, address: str, began: float, ended: float) -> None:
        """Record that a request to the peer got no response.

        :param address: address of the node that was tried. A site's nodes are
            tried in turn, so a repeated address means that all have failed.
        :param began: start of the request, in seconds on a monotonic clock
        :param ended: end of the request, on the same clock
        """
        if self.is_suspicious:
            return
        if self._since is None:
            self._since = began
        all_tried = address in self._failed_addresses
        self._failed_addresses.append(address)
        self.is_suspicious = not self._has_answered or (
            all_tried
            and ended - self._since >= self._grace
            and self._loss_rate ** len(self._failed_addresses)
            * _FALSE_SUSPICION_ODDS
            <= 1 + 1e-9
        )


class DowntimeTracker:
    """Accumulates how long other sites have been unreachable while this site
    was monitoring them.

    Clock jumps, and periods in which the local agent was stopped, do not add
    to the downtime.

    :ivar seconds: downtime in seconds of each site that is currently
        unreachable
    """

    def __init__(self, initial_seconds: Mapping[str, float]):
        self.seconds = dict(initial_seconds)
        self._last_update: float | None = None

    def update(self, weights: Mapping[str, float | None], now: float) -> None:
        """Add the time since the previous call to the downtime of the
        unreachable sites.

        :param weights: for each other member site, the fraction of the elapsed
            time that counts, from 0 (the site responded, which resets its
            downtime) to 1; None if the site was not contacted
        :param now: current time in seconds on a monotonic clock
        """
        last, self._last_update = self._last_update, now
        elapsed = (
            0.0 if last is None else min(now - last, _MAX_INTERVAL_SECONDS)
        )
        if 2 * sum(map(bool, weights.values())) > len(weights):
            # Most sites are unreachable. Either this site is disconnected, or
            # there is no third site to confirm the failure, so the time does
            # not count.
            elapsed = 0.0
        self.seconds = {
            site: self.seconds.get(site, 0.0) + elapsed * (weight or 0)
            for site, weight in weights.items()
            if weight or (weight is None and site in self.seconds)
        }
