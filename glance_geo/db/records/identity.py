# SPDX-License-Identifier: Apache-2.0
"""The writer identity that a site's processes share through the backend."""

from __future__ import annotations

import dataclasses

_FORCED_PREFIX = '!'


@dataclasses.dataclass(frozen=True)
class Identity:
    """A site's current ID in version vectors, and whether it may write.

    :ivar incarnation: the ID under which the site numbers its writes
    :ivar generation: the database generation for which that ID is valid; a
        restore or failover starts a new generation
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
        """Parse a site's stored writer ID and catch-up state.

        :param value: space-separated fields in UTF-8
        :raises ValueError: the value is malformed
        """
        parts = (*value.decode().split(' ', 2), '')
        incarnation, generation, stale_reason = parts[:3]
        return cls(
            incarnation,
            generation,
            stale_reason.removeprefix(_FORCED_PREFIX),
            stale_reason.startswith(_FORCED_PREFIX),
        )

    def encode(self) -> bytes:
        """Serialize the site's writer ID and catch-up state for storage.

        The result consists of space-separated fields in UTF-8.
        """
        mark = _FORCED_PREFIX if self.writes_forced else ''
        return (
            f'{self.incarnation} {self.generation} {mark}{self.stale_reason}'
        ).encode()

    @property
    def blocks_writes(self) -> bool:
        """Whether writes are blocked until the site catches up with a peer."""
        return bool(self.stale_reason) and not self.writes_forced
