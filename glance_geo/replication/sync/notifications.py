# SPDX-License-Identifier: Apache-2.0
"""Change notifications, which list the writes that a site has and the receiver
lacks.

In a large cluster, several peers announce the same writes to each site. The
site pulls from one of them, and skips the other pulls if the writes have
arrived.
"""

from collections.abc import Mapping

from glance_geo.core.records.record import Context
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.runtime.clock import Clock

# Size limit of a notification. Above it, the notification does not list the
# writes, because receivers reject long ones.
_NAMED_BYTES = 900
_ENTRY_BYTES = 12
# Time that one peer has to deliver writes before another peer is asked.
_PULL_TIMEOUT_SECONDS = 1.0


def news(
    local_vector: Context, *peer_vectors: Mapping[str, int] | None
) -> Context | None:
    """Return the writes to announce in a change notification to a peer.

    :param local_vector: this site's version vector
    :param peer_vectors: vectors that the peer is known to have; None values
        are ignored
    :returns: the entries of ``local_vector`` that are ahead of the peer, or
        None if they cannot be listed briefly, so that the peer must pull to
        find out
    """
    known_vectors = [vector for vector in peer_vectors if vector is not None]
    ahead = dict(local_vector)
    for vector in known_vectors:
        ahead = {
            name: number
            for name, number in ahead.items() - vector.items()
            if vector.get(name, 0) < number
        }
    # A backend without write numbers reports a timestamp, which belongs to no
    # incarnation.
    can_be_named = known_vectors and all(map(incarnation_site, ahead))
    length = sum(len(name.encode()) + _ENTRY_BYTES for name in ahead)
    return ahead if can_be_named and length <= _NAMED_BYTES else None


class PendingPulls:
    """Tracks the writes that are being pulled, to avoid requesting them from
    several peers at once. Thread-safe.

    A false notification can delay pulls that other notifications trigger, but
    not the periodic pulls.
    """

    def __init__(self, clock: Clock):
        self._clock = clock
        # Copy-on-write. A lost update costs only a duplicate pull.
        self._until: Mapping[str, tuple[int, float]] = {}

    def pause(self, wanted: Mapping[str, int]) -> float:
        """Return the seconds to wait before pulling some writes from a peer.

        Several peers may announce the same writes. If they were just requested
        from another peer, waiting avoids a duplicate transfer. A result of 0
        means that the caller should pull now, and registers the writes as
        requested. This method does not sleep.

        :param wanted: version vector of the writes to pull
        """
        now = self._clock.monotonic()
        until = {
            name: entry
            for name, entry in self._until.items()
            if entry[1] > now
        }
        deadlines = [
            until[name][1]
            for name, number in wanted.items()
            if until.get(name, (-1, 0.0))[0] >= number
        ]
        if deadlines and len(deadlines) == len(wanted):
            return max(deadlines) - now
        for name, number in wanted.items():
            until[name] = number, now + _PULL_TIMEOUT_SECONDS
        self._until = until
        return 0.0
