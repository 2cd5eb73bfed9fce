# SPDX-License-Identifier: Apache-2.0
"""Temporarily excludes sites from placement, whatever free space they report.

A site is excluded for one image if the image did not fit there, and for all
new images if it failed to replicate the images assigned to it. This limits the
harm of false reports: a site that accepts more than it stores costs an image
one replica, and only until the timeout.
"""

import threading
import time
from typing import NamedTuple

from glance_geo.core.replicas.model import Replica, ReplicaState

# How long a site is excluded for an image that did not fit. A disk may be full
# only briefly, so the period starts short and doubles each time.
_UNFIT_SECONDS = 30.0
_UNFIT_MAX_SECONDS = 3600.0
# How long a site that replicated nothing is excluded for all images.
_EXCLUDED_SECONDS = 7 * 86_400.0


class _Exclusion(NamedTuple):
    """The period for which a site is excluded for one image.

    :ivar expires_at: monotonic time at which the exclusion ends
    :ivar seconds: total duration of the exclusion
    """

    expires_at: float = 0.0
    seconds: float = 0.0


class ExclusionList:
    """Expiring list of sites that placement must not choose. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        # Image ID -> site -> its latest exclusion, kept after it expires.
        self._by_image: dict[str, dict[str, _Exclusion]] = {}
        # Site -> monotonic time until which it is assigned no new images.
        self._excluded_until: dict[str, float] = {}

    def record_report(self, report: Replica) -> bool:
        """Stop choosing a site for an image if it reports a lack of space.

        The exclusion lasts 30 seconds and doubles with each recurrence, up to
        one hour. Reports about optional background downloads are ignored.

        :param report: a node's report on its replica of the image
        :returns: True if the report says that a required image does not fit
        """
        pull = report.pull
        if not pull or pull.state != ReplicaState.DOES_NOT_FIT or pull.fill:
            return False
        with self._lock:
            sites = self._by_image.setdefault(report.image, {})
            last, now = (
                sites.get(report.site, _Exclusion()),
                time.monotonic(),
            )
            if last.expires_at <= now:
                seconds = min(
                    2 * last.seconds or _UNFIT_SECONDS, _UNFIT_MAX_SECONDS
                )
                sites[report.site] = _Exclusion(now + seconds, seconds)
        return True

    def exclude_site(self, image: str, site: str) -> None:
        """Exclude a site for 7 days because it did not replicate an image in
        time.

        The exclusion covers this image and all new assignments.
        """
        expires_at = time.monotonic() + _EXCLUDED_SECONDS
        with self._lock:
            sites = self._by_image.setdefault(image, {})
            sites[site] = _Exclusion(expires_at, _EXCLUDED_SECONDS)
            self._excluded_until[site] = expires_at

    def clear_image(self, image: str) -> None:
        """Discard the exclusions of an image that no longer needs
        placement.
        """
        with self._lock:
            self._by_image.pop(image, None)

    def excluded_sites(self, image: str) -> frozenset[str]:
        """Return the sites that must not currently be chosen for an image."""
        with self._lock:
            sites, now = self._by_image.get(image, {}), time.monotonic()
            return frozenset(
                site
                for site, exclusion in sites.items()
                if exclusion.expires_at > now
            )

    def is_site_excluded(self, site: str) -> bool:
        """Return True if the site must not currently be assigned any new
        image.
        """
        return time.monotonic() < self._excluded_until.get(site, 0.0)
