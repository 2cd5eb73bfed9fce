# SPDX-License-Identifier: Apache-2.0
"""P8: a site is absent only after it was silent, and watched, for as long: no
clock, restart or cut of this site's own link makes one so."""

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


class Watching(RuleBasedStateMachine):
    """One site that watches four others."""

    @initialize()
    def begin(self):
        self.found = DowntimeTracker({})
        self.now = 5.0
        # Site -> how long it can have been silent at most.
        self.longest = dict.fromkeys(SITES, 0.0)
        self.is_first = True

    @rule(
        silent=st.fixed_dictionaries(
            {site: st.sampled_from([0, 0, 1, 1 / 7, None]) for site in SITES}
        ),
        passed=st.sampled_from([0.1, 60.0, 800.0, 90_000.0]),
    )
    def look(self, silent, passed):
        self.now += passed
        before = dict(self.found.seconds)
        self.found.update(silent, self.now)
        for site, share in silent.items():
            if share == 0:
                self.longest[site] = 0.0
                assert site not in self.found.seconds
            elif (
                share
                and not self.is_first
                and len([site for site in SITES if silent[site]]) <= 2
            ):
                self.longest[site] += share * min(passed, LONGEST)
            else:
                # It is cut off itself, or nobody tried.
                assert self.found.seconds.get(site, 0) == before.get(site, 0)
        self.is_first = False

    @rule()
    def restart(self):
        hours = {
            site: seconds // 3600 * 3600
            for site, seconds in self.found.seconds.items()
        }
        self.found, self.is_first = DowntimeTracker(hours), True

    @invariant()
    def is_never_longer(self):
        for site, seconds in self.found.seconds.items():
            assert 0 <= seconds <= self.longest[site] + 1e-6


TestWatching = Watching.TestCase


def test_p8_one_that_stays_silent_is_absent_for_as_long():
    found = DowntimeTracker({})
    for minute in range(60 * 24 + 1):
        found.update({'rennes': 1, 'nantes': 0, 'lyon': None}, minute * 60)
    assert found.seconds == {'rennes': 86_400}
