# SPDX-License-Identifier: Apache-2.0
"""The writer identity that a site's processes share through the backend."""

from __future__ import annotations

import dataclasses

_FORCED_PREFIX = '!'


@dataclasses.dataclass(frozen=True)
class Identity:
    """A site's current incarnation (writer name) and its catch-up state.

    :ivar generation: the database generation for which the incarnation is
        valid; a restore or failover starts a new generation
    :ivar stale_reason: why the site must catch up with its peers before it
        writes; empty if it is up to date
    :ivar writes_forced: an operator has allowed writes before the catch-up
    """

    incarnation: str
    generation: str
    stale_reason: str = ''
    writes_forced: bool = False

    @classmethod
    def decode(cls, value: bytes) -> Identity:
        """Parse the stored form; raise ValueError if it is malformed."""
        parts = (*value.decode().split(' ', 2), '')
        incarnation, generation, stale_reason = parts[:3]
        return cls(
            incarnation,
            generation,
            stale_reason.removeprefix(_FORCED_PREFIX),
            stale_reason.startswith(_FORCED_PREFIX),
        )

    def encode(self) -> bytes:
        """Return the stored form: space-separated fields in UTF-8."""
        mark = _FORCED_PREFIX if self.writes_forced else ''
        return (
            f'{self.incarnation} {self.generation} {mark}{self.stale_reason}'
        ).encode()

    @property
    def blocks_writes(self) -> bool:
        """Whether writes are blocked until the site catches up with a peer."""
        return bool(self.stale_reason) and not self.writes_forced
