# SPDX-License-Identifier: Apache-2.0
"""Caches exchanged version vectors, so that requests only need to carry
changes.

A request for records contains the caller's version vector. Most entries equal
those of the vector that the server sent in its last response. The caller
therefore sends the digest of that vector, and only the entries that differ.
"""

import threading

from glance_geo.core import errors
from glance_geo.core.records import validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.replication.rpc.messages import RecordsRequest

# Number of recently sent vectors that the server caches, for all callers.
_MAX_CACHED = 64


class PeerVectorCache:
    """Remembers a peer's last version vector, to keep pull requests small.

    This site can then send only the differences between its own vector and the
    peer's.

    :ivar vector: the vector that the peer reported last; None if there is none
    """

    def __init__(self) -> None:
        self.vector: Context | None = None
        self._digested: tuple[Context | None, bytes] = (None, b'')

    def request(self, vector: Context) -> RecordsRequest:
        """Return a request for the records that are newer than a vector.

        The vector is sent as a delta against the peer's cached vector if there
        is one, or else in full.
        """
        base = self.vector
        if base is None:
            return RecordsRequest(vector)
        before, digest = self._digested
        if before != base:
            digest = vectors.digest(base)
            self._digested = base, digest
        return RecordsRequest(
            base=digest, changed=vectors.difference(vector, base)
        )


class SentVectorCache:
    """The server's cache of version vectors that it recently sent to peers.
    Thread-safe.

    A peer can refer to a cached vector by its digest instead of sending it in
    full.
    """

    def __init__(self) -> None:
        # (digest, vector), newest first. The tuple is replaced and never
        # changed.
        self._recent: tuple[tuple[bytes, Context], ...] = ()
        self._lock = threading.Lock()

    def remember(self, vector: Context) -> None:
        """Cache a version vector that is being sent to a peer, evicting the
        oldest if full.
        """
        recent = self._recent
        if recent and recent[0][1] == vector:
            return  # the common case
        entry = vectors.digest(vector), vector
        with self._lock:
            self._recent = (entry, *self._recent[: _MAX_CACHED - 1])

    def decode_request(self, request: RecordsRequest) -> Context:
        """Decode the caller's version vector from a request for records.

        :raises VectorNotCached: the base of the delta is unknown, so the
            caller must send the full vector
        :raises PeerMisbehaved: the request is malformed
        """
        base = request.base
        if base is None:
            return validation.parse_vector(request.vector)
        return validation.parse_vector_delta(
            self.recall(base), request.changed
        )

    def recall(self, digest: bytes) -> Context:
        """Return the cached version vector that has the given digest.

        :raises VectorNotCached: the vector is not cached, so the caller must
            send it in full
        """
        vector = dict(self._recent).get(digest)
        if vector is None:
            raise errors.VectorNotCached(
                'the synchronization request refers to an earlier version '
                'vector that is not cached on this node: send the vector in '
                'full'
            )
        return vector
