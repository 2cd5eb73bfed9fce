# SPDX-License-Identifier: Apache-2.0
"""Passes the keys of undecodable records from any process to the agents.

The keys are stored in the metadata backend, so a report survives while the
agent is down, and reaches the leader of a site with several nodes. Reports
are advisory: the periodic scan of all records also finds the damage.
"""

import contextlib
from collections.abc import Callable

from glance_geo.core import errors
from glance_geo.core.records import validation
from glance_geo.core.records.record import Unreadable
from glance_geo.db.records.entries import RecordEntries
from glance_geo.db.records.local_state import Document

# The local document, which has one entry for each reported key.
_DOCUMENT = 'damaged'
# The number of keys that the document holds, and that one request repairs.
_MAX_KEYS = 100


class DamageReports:
    """The records that any process of this site has failed to decode."""

    def __init__(self, records: RecordEntries):
        self._records = records
        # The keys that this process has failed to decode. It must read them
        # again even if another process has removed their reports.
        self._own: set[str] = set()

    def add(self, key: str) -> None:
        """Report a record. Does nothing if the backend is not writable."""
        # Other programs may keep their own keys in a shared backend.
        kind = key.partition('/')[0]
        if kind in validation.KINDS and validation.is_key(key):
            self._own.add(key)
            self._change(
                lambda keys: (
                    keys | {key: True} if len(keys) < _MAX_KEYS else keys
                )
            )

    def verify(self) -> list[str]:
        """Read the reported records again, and return the unreadable keys.

        This updates ``unreadable`` of the record store, and removes the
        reports of records that were repaired or discarded.

        :raises BackendUnavailable: the reports cannot be read
        """
        stored = self._records.local_state.get(_DOCUMENT)
        reported = [*stored, *sorted(self._own - {*stored})][:_MAX_KEYS]
        if not reported:
            return []
        damaged = [
            state.key
            for state in self._records.available_states(reported)
            if isinstance(state, Unreadable)
        ]
        if ended := {*reported} - {*damaged}:
            self._own -= ended
            for key in ended:
                self._records.unreadable.pop(key, None)
            self._change(
                lambda keys: {key: True for key in keys if key not in ended}
            )
        return damaged

    def _change(self, change: Callable[[Document], Document]) -> None:
        with contextlib.suppress(errors.GeoError):
            self._records.local_state.change(_DOCUMENT, change)
