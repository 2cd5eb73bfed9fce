# SPDX-License-Identifier: Apache-2.0
"""Priority classes of chunk transfers."""

import enum


class Priority(enum.IntEnum):
    """The priority of a chunk transfer. Lower values get bandwidth first.

    The numeric values are part of the protocol between nodes.
    """

    BOOT = 0
    """A client reads byte ranges and waits for each, like a booting
    instance."""
    READ = 1
    """A client downloads the image."""
    PREFETCH = 2
    """No client is waiting, but one may need the image soon."""
    PLACEMENT = 3
    """The placement policy requires a replica."""
    REPAIR = 4
    """A check of the chunk store found damaged chunks."""

    @property
    def label(self) -> str:
        """The lower-case name of the priority, for status output and
        metrics.
        """
        return self.name.lower()

    @classmethod
    def from_wire(cls, value: object) -> 'Priority':
        """Parse the numeric priority in a request from another node.

        :returns: ``READ`` if the value is missing or is not a known priority
        """
        if isinstance(value, int) and 0 <= value < len(cls):
            return cls(value)
        return cls.READ
