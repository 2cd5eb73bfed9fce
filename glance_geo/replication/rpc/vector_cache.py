# SPDX-License-Identifier: Apache-2.0
"""What two nodes told each other of their vectors, so that they need to tell
only what changed since.

A request for records names the vector that its caller has. Most of it is what
the other node itself said at the end of its last answer: the caller names that
by its digest, and the entries that differ from it.
"""

import threading
from collections import OrderedDict
from typing import Any

from glance_geo.core import errors
from glance_geo.core.records import validation, vectors
from glance_geo.core.records.record import Context

# Each of the callers of the last while was told one of these.
_REMEMBERED = 64
_DIGEST_BYTES = 16


class Heard:
    """What one peer told last, as this node remembers it.

    :ivar vector: None: nothing, or its answer had the full vector
    """

    def __init__(self) -> None:
        self.vector: Context | None = None
        self._digested: tuple[Context | None, bytes] = (None, b'')

    def question(self, vector: Context) -> dict[str, Any]:
        """Return the part of a request that names this node's vector."""
        base = self.vector
        if base is None:
            return {'vector': vector, 'differences': True}
        before, digest = self._digested
        if before != base:
            digest = vectors.digest(base)
            self._digested = base, digest
        return {'base': digest, 'changed': vectors.difference(vector, base)}


class Told:
    """The vectors that this node told its callers. Safe for threads."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._vectors: OrderedDict[bytes, Context] = OrderedDict()

    def remember(self, vector: Context) -> None:
        """Note what a caller is told."""
        with self._lock:
            if vector == next(reversed(self._vectors.values()), None):
                return  # as mostly
        name = vectors.digest(vector)
        with self._lock:
            self._vectors[name] = vector
            self._vectors.move_to_end(name)
            while len(self._vectors) > _REMEMBERED:
                self._vectors.popitem(last=False)

    def asked(self, document: dict[str, Any]) -> tuple[Context, bool]:
        """Return the vector that a request names, and whether its caller
        understands differences.

        :raises VectorForgotten: it must be named in full
        :raises PeerMisbehaved: it is malformed
        """
        base = document.get('base')
        if base is None:
            return (
                validation.parse_vector(document.get('vector')),
                document.get('differences') is True,
            )
        return (
            validation.parse_vector_delta(
                self.recall(base), document.get('changed')
            ),
            True,
        )

    def recall(self, digest: object) -> Context:
        """Return the vector that a caller was told.

        :raises VectorForgotten: it must be named in full
        :raises PeerMisbehaved: this is no digest
        """
        if not isinstance(digest, bytes) or len(digest) != _DIGEST_BYTES:
            raise errors.PeerMisbehaved('base is malformed')
        with self._lock:
            told = self._vectors.get(digest)
        if told is None:
            raise errors.VectorNotCached('the vector is to be named in full')
        return told
