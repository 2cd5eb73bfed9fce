# SPDX-License-Identifier: Apache-2.0
"""What chunks move for."""

import enum


class Priority(enum.IntEnum):
    """What chunks move for: where a link has no room for all, the first goes
    first. Nodes tell each other the numbers."""

    BOOT = 0
    """Somebody reads ranges of an image, as a guest does that boots from it,
    and waits for each."""
    READ = 1
    """Somebody reads an image."""
    PREFETCH = 2
    """Nobody waits, and somebody may soon."""
    PLACEMENT = 3
    """Placement wants a copy."""
    REPAIR = 4
    """A check of the chunk store found damage."""

    @property
    def label(self) -> str:
        """Its name in a status, and in metrics."""
        return self.name.lower()

    @classmethod
    def told(cls, value: object) -> 'Priority':
        """Return what another node says; ``READ`` if it does not, or says what
        is not known here."""
        if isinstance(value, int) and 0 <= value < len(cls):
            return cls(value)
        return cls.READ
