# SPDX-License-Identifier: Apache-2.0
"""Keeps what users write within bounds: one value, one record, one project."""

import os
import time
from collections.abc import Callable, Mapping
from typing import Any

from glance_geo.core import errors, units
from glance_geo.core.interfaces.backend import Entry, MetadataBackend
from glance_geo.core.records import codec, limits
from glance_geo.core.records.limits import Limits
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records import index_terms
from glance_geo.db.records.usage import Tally
from glance_geo.disk import free_space

# Of the disk that an engine's file is on: what is kept for what ends things or
# moves them on, and of that for what is done here.
RESERVE = 16 * 1024 * 1024
_OWN_RESERVE = RESERVE // 2
# What the indexes of a record take, whatever it holds, as measured.
_INDEX_BYTES = 6 * 1024


def check_room_for(engine: MetadataBackend, count: int, size: int) -> None:
    """Return if a site that begins anew has room for what it gets.

    :param count: of the records
    :param size: theirs, in bytes
    :raises DiskFull: with the figures
    """
    if engine.file is None:
        return
    # What is there makes room for it.
    need = (
        2 * size
        + count * _INDEX_BYTES
        + RESERVE
        - os.path.getsize(engine.file)
    )
    if need > free_space.free(engine.file):
        raise errors.DiskFull(
            f'{count} records are to come, which take {units.size(need)} more '
            f'than there are, and the disk of {engine.file} has '
            f'{units.size(free_space.free(engine.file))} left. Nothing was '
            f'changed'
        )


def _full(reserve: int) -> errors.BackendUnavailable:
    return errors.BackendUnavailable(
        f'the disk that it is on has less than {units.size(reserve)} left, '
        f'which are kept for deletions',
        'there is only room for deletions',
    )


class Bounds:
    """Checks the writes of one process.

    :param now: a monotonic clock, in seconds
    """

    def __init__(
        self,
        engine: MetadataBackend,
        given: Limits,
        now: Callable[[], float] = time.monotonic,
    ):
        self._engine = engine
        self._limits = given
        self._projects = Tally(self._count, now)

    def check(
        self,
        present: Record | None,
        after: Record,
        changes: Mapping[str, Any],
        entry: Entry | None,
    ) -> None:
        """Refuse what could not be sent to other sites, or is more than may
        be had.

        A record that merging made too large may still be made smaller.

        :param present: the record before the write
        :param changes: the write's, to its fields
        :raises RecordTooLarge: naming what is, and the option
        :raises EngineUnavailable: the disk is full but for a reserve
        """
        if limits.is_exempt(changes):
            return
        if self._is_low(RESERVE):
            raise _full(RESERVE)
        what = after.key.replace('/', ' ', 1)
        try:
            shows = resolved_values(present) if present is not None else {}
        except (TypeError, AttributeError, LookupError):
            shows = {}  # what can't be meant makes way
        limits.check_values(what, shows, changes, self._limits.value)
        size = len(codec.encode(after))
        before = max(map(len, entry.values)) if entry is not None else 0
        if size > max(self._limits.record, before):
            raise errors.RecordTooLarge.public(
                f'{what} would take {size} bytes with all that it holds; at '
                f'most {self._limits.record} can be stored. What was removed '
                f'counts until every site has heard of it'
            )
        owner = resolved_values(after).get('owner')
        if owner != shows.get('owner'):
            before = 0
        if owner and self._limits.project:
            self._check_project(owner, size - before)

    def check_coming(self, incoming: Record) -> None:
        """Refuse what another site sent once little room is left.

        Deletions are taken in, as long as there is any.

        :raises EngineUnavailable: the disk is full but for a reserve
        """
        if (
            self._is_low(_OWN_RESERVE)
            and index_terms.gone_since(incoming) is None
        ):
            raise _full(_OWN_RESERVE)

    def _is_low(self, reserve: int) -> bool:
        return (
            self._engine.file is not None
            and free_space.free(self._engine.file) < reserve
        )

    def _check_project(self, owner: str, more: int) -> None:
        """Refuse what makes a project's metadata too much.

        :raises ProjectFull: saying how much it has
        """
        if more <= 0:
            return
        used = self._projects.add(owner, more, self._limits.project)
        if used is not None:
            raise errors.MetadataQuotaExceeded.public(
                f'project {owner} has {used} bytes of metadata here; at most '
                f'{self._limits.project} can be stored. What was deleted '
                f'counts until it is forgotten'
            )

    def _count(self, owner: str) -> int:
        """Return the bytes that a project has."""
        return sum(
            index_terms.size_in(term)
            for term, _ in self._engine.scan(index_terms.project_index(owner))
        )
