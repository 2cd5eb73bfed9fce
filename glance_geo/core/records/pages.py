# SPDX-License-Identifier: Apache-2.0
"""A page of what one site sends another."""

from collections.abc import Iterable

from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context, Record, Unreadable

DIFFERENCES = 1
"""Ends the end of a page that tells of vectors by their differences."""


class RecordPage:
    """Some records, and up to where they are all that is newer.

    :ivar found: the records, read as they are asked for
    :ivar vector: up to where the sender had everything when the page began
    :ivar through: once all were taken: up to where the page goes; None: it
        is the last
    :ivar marked: once all were taken: where to go on among the markers
    """

    def __init__(self, vector: Context):
        self.vector = vector
        self.found: Iterable[Record | Unreadable] = ()
        self.through: Context | None = None
        self.marked: bytes | None = None

    def stop(self, through: Context, marked: bytes | None) -> None:
        """Say that there is more."""
        self.through, self.marked = through, marked

    def end(self) -> object:
        """Return what is sent last: the vector; of a page that is followed
        by others, that, up to where it goes, and where to go on among the
        markers."""
        if self.through is None:
            return self.vector
        return [self.vector, self.through, self.marked]

    def end_beside(self, theirs: Context) -> object:
        """Return the same to who understands differences: each vector by
        what differs from the one that was asked with."""
        return [
            vectors.difference(self.vector, theirs),
            None
            if self.through is None
            else vectors.difference(self.through, theirs),
            self.marked,
            DIFFERENCES,
        ]
