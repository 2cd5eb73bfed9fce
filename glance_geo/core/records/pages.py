# SPDX-License-Identifier: Apache-2.0
"""The pages in which one site sends its changed records to another."""

from collections.abc import Iterable

from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, Record, Unreadable

# Release 0.10.0 ignores a trailer's fourth item, but requires it.
_UNUSED_ITEM = 1


class RecordPage:
    """One page of changed records that a site sends to a peer.

    ``through`` and ``marker_cursor`` are valid only after ``records`` has been
    consumed.

    :ivar records: the records, which are read lazily
    :ivar vector: the sender's version vector at the start of the page
    :ivar through: version vector up to which the page is complete, or None if
        this is the last page
    :ivar marker_cursor: position at which the next page continues the list of
        deletion markers
    """

    def __init__(self, vector: Context):
        self.vector = vector
        self.records: Iterable[Record | Unreadable] = ()
        self.through: Context | None = None
        self.marker_cursor: bytes | None = None

    def stop(self, through: Context, marker_cursor: bytes | None) -> None:
        """End this page of changed records, and note where the next one
        starts.

        :param through: version vector up to which this page is complete
        :param marker_cursor: position reached in the separate list of deletion
            markers (garbage-collected tombstones), or None
        """
        self.through, self.marker_cursor = through, marker_cursor

    def trailer(self, peer_vector: Context) -> object:
        """Return the message that ends a page of records sent to a
        peer.

        The message tells the peer where the next page starts. To save
        bandwidth, its version vectors contain only the entries that differ
        from ``peer_vector``.

        :param peer_vector: version vector from the peer's request
        """
        return [
            vectors.difference(self.vector, peer_vector),
            None
            if self.through is None
            else vectors.difference(self.through, peer_vector),
            self.marker_cursor,
            _UNUSED_ITEM,
        ]
