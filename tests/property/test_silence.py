# SPDX-License-Identifier: Apache-2.0
"""P9: a link that loses packets makes no site come and go, and one that is cut
is noticed in time; over simulated links, for days."""

import dataclasses

import pytest

from glance_geo.core.failure_detector import FailureDetector

# As an agent has them: between exchanges, between tries of one that is silent,
# and until a call is given up.
_EXCHANGE, _RETRY, _TIMEOUT = 10.0, 2.0, 10.0
_HOUR = 3600.0


@dataclasses.dataclass
class Link:
    """A link, with TCP over it.

    :ivar trip: seconds there and back
    :ivar loss: share of the packets that it loses
    """

    trip: float
    loss: float

    def took(self, rng, is_new):
        """Return the seconds until an answer came; None: it did not in time.
        A connection that is new has to be made, and secured, first."""
        lost = 1 - (1 - self.loss) ** 2
        total = 0.0
        for step in range(4 if is_new else 1):
            again = 1.0 if is_new and not step else 0.2 + 1.5 * self.trip
            while rng.random() < lost and total < _TIMEOUT:
                total += again
                again *= 2
            total += self.trip
        return total if total < _TIMEOUT else None


class Watch:
    """One peer, as an agent watches it.

    :ivar wrong: how often it was taken to be away, and was not
    :ivar missed: how often one try got no answer, after one that had
    """

    def __init__(self, link, rng):
        self.link, self.rng = link, rng
        self.silence = FailureDetector(_TIMEOUT)
        self.now = 0.0
        self.wrong = self.missed = 0

    def run(self, seconds):
        """Let it answer for a while, as far as the link allows."""
        ends = self.now + seconds
        is_new, was = False, True
        while self.now < ends:
            took = self.link.took(self.rng, is_new)
            is_new = took is None
            if took is None:
                self.missed += was
                self.miss(_TIMEOUT)
            else:
                self.silence.record_success()
                self.now += max(took, _EXCHANGE)
            was = took is not None

    def miss(self, took):
        before = self.silence.is_suspicious
        self.silence.record_failure('a', self.now, self.now + took)
        self.wrong += self.silence.is_suspicious and not before
        self.now += took + _RETRY

    def cut(self, took=_TIMEOUT):
        """Let it answer no more; return how many seconds it took to see that.

        :param took: until a try fails
        """
        wrong, began = self.wrong, self.now
        self.now += self.rng.random() * _EXCHANGE
        while not self.silence.is_suspicious:
            self.miss(took)
        self.wrong = wrong
        return self.now - _RETRY - began


@pytest.mark.parametrize(
    'link, flaps, seconds',
    [
        (Link(0.002, 0.0), 0, 32),
        (Link(0.3, 0.05), 0, 45),
        # Until it is known what the link is like, it may happen once.
        (Link(0.6, 0.1), 1, 70),
        # Every thirtieth try gets no answer: hundreds a day.
        (Link(0.3, 0.2), 3, 95),
    ],
    ids=['good', 'far', 'by satellite', 'bad'],
)
def test_p9_nothing_flaps_and_what_is_cut_is_seen(link, flaps, seconds, rng):
    watch = Watch(link, rng)
    watch.run(3 * 24 * _HOUR)
    assert watch.wrong <= flaps
    if link.loss >= 0.1:
        assert watch.missed > 10, 'which would each have been a flap'
    for _ in range(5):
        assert watch.cut() < seconds
        watch.run(_HOUR)


def test_p9_an_agent_that_is_started_again_was_never_away(rng):
    watch = Watch(Link(0.002, 0.0), rng)
    watch.run(_HOUR)
    for _ in range(4):
        watch.miss(0.0)  # refused at once
    assert not watch.silence.is_suspicious and watch.silence.is_doubtful
    watch.run(_HOUR)
    assert not watch.wrong
    assert watch.cut(0.0) < _EXCHANGE + _TIMEOUT + _RETRY


def test_p9_who_never_answered_is_away_at_once():
    silence = FailureDetector(_TIMEOUT)
    silence.record_failure('a', 0.0, 0.0)
    assert silence.is_suspicious
    silence.record_success()
    assert not silence.is_suspicious and not silence.is_doubtful


@pytest.mark.parametrize('nodes', [2, 5, 16])
def test_p3_a_site_is_away_only_if_none_of_its_nodes_answers(nodes):
    silence, now = FailureDetector(_TIMEOUT), 0.0
    silence.record_success()
    for down in range(nodes):
        silence.record_failure(f'node {down}', now, now + _TIMEOUT)
        now += _TIMEOUT + _RETRY
        assert silence.is_doubtful
    silence.record_failure('node 0', now, now + _TIMEOUT)
    assert silence.is_suspicious
