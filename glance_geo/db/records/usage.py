# SPDX-License-Identifier: Apache-2.0
"""Per-project usage totals for quota checks.

An exact count scans an index, so writes are checked against an estimate. The
estimate ignores deletions, and is confirmed by an exact count before a write
is rejected. Usage is advisory data: a total that cannot be read is unknown,
and does not fail the write.
"""

import contextlib
import dataclasses
import logging
import secrets
import time
from collections.abc import Callable, Sequence

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.interfaces.backend import MetadataBackend, Trait
from glance_geo.db.records.local_state import (
    ALL_SITES,
    Document,
    LocalStateStore,
)

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

_COUNTED_SECONDS = 10.0
# Maximum fraction of time to spend on slow recounts.
_SHARE = 0.01
# A quicker count costs no more than a long image list, so it is repeated for
# every rejection, and a deletion takes effect at once.
_SLOW_SECONDS = 1.0
# Additions are published when they reach this size, or this part of the limit.
_PUBLISHED_BYTES = 64 * 1024
_PUBLISHED_PARTS = 256


@dataclasses.dataclass
class _Total:
    """A project's estimated usage.

    :ivar expires_at: when the additions of other processes are read again
    :ivar recount_at: until this time, a rejection needs no new exact count
    """

    used: int = 0
    expires_at: float = float('-inf')
    recount_at: float = float('-inf')


class ProjectUsageCache:
    """Caches per-project usage totals in one process, for quota checks.

    Usage added by other processes and sites is seen at the next recount.

    :param count: computes a project's current total
    :param now: a monotonic clock, in seconds
    """

    def __init__(
        self,
        count: Callable[[str], int],
        now: Callable[[], float] = time.monotonic,
    ):
        self._count = count
        self._now = now
        self._totals: dict[str, _Total] = {}

    def add(self, project: str, amount: int, limit: int) -> int | None:
        """Add ``amount`` to a project's total unless the result exceeds
        ``limit``.

        :returns: None on success or if the total is unknown, and the unchanged
            total if the limit would be exceeded
        """
        total = self._totals.get(project, _Total())
        try:
            if self._now() >= total.expires_at:
                total = self._refresh(project)
            if total.used + amount > limit and self._now() >= total.recount_at:
                total = self._recount(project)
        except errors.BackendUnavailable as error:
            INCIDENTS.failed('Counting the usage of a project', error)
            total = self._remember(
                project, _Total(0, self._now() + _COUNTED_SECONDS)
            )
        else:
            if total.used + amount > limit:
                return total.used
        # Only a rejection directly after an exact count needs no new one.
        total.used, total.recount_at = total.used + amount, float('-inf')
        return None

    def _refresh(self, project: str) -> _Total:
        """Return a total that includes the additions of other processes."""
        return self._recount(project)

    def _recount(self, project: str) -> _Total:
        started = self._now()
        used = self._count(project)
        INCIDENTS.succeeded('Counting the usage of a project')
        duration = self._now() - started
        pause = duration / _SHARE
        return self._remember(
            project,
            _Total(
                used,
                started + max(_COUNTED_SECONDS, pause),
                started + (pause if duration > _SLOW_SECONDS else 0.0),
            ),
        )

    def _remember(self, project: str, total: _Total) -> _Total:
        now = self._now()
        self._totals = {
            name: cached
            for name, cached in self._totals.copy().items()
            if cached.expires_at > now
        } | {project: total}
        return total


def _unite(documents: Sequence[Document]) -> Document:
    """Merge concurrent counters, so that no addition is lost."""
    return {
        'before': max(document['before'] for document in documents),
        'added': sum(document['added'] for document in documents),
    }


def _value(document: Document) -> int:
    return document.get('before', 0) + document.get('added', 0)


class ProjectUsageCounter(ProjectUsageCache):
    """Shares the estimates through one counter per project, read by key.

    For a backend on which one hung node blocks all index queries (Riak). The
    index is scanned only when a counter reaches the limit.

    :param name: distinguishes the counters of this quota from others
    """

    def __init__(
        self,
        backend: MetadataBackend,
        name: str,
        count: Callable[[str], int],
        now: Callable[[], float] = time.monotonic,
    ):
        super().__init__(count, now)
        self._documents = LocalStateStore(backend, ALL_SITES)
        self._prefix = f'usage/{name}/'
        self._unpublished: dict[str, int] = {}

    def add(self, project: str, amount: int, limit: int) -> int | None:
        used = super().add(project, amount, limit)
        if used is None:
            added = self._unpublished.pop(project, 0) + amount
            is_due = added >= min(_PUBLISHED_BYTES, limit // _PUBLISHED_PARTS)
            if not is_due or not self._publish(
                project, lambda old: {'before': _value(old), 'added': added}
            ):
                self._unpublished[project] = added
        return used

    def _refresh(self, project: str) -> _Total:
        previous = self._totals.get(project, _Total())
        used = self._unpublished.get(project, 0)
        with contextlib.suppress(errors.BackendUnavailable):
            used += _value(self._documents.get(self._prefix + project, _unite))
        expires_at = self._now() + _COUNTED_SECONDS
        return self._remember(
            project, _Total(used, expires_at, previous.recount_at)
        )

    def _recount(self, project: str) -> _Total:
        total = super()._recount(project)
        total.expires_at = self._now() + _COUNTED_SECONDS
        self._unpublished.pop(project, None)
        self._publish(project, lambda old: {'before': total.used, 'added': 0})
        return total

    def _publish(
        self, project: str, change: Callable[[Document], Document]
    ) -> bool:
        # The backend treats equal concurrent versions as one.
        nonce = secrets.token_hex(8)
        try:
            self._documents.change(
                self._prefix + project,
                lambda old: change(old) | {'nonce': nonce},
                unite=_unite,
            )
        except errors.BackendUnavailable:
            return False
        return True


def create_tracker(
    backend: MetadataBackend,
    name: str,
    count: Callable[[str], int],
    now: Callable[[], float] = time.monotonic,
) -> ProjectUsageCache:
    """Return the tracker of per-project totals that suits a backend.

    :param name: identifies the quota
    :param count: computes a project's exact total from an index
    :param now: a monotonic clock, in seconds
    """
    if Trait.SIBLINGS in backend.traits:
        return ProjectUsageCounter(backend, name, count, now)
    return ProjectUsageCache(count, now)
