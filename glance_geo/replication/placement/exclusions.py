# SPDX-License-Identifier: Apache-2.0
"""Sites that get no copy of an image, or of none, whatever they say of their
room: it does not fit there, or they did not bring what they should have.

What a site tells of itself is believed only so far: one that takes more than
it keeps costs an image one copy, for as long as it is waited for.
"""

import threading
import time
from typing import NamedTuple

from glance_geo.core.images.progress import State
from glance_geo.core.images.replica_reports import ReplicaReport

# For so long a site is not chosen again for what did not fit there. A disk may
# be full for a moment only, so it is short at first, and doubles each time.
_UNFIT_SECONDS = 30.0
_UNFIT_MOST_SECONDS = 3600.0
# For so long a site that brought nothing is not chosen at all.
_GIVEN_UP_SECONDS = 7 * 86_400.0


class _Refusal(NamedTuple):
    """For how long a site does not get an image.

    :ivar ends: by the monotonic clock
    :ivar seconds: how long it is in all
    """

    ends: float = 0.0
    seconds: float = 0.0


class Refusals:
    """Remembers them for a while. Safe for several threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Image -> site -> its last refusal, also if that has ended.
        self._unfit: dict[str, dict[str, _Refusal]] = {}
        # Site -> until when it gets nothing new.
        self._given_up: dict[str, float] = {}

    def told(self, holding: ReplicaReport) -> bool:
        """Take note if a node told that an image does not fit there; say
        whether it did."""
        pull = holding.get('pull') or {}
        if pull.get('state') != State.DOES_NOT_FIT or pull.get('fill'):
            return False
        with self._lock:
            sites = self._unfit.setdefault(holding['image'], {})
            last, now = (
                sites.get(holding['site'], _Refusal()),
                time.monotonic(),
            )
            if last.ends <= now:
                seconds = min(
                    2 * last.seconds or _UNFIT_SECONDS, _UNFIT_MOST_SECONDS
                )
                sites[holding['site']] = _Refusal(now + seconds, seconds)
        return True

    def give_up(self, image: str, site: str) -> None:
        """A site did not bring an image, and had all the time for it."""
        ends = time.monotonic() + _GIVEN_UP_SECONDS
        with self._lock:
            sites = self._unfit.setdefault(image, {})
            sites[site] = _Refusal(ends, _GIVEN_UP_SECONDS)
            self._given_up[site] = ends

    def forget(self, image: str) -> None:
        """No sites are chosen for an image any more."""
        with self._lock:
            self._unfit.pop(image, None)

    def of_image(self, image: str) -> frozenset[str]:
        """Return the sites that do not get an image."""
        with self._lock:
            sites, now = self._unfit.get(image, {}), time.monotonic()
            return frozenset(
                site for site, its in sites.items() if its.ends > now
            )

    def of_all(self, site: str) -> bool:
        """Say whether a site gets nothing new."""
        return time.monotonic() < self._given_up.get(site, 0.0)
