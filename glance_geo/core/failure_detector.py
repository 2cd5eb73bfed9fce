# SPDX-License-Identifier: Apache-2.0
"""When the silence of another site means more than a lost answer: pure
reckoning, no clock.

Links lose answers, and agents are started again: if each of that counted,
sites would come and go all day. So each try without an answer counts by how
seldom the link loses one: an accrual detector, as Hayashibara's φ (2004), over
tries instead of heartbeats. Where answers get lost often, more tries are
needed.

What a silent site has counts for much longer: links are cut for hours, and
copies that are made in place of others cost more than they do.
"""

from collections.abc import Mapping

GRACE_SECONDS = 10.0
"""An agent that is started again is silent for less."""
# The share of tries that a good link loses, and the worst one that is of use.
_LOST_LEAST, _LOST_MOST = 0.001, 0.3
_LEARNING = 1 / 256
# The link is to blame for a silence in one of so many cases.
_CHANCE = 1e6
# Between two looks so many seconds count at most: nobody watched in between.
_WATCHED_SECONDS = 900.0


class FailureDetector:
    """Whether one peer is silent for longer than its link explains.

    :param grace: seconds of silence that mean nothing yet
    :ivar is_suspicious: whether it is
    """

    def __init__(self, grace: float):
        self._grace = grace
        self._lost = _LOST_LEAST
        self._since: float | None = None
        # Where the tries went of this silence that count.
        self._tried: list[str] = []
        self._has_answered = False
        self.is_suspicious = False

    @property
    def is_doubtful(self) -> bool:
        """Whether the last try got no answer, which may be the link's
        fault."""
        return bool(self._tried) and not self.is_suspicious

    def answered(self) -> None:
        """A try got an answer."""
        # Who was away says nothing of what the link loses.
        lost = 0 if self.is_suspicious else len(self._tried)
        for each in (*[1] * lost, 0):
            self._lost += _LEARNING * (each - self._lost)
        self._lost = min(max(self._lost, _LOST_LEAST), _LOST_MOST)
        self._tried.clear()
        self._since = None
        self._has_answered = True
        self.is_suspicious = False

    def missed(self, address: str, began: float, ended: float) -> None:
        """A try got no answer.

        :param address: of the node that was asked; of several, each is asked
            in turn, so all were once one is asked again
        :param began: in seconds, by a clock that never jumps
        """
        if self.is_suspicious:
            return
        if self._since is None:
            self._since = began
        asked_again = address in self._tried
        self._tried.append(address)
        self.is_suspicious = not self._has_answered or (
            asked_again
            and ended - self._since >= self._grace
            and self._lost ** len(self._tried) * _CHANCE <= 1 + 1e-9
        )


class DowntimeTracker:
    """For how long other sites have been silent, as far as this one watched.

    Neither a clock that jumps nor an agent that was off makes a site absent.

    :ivar seconds: site -> for how many, of those that are silent
    """

    def __init__(self, known: Mapping[str, float]):
        self.seconds = dict(known)
        self._looked: float | None = None

    def look(self, silent: Mapping[str, float | None], now: float) -> None:
        """Take note of who is silent.

        :param silent: each other site that takes part -> how much the time
            since the last look counts, from 0, if it answered, to 1; None:
            nobody tried it
        :param now: in seconds, by a clock that never jumps
        """
        last, self._looked = self._looked, now
        passed = 0.0 if last is None else min(now - last, _WATCHED_SECONDS)
        if 2 * sum(map(bool, silent.values())) > len(silent):
            # This site is cut off, or there is no third one to ask: it knows
            # nothing of the others.
            passed = 0.0
        self.seconds = {
            site: self.seconds.get(site, 0.0) + passed * (share or 0)
            for site, share in silent.items()
            if share or (share is None and site in self.seconds)
        }
