# SPDX-License-Identifier: Apache-2.0
"""P9: packet loss does not make a site flap, and a partition is detected in
time.

The tests simulate links for several days.
"""

import dataclasses

import pytest

from glance_geo.core.failure_detector import FailureDetector

# The agent's default sync interval in seconds.
_EXCHANGE = 10.0
# Its retry interval for an unresponsive peer, in seconds.
_RETRY = 2.0
# Its request timeout in seconds.
_TIMEOUT = 10.0
_HOUR = 3600.0


@dataclasses.dataclass
class Link:
    """A simulated link that carries TCP.

    :ivar trip: round-trip time in seconds
    :ivar loss: fraction of packets that are lost
    """

    trip: float
    loss: float

    def response_time(self, rng, is_new):
        """Return the seconds until the response arrives, or None on a timeout.

        A new connection needs the TCP and TLS handshakes first.
        """
        lost = 1 - (1 - self.loss) ** 2
        total = 0.0
        for step in range(4 if is_new else 1):
            retransmit_timeout = (
                1.0 if is_new and not step else 0.2 + 1.5 * self.trip
            )
            while rng.random() < lost and total < _TIMEOUT:
                total += retransmit_timeout
                retransmit_timeout *= 2
            total += self.trip
        return total if total < _TIMEOUT else None


class PeerMonitor:
    """One peer, as an agent monitors it.

    :ivar false_alarms: how often the live peer was suspected
    :ivar missed: how often a request failed after a successful one
    """

    def __init__(self, link, rng):
        self.link, self.rng = link, rng
        self.detector = FailureDetector(_TIMEOUT)
        self.now = 0.0
        self.false_alarms = self.missed = 0

    def run(self, seconds):
        """Let the peer respond for some seconds, as far as the link allows."""
        ends = self.now + seconds
        is_new, was_answered = False, True
        while self.now < ends:
            duration = self.link.response_time(self.rng, is_new)
            is_new = duration is None
            if duration is None:
                self.missed += was_answered
                self.miss(_TIMEOUT)
            else:
                self.detector.record_success()
                self.now += max(duration, _EXCHANGE)
            was_answered = duration is not None

    def miss(self, duration):
        before = self.detector.is_suspicious
        self.detector.record_failure('a', self.now, self.now + duration)
        self.false_alarms += self.detector.is_suspicious and not before
        self.now += duration + _RETRY

    def cut(self, duration=_TIMEOUT):
        """Partition the peer and return the seconds until it is suspected.

        :param duration: seconds until a request fails
        """
        false_alarms, began = self.false_alarms, self.now
        self.now += self.rng.random() * _EXCHANGE
        while not self.detector.is_suspicious:
            self.miss(duration)
        self.false_alarms = false_alarms
        return self.now - _RETRY - began


@pytest.mark.parametrize(
    'link, flaps, seconds',
    [
        (Link(0.002, 0.0), 0, 32),
        (Link(0.3, 0.05), 0, 45),
        # One flap is possible before the detector has learnt the link's
        # quality.
        (Link(0.6, 0.1), 1, 70),
        # One request in thirty gets no response, which is hundreds per day.
        (Link(0.3, 0.2), 3, 95),
    ],
    ids=['good', 'far', 'by satellite', 'bad'],
)
def test_p9_lossy_links_do_not_flap_and_partitions_are_detected(
    link, flaps, seconds, rng
):
    watch = PeerMonitor(link, rng)
    watch.run(3 * 24 * _HOUR)
    assert watch.false_alarms <= flaps
    if link.loss >= 0.1:
        assert watch.missed > 10, 'which would each have been a flap'
    for _ in range(5):
        assert watch.cut() < seconds
        watch.run(_HOUR)


def test_p9_a_restarting_agent_is_not_suspected(rng):
    watch = PeerMonitor(Link(0.002, 0.0), rng)
    watch.run(_HOUR)
    for _ in range(4):
        watch.miss(0.0)  # refused at once
    assert not watch.detector.is_suspicious and watch.detector.is_doubtful
    watch.run(_HOUR)
    assert not watch.false_alarms
    assert watch.cut(0.0) < _EXCHANGE + _TIMEOUT + _RETRY


def test_p9_a_peer_that_never_responded_is_suspected_immediately():
    detector = FailureDetector(_TIMEOUT)
    detector.record_failure('a', 0.0, 0.0)
    assert detector.is_suspicious
    detector.record_success()
    assert not detector.is_suspicious and not detector.is_doubtful


@pytest.mark.parametrize('nodes', [2, 5, 16])
def test_p3_a_site_is_suspected_only_if_none_of_its_nodes_responds(nodes):
    detector, now = FailureDetector(_TIMEOUT), 0.0
    detector.record_success()
    for down in range(nodes):
        detector.record_failure(f'node {down}', now, now + _TIMEOUT)
        now += _TIMEOUT + _RETRY
        assert detector.is_doubtful
    detector.record_failure('node 0', now, now + _TIMEOUT)
    assert detector.is_suspicious
