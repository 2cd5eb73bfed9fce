# SPDX-License-Identifier: Apache-2.0
"""P8: a site accumulates downtime only while it is observed to be unreachable.

A clock jump, a restart or a failure of the observer's own link never adds
downtime.
"""

from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    rule,
)

from glance_geo.core.failure_detector import DowntimeTracker

SITES = ('rennes', 'nantes', 'lyon', 'brest')
LONGEST = 900


class DowntimeMachine(RuleBasedStateMachine):
    """One site that tracks the downtime of four other sites."""

    @initialize()
    def begin(self):
        self.tracker = DowntimeTracker({})
        self.now = 5.0
        # Site -> upper bound of its downtime in seconds.
        self.longest = dict.fromkeys(SITES, 0.0)
        self.is_first = True

    @rule(
        silent=st.fixed_dictionaries(
            {site: st.sampled_from([0, 0, 1, 1 / 7, None]) for site in SITES}
        ),
        passed=st.sampled_from([0.1, 60.0, 800.0, 90_000.0]),
    )
    def observe(self, silent, passed):
        self.now += passed
        before = dict(self.tracker.seconds)
        self.tracker.update(silent, self.now)
        for site, share in silent.items():
            if share == 0:
                self.longest[site] = 0.0
                assert site not in self.tracker.seconds
            elif (
                share
                and not self.is_first
                and len([site for site in SITES if silent[site]]) <= 2
            ):
                self.longest[site] += share * min(passed, LONGEST)
            else:
                # The observer is partitioned itself, or the site was not
                # probed.
                assert self.tracker.seconds.get(site, 0) == before.get(site, 0)
        self.is_first = False

    @rule()
    def restart(self):
        hours = {
            site: seconds // 3600 * 3600
            for site, seconds in self.tracker.seconds.items()
        }
        self.tracker, self.is_first = DowntimeTracker(hours), True

    @invariant()
    def is_never_longer(self):
        for site, seconds in self.tracker.seconds.items():
            assert 0 <= seconds <= self.longest[site] + 1e-6


TestDowntimeMachine = DowntimeMachine.TestCase


def test_p8_downtime_equals_the_time_a_site_is_unreachable():
    tracker = DowntimeTracker({})
    for minute in range(60 * 24 + 1):
        tracker.update({'rennes': 1, 'nantes': 0, 'lyon': None}, minute * 60)
    assert tracker.seconds == {'rennes': 86_400}
