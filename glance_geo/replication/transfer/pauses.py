# SPDX-License-Identifier: Apache-2.0
"""Transfers that the operator has stopped.

What is stopped is noted beside the site's records: it stays so when the agent
is started again, and all nodes of the site go by it.
"""

import threading
import time
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import LocalState

NOTE = 'paused'
"""The note of what is paused: ``site`` or ``image`` -> its name -> ``since``,
in microseconds since 1970, and ``names``: of an image, the ids that requests
have for it."""
ALL = ''
"""In place of a site's name: all of them."""


class Pauses:
    """What is paused, as far as is known here. Safe for several threads."""

    def __init__(self, notes: LocalState):
        self._notes = notes
        self._lock = threading.Lock()
        self._sites: frozenset[str] = frozenset()
        self._images: frozenset[str] = frozenset()
        self._found: dict[str, dict[str, dict[str, Any]]] = {}

    def look(self) -> bool:
        """Read what is paused; return whether something goes on that was.

        :raises EngineUnavailable: what was known counts on
        """
        with self._lock:
            before = self._sites | self._images
            self._take(self._notes.get(NOTE))
            return bool(before - self._sites - self._images)

    def _take(self, found: dict[str, Any]) -> None:
        self._found = found
        self._sites = frozenset(found.get('site', {}))
        self._images = frozenset(
            name
            for its in found.get('image', {}).values()
            for name in its['names']
        )

    def check(self, site: str, image: str) -> None:
        """Return if an image's chunks may move between this site and another.

        :raises TransferPaused: they may not
        """
        if not (self._sites or self._images):
            return
        if self._sites & {site, ALL}:
            raise errors.TransferPaused(
                f'transfers with site {site} are paused'
            )
        if image in self._images:
            raise errors.TransferPaused(
                f'transfers of image {image} are paused'
            )

    def pause(self, kind: str, name: str, names: Sequence[str] = ()) -> None:
        """Stop transfers, also those under way. May be repeated.

        :param kind: ``site`` or ``image``; see ``NOTE``
        """
        its = {'since': time.time_ns() // 1000, 'names': list(names)}
        self._change(
            lambda found: {**found, kind: {name: its, **found.get(kind, {})}}
        )

    def resume(self, kind: str, name: str) -> None:
        """Let them go on. May be repeated."""
        self._change(
            lambda found: {
                **found,
                kind: {
                    each: its
                    for each, its in found.get(kind, {}).items()
                    if each != name
                },
            }
        )

    def resume_all(self) -> None:
        """Let everything go on."""
        self._change(lambda found: {})

    def _change(self, change: Any) -> None:
        with self._lock:
            self._take(self._notes.change(NOTE, change))

    def state(self) -> list[dict[str, Any]]:
        """Return what is paused, and since when."""
        return [
            {'kind': kind, 'name': name, 'since': its['since']}
            for kind, found in sorted(self._found.items())
            for name, its in sorted(found.items())
        ]
