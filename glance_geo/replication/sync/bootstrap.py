# SPDX-License-Identifier: Apache-2.0
"""Begins a site's metadata anew from any other site: a new site, one that
was retired, or one whose data can't be trusted.

All that the other site has is brought to this node first. Only then what is
here goes: a link that is cut, or a site that refuses, changes nothing here.
"""

import contextlib
import itertools
import logging
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import IO, Any

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, vectors
from glance_geo.core.records.record import (
    Context,
    Record,
    Unreadable,
    includes,
)
from glance_geo.disk import free_space
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import anti_entropy, merkle_ranges
from glance_geo.replication.sync.paging import Paging
from glance_geo.replication.sync.pull import pull

LOG = logging.getLogger(__name__)

_PIECE = 256 * 1024
# How long to wait for a site that was cut off, each time that it is still.
_PAUSES = (1.0, 2.0, 4.0, 8.0, 15.0)

"""Called with what is done, how far, and how much there is."""


class Fetched:
    """All that a site had, in a file at this node: to pull from, as often as
    need be.

    :ivar last: as a site sends it last, its vector
    :ivar vector: what it had seen: all of that is here
    :ivar count: how many records came; a few of them may be there twice
    :ivar size: what they have as bytes
    """

    def __init__(
        self,
        site: str,
        file: IO[bytes],
        vector: Context,
        count: int,
        size: int,
    ):
        self.site = site
        self.last = framing.pack(vector)
        self.vector = vector
        self.count = count
        self.size = size
        self._file = file

    @contextlib.contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **going_on: Any,
    ) -> Iterator['Fetched']:
        """Give all records, like ``PeerClient.records``."""
        yield self

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(0)
        yield from framing.FrameReader(
            iter(lambda: self._file.read(_PIECE), b''), framing.RECORD_MAXIMUM
        )


def fetch(
    peer: PeerClient,
    file: IO[bytes],
    progress: ProgressReporter = ignore_progress,
) -> Fetched:
    """Bring all that a peer has into a file, page by page. The peer does not
    take this site back yet.

    A link that is cut once a page came is waited for: it goes on behind the
    last page that came whole.

    :raises Unreachable: the peer is cut off, or must sync in itself
    :raises PeerMisbehaved: nothing of what it sends can be read here
    :raises DiskFull: the file would take room that the site needs
    """
    total = anti_entropy.total(
        peer, peer.digest({'bootstrap': True}).get('indexes')
    )
    done = readable = size = 0
    progress('fetch', 0, total)
    paging = Paging(peer, {}, framing.FETCH)

    def counted() -> Iterator[bytes]:
        nonlocal done, readable, size
        for frame in _pages(paging):
            with contextlib.suppress(
                errors.RecordCorrupt, errors.RecordTooNew
            ):
                readable += isinstance(codec.decode_frame(frame), Record)
            done += 1
            size += len(frame)
            progress('fetch', done, max(done, total))
            yield frame

    free_space.write(
        framing.frames(counted(), b''),
        file,
        f'what site {peer.site} sends is kept beside --export',
    )
    if done and not readable:
        raise errors.PeerMisbehaved(
            f'site {peer.site} sends {done} records, and this release can '
            f'read none of them'
        )
    return Fetched(peer.site, file, paging.vector or {}, done, size)


def _pages(paging: Paging) -> Iterator[bytes]:
    """Yield the frames of all pages; of one that was cut off, again.

    :raises Unreachable: nothing came at all, or not for long
    """
    pauses: Iterator[float] = iter(())
    while paging.more:
        try:
            yield from paging.page()
            pauses = iter(_PAUSES)
        except errors.Unreachable as error:
            pause = next(pauses, None)
            if pause is None:
                raise
            LOG.warning('%s: going on in %s s', error, pause)
            time.sleep(pause)


def unseen(log: SiteRecords, seen: Context) -> list[Record]:
    """Return the records with writes that a site has not seen.

    Only what beginning anew would lose: to be put aside first. What can't be
    read here is not among them.
    """
    # What was closed or settled without a retired site says nothing of what it
    # has: only the numbers count, one by one.
    seen = dict(vectors.without_seals(seen))
    return [
        record
        for record in log.newer(seen)
        if isinstance(record, Record)
        and not includes(seen, record.seen)
        and record.kind not in ('holding', 'site', 'placement')
    ]


def run(
    log: SiteRecords,
    peer: PeerClient,
    begin: Callable[[Context], Any] = lambda seen: None,
    progress: ProgressReporter = ignore_progress,
    folder: str | None = None,
    check_room: Callable[[int, int], Any] = lambda count, size: None,
) -> anti_entropy.Audited:
    """Bring in all that a peer has, and compare.

    May be repeated, also after it was cut off.

    :param begin: empties the site; called with what the peer has seen, when
        all of that is at this node
    :param folder: where there is room for it
    :param check_room: called before with how many records that is, and their
        bytes; raises if they do not fit
    :returns: what the comparison found; its ``lacking`` names the records
        that the peer has and could not send: they come from other sites, if
        any has them
    :raises Unreachable: the peer is cut off, or must sync in itself
    """
    lacking: set[str] = set()

    def unsent(word: Unreadable) -> None:
        lacking.add(word.key)

    with tempfile.TemporaryFile(dir=folder) as file:
        fetched = fetch(peer, file, progress)
        check_room(fetched.count, fetched.size)
        begin(fetched.vector)
        came = itertools.count(1)
        pull(
            log,
            fetched,
            bootstrap=True,
            unsent=unsent,
            progress=lambda: progress('load', next(came), fetched.count),
        )
    try:
        # What the peer wrote meanwhile, and its readmission of this site.
        pull(log, peer, bootstrap=True, unsent=unsent)
        found = merkle_ranges.compare(log, peer)
    except errors.Unreachable as error:
        raise errors.Unreachable(
            f'{error}. What site {peer.site} had is here, and was not '
            f'compared yet; if this site was retired, it is not taken back '
            f'yet either. Repeat this when the site answers'
        ) from error
    found.lacking = sorted(lacking.union(found.lacking))
    return found
