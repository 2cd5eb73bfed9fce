# SPDX-License-Identifier: Apache-2.0
"""Asking for records page by page: each answer is bounded, and whoever was cut
off goes on where it was."""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any, Protocol

from glance_geo.core import errors
from glance_geo.core.records import record, validation, vectors
from glance_geo.core.records.record import Context
from glance_geo.replication.rpc import framing

# A page that others follow has no fewer records than this part of a whole one:
# who sends it piece by piece never ends.
_FEWER = 20


class Source(Protocol):
    """Who has records: another site, or what was fetched from one."""

    @property
    def site(self) -> str: ...

    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **going_on: Any,
    ) -> AbstractContextManager['Frames']: ...


class Frames(Protocol):
    """Encoded records, and at their end what their source had seen."""

    @property
    def last(self) -> bytes | None: ...

    def __iter__(self) -> Iterator[bytes]: ...


class Paging:
    """Asks a source for what is newer than a vector, page by page.

    :param attested: asks also for what sites have signed of their writes:
        frames that come before the records
    :ivar vector: what the source had whole when it was asked first: all of
        that comes with the pages. What it got since may be in none of them,
        if it lies before what was sent; None: no page came yet
    :ivar more: whether there is another page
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
        # An entry of 0 says as much as none, and may not be told back.
        self._through = {name: last for name, last in than.items() if last}
        self._attested = {'attested': True} if attested else {}
        self._going_on: dict[str, Any] = {}

    def page(self) -> Iterator[bytes]:
        """Yield the frames of the next page; of the same one again, if it
        was not taken to its end.

        :raises PeerMisbehaved: the source does not get on
        """
        with self._source.records(
            self._through, self._bootstrap, **self._attested, **self._going_on
        ) as frames:
            count = 0
            for frame in frames:
                count += 1
                yield frame
            last = frames.last
        theirs, through, marked, _ = validation.parse_page_trailer(
            framing.unpack(last or b''), self._through
        )
        if self.vector is None:
            self.vector = theirs
        self.more = through is not None
        if through is None:
            return
        if count < max(1, framing.PAGE // _FEWER):
            raise errors.PeerMisbehaved(
                f'site {self._source.site} sends pages of next to nothing'
            )
        self._check(through, marked)
        self._through, self._going_on = through, {'marked': marked}

    def _check(self, through: Context, marked: bytes | None) -> None:
        """Refuse a source that would go on for ever."""
        if through == self._through:
            gets_on = (marked or b'') > (self._going_on.get('marked') or b'')
        else:
            gets_on = record.includes(through, self._through)
        if not gets_on:
            raise errors.PeerMisbehaved(
                f'site {self._source.site} sends the same page again and again'
            )

    def covered(self) -> Context:
        """Return up to where all came that the source had whole."""
        whole = self.vector or {}
        if not self.more:
            return whole
        # Of what was closed, a part is not all that there is.
        return {
            name: whole[name]
            if number >= whole[name]
            else min(number, vectors.gapless(whole[name]))
            for name, number in self._through.items()
            if name in whole
        }
