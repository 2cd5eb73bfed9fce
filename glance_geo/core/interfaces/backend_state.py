# SPDX-License-Identifier: Apache-2.0
"""Reads the values that reveal a restored database, in few round trips.

An agent checks for a restore whenever it reads the site's version vector,
which it does several times for each replicated write.
"""

import abc
import dataclasses

from glance_geo.core.interfaces.backend import Entry, MetadataBackend


@dataclasses.dataclass(frozen=True)
class BackendState:
    """The generation, one entry and the last sequence number of a backend.

    :ivar generation: an ID that changes after a restore or failover
    :ivar entry: the requested entry; None if it does not exist
    :ivar last_number: the sequence number of the latest write
    """

    generation: str
    entry: Entry | None
    last_number: int


class StateReader(abc.ABC):
    """A backend that can read a ``BackendState`` in one round trip."""

    @abc.abstractmethod
    def read_state(self, key: str) -> BackendState:
        """Return the backend's state, with the entry at ``key``.

        :raises BackendUnavailable: the backend does not respond
        """


def read_state(backend: MetadataBackend, key: str) -> BackendState:
    """Read the generation, the entry at ``key`` and the last sequence number.

    The values are read atomically or in that order.

    :raises BackendUnavailable: the backend does not respond
    """
    if isinstance(backend, StateReader):
        return backend.read_state(key)
    return BackendState(
        backend.generation(), backend.get(key), backend.last_number()
    )
