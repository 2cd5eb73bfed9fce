# SPDX-License-Identifier: Apache-2.0
"""Track the transfers that an operator has paused.

Pauses are stored in the site's local state in the metadata backend. They
therefore survive a restart of the agent, and apply to all nodes of the site.
"""

import threading
import time
from collections.abc import Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import LocalState

STATE_KEY = 'paused'
"""The key of the pauses in the local state. The value maps ``site`` or
``image`` to a name, and the name to ``since`` (microseconds since 1970) and
``names`` (for an image, the IDs by which chunk requests refer to it)."""
ALL = ''
"""The site name that stands for all sites."""


class Pauses:
    """This node's view of the sites and images with paused transfers.
    Thread-safe.
    """

    def __init__(self, local_state: LocalState):
        self._local_state = local_state
        self._lock = threading.Lock()
        self._sites: frozenset[str] = frozenset()
        self._images: frozenset[str] = frozenset()
        self._pauses: dict[str, dict[str, dict[str, Any]]] = {}

    def reload(self) -> bool:
        """Reload the pauses; return True if a site or image is no longer
        paused.

        :raises BackendUnavailable: the metadata backend cannot be read; the
            previously loaded pauses remain in effect
        """
        with self._lock:
            before = self._sites | self._images
            self._load(self._local_state.get(STATE_KEY))
            return bool(before - self._sites - self._images)

    def _load(self, pauses: dict[str, Any]) -> None:
        self._pauses = pauses
        self._sites = frozenset(pauses.get('site', {}))
        self._images = frozenset(
            name
            for entry in pauses.get('image', {}).values()
            for name in entry['names']
        )

    def check(self, site: str, image: str) -> None:
        """Check that chunks of ``image`` may be transferred to or from
        ``site``.

        :raises TransferPaused: an operator has paused the site or the image
        """
        if not (self._sites or self._images):
            return
        if self._sites & {site, ALL}:
            raise errors.TransferPaused(
                f'transfers with site {site} are paused: run "glance-geo '
                'transfer resume" at the site that paused them'
            )
        if image in self._images:
            raise errors.TransferPaused(
                f'transfers of image {image} are paused: run "glance-geo '
                'transfer resume" at the site that paused them'
            )

    def pause(self, kind: str, name: str, names: Sequence[str] = ()) -> None:
        """Pause the transfers of a site or image, including running ones.
        Idempotent.

        :param kind: ``site`` or ``image``
        :param name: identifies the site or image; an empty site name means all
            sites
        :param names: for an image, the IDs by which chunk requests refer to it
        """
        entry = {'since': time.time_ns() // 1000, 'names': list(names)}
        self._change(
            lambda pauses: {
                **pauses,
                kind: {name: entry, **pauses.get(kind, {})},
            }
        )

    def resume(self, kind: str, name: str) -> None:
        """Remove the pause of one site or image. Idempotent.

        :param kind: ``site`` or ``image``
        """
        self._change(
            lambda pauses: {
                **pauses,
                kind: {
                    other_name: entry
                    for other_name, entry in pauses.get(kind, {}).items()
                    if other_name != name
                },
            }
        )

    def resume_all(self) -> None:
        """Remove the pauses of all sites and images."""
        self._change(lambda pauses: {})

    def _change(self, change: Any) -> None:
        with self._lock:
            self._load(self._local_state.change(STATE_KEY, change))

    def state(self) -> list[dict[str, Any]]:
        """List the pauses, each with ``kind``, ``name`` and ``since``.

        ``kind`` is ``site`` or ``image``, and ``since`` is in microseconds
        since 1970.
        """
        return [
            {'kind': kind, 'name': name, 'since': entry['since']}
            for kind, entries in sorted(self._pauses.items())
            for name, entry in sorted(entries.items())
        ]
