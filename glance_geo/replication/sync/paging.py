# SPDX-License-Identifier: Apache-2.0
"""Pulls records in pages, so that each response is bounded and an interrupted
pull can resume.
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any, Protocol

from glance_geo.core import errors
from glance_geo.core.records import record, validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.replication.rpc import framing

# Every page but the last must hold at least a full page divided by this
# number. Otherwise a peer could prolong a pull indefinitely.
_MIN_PAGE_DIVISOR = 20


class Source(Protocol):
    """A source of records to pull: a peer site, or a downloaded snapshot of
    one.
    """

    @property
    def site(self) -> str: ...

    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **going_on: Any,
    ) -> AbstractContextManager['Frames']: ...


class Frames(Protocol):
    """One page of encoded records. After iteration, ``last`` holds the trailer
    with the source's version vector.
    """

    @property
    def last(self) -> bytes | None: ...

    def __iter__(self) -> Iterator[bytes]: ...


class Paging:
    """Requests new records from a peer or a snapshot, page by page.

    :param than: version vector of the writes that the caller already has
    :param bootstrap: true if this site is reinitializing its metadata; passed
        on to the source
    :param attested: also request each site's signed statement of its latest
        write, which proves that the writes exist; these statements precede the
        records
    :ivar vector: the source's version vector at the first page, or None before
        it; the pages contain all of these writes, but may miss later ones
    :ivar more: True if another page remains
    """

    def __init__(
        self,
        source: Source,
        than: Context,
        bootstrap: bool | str = False,
        attested: bool = False,
    ):
        self.vector: Context | None = None
        self.more = True
        self._source = source
        self._bootstrap = bootstrap
        # A zero entry equals a missing one, and the source may omit it in its
        # response.
        self._through = {name: last for name, last in than.items() if last}
        self._attested = {'attested': True} if attested else {}
        self._continuation: dict[str, Any] = {}

    def page(self) -> Iterator[bytes]:
        """Request the next page of metadata records, and yield them encoded.

        If signed statements of the sites' latest writes were requested, they
        precede the records. If the caller stops iterating early, the next call
        requests the same page again.

        :raises PeerMisbehaved: the peer sends almost empty pages, or repeats a
            page
        """
        with self._source.records(
            self._through,
            self._bootstrap,
            **self._attested,
            **self._continuation,
        ) as frames:
            count = 0
            for frame in frames:
                count += 1
                yield frame
            last = frames.last
        source_vector, through, marked, _ = validation.parse_page_trailer(
            framing.unpack(last or b''), self._through
        )
        if self.vector is None:
            self.vector = source_vector
        self.more = through is not None
        if through is None:
            return
        if count < max(1, framing.PAGE // _MIN_PAGE_DIVISOR):
            raise errors.PeerMisbehaved(
                f'site {self._source.site} sends almost empty pages of '
                'records, so the pull was aborted'
            )
        self._check(through, marked)
        self._through, self._continuation = through, {'marked': marked}

    def _check(self, through: Context, marked: bytes | None) -> None:
        """Abort if the source's position does not advance."""
        if through == self._through:
            advances = (marked or b'') > (
                self._continuation.get('marked') or b''
            )
        else:
            advances = record.includes(through, self._through)
        if not advances:
            raise errors.PeerMisbehaved(
                f'site {self._source.site} keeps sending the same page of '
                'records, so the pull was aborted'
            )

    def covered(self) -> Context:
        """Return the version vector of the writes fully received so far.

        After the last page of records, this is the vector of the peer or
        snapshot that supplied them. Before that, it includes only the writes
        that the pages received so far cover completely, so that an interrupted
        pull can resume from it.
        """
        source_vector = self.vector or {}
        if not self.more:
            return source_vector
        # Do not adopt the seal of an incarnation that was only partly
        # received.
        return {
            name: source_vector[name]
            if number >= source_vector[name]
            else min(number, vectors.gapless(source_vector[name]))
            for name, number in self._through.items()
            if name in source_vector
        }
