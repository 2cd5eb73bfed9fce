# SPDX-License-Identifier: Apache-2.0
"""Divides the space of a chunk store between uploads and replicas.

The capacity of a store is limited by its configured size and by the size of
the disk. The last part of the capacity is reserved for uploads. Replication
from other sites stops before it reaches the reserve, and the eviction of
cached replicas starts earlier still.
"""

import dataclasses

UPLOAD_RESERVE_FRACTION = 0.05
"""Default fraction of a store's capacity that is reserved for uploads."""

# Cached replicas are evicted once this fraction of the unreserved capacity is
# in use.
_EVICTION_THRESHOLD = 0.95


@dataclasses.dataclass(frozen=True)
class Capacity:
    """The used and available space of a chunk store, in bytes.

    :ivar used: current size of the store's pack files
    :ivar limit: maximum size, set by the configuration or by the size of the
        disk
    :ivar reserve: part of ``limit`` that only uploads may use
    :ivar pending: size of the replicas that are waiting for free space
    """

    used: int
    limit: int
    reserve: int = 0
    pending: int = 0

    def with_pending(self, pending: int) -> 'Capacity':
        """Return this capacity with another value of ``pending``."""
        return dataclasses.replace(self, pending=pending)

    @property
    def free_for_uploads(self) -> int:
        """Free bytes in the chunk store that image uploads may use.

        This includes the space that is reserved for uploads and that replicas
        from other sites may not use.
        """
        return self.limit - self.used

    @property
    def free_for_replicas(self) -> int:
        """Free bytes in the chunk store for replicas from other sites.

        This excludes the space that is reserved for uploads, and is negative
        if uploads have used part of that space.
        """
        return self.free_for_uploads - self.reserve

    def free_for(self, is_replica: bool) -> int:
        """Return the free bytes for a replica, or else for an upload."""
        return self.free_for_replicas if is_replica else self.free_for_uploads

    @property
    def purge_target(self) -> int:
        """Store size in bytes at which an early purge of the trash stops."""
        return int(self.limit * _EVICTION_THRESHOLD)

    @property
    def target_size(self) -> int:
        """Store size in bytes above which cached replicas are evicted.

        The size is low enough to leave space for the replicas whose download
        is waiting for free space.
        """
        unreserved = self.limit - self.reserve
        return max(
            0,
            min(
                int(unreserved * _EVICTION_THRESHOLD),
                unreserved - self.pending,
            ),
        )

    @property
    def free(self) -> int:
        """Bytes of new replicas that can be stored before eviction starts."""
        return min(self.free_for_replicas, self.target_size - self.used)

    @property
    def is_under_pressure(self) -> bool:
        """Whether the chunk store is so full that space should be freed.

        If so, cached replicas should be evicted and pack files compacted.
        """
        return self.used > self.target_size


# Less than 64 MiB of free space is advertised as 0.
_MIN_ADVERTISED_BYTES = 1 << 26


def advertised_free_space(free: int, previous: int | None) -> int:
    """Round a site's free space to the value that it advertises to other
    sites.

    Every change is replicated to all sites. The previous value is therefore
    kept while the free space stays between 75% and 150% of it. Less than 64
    MiB is advertised as 0.

    :param free: bytes that are available for replicas
    :param previous: value that was advertised last, or None
    :returns: the value to advertise, in bytes
    """
    if free < _MIN_ADVERTISED_BYTES:
        return 0
    if previous and 3 * previous <= 4 * free <= 6 * previous:
        return previous
    step = 1 << (free.bit_length() - 2)
    return free // step * step


def stored_size(missing: int, data: int, stored: int | None) -> int:
    """Estimate the disk space, in bytes, that an image's missing chunks will
    use.

    The estimate applies the compression ratio of a complete replica.

    :param missing: uncompressed size of the missing chunks
    :param data: uncompressed size of all chunks of the image
    :param stored: disk space that a complete replica uses, or None if unknown,
        in which case no compression is assumed
    """
    if stored is None or not data:
        return missing
    return min(missing, -(-missing * stored // data))
