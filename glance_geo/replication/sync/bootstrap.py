# SPDX-License-Identifier: Apache-2.0
"""Initializes a site's metadata from another site.

This is used for a new site, a readmitted site, or a site with damaged
metadata. All records are downloaded before the local ones are deleted, so a
failed link or a rejected request changes nothing locally.
"""

import contextlib
import itertools
import logging
import tempfile
from collections.abc import Callable, Iterator
from typing import IO, Any

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, vectors
from glance_geo.core.records.pages import RecordPage
from glance_geo.core.records.record import (
    Context,
    Record,
    Unreadable,
    includes,
)
from glance_geo.disk import free_space
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.runtime.clock import Clock
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.pull import Paging, RejectionListener, pull

LOG = logging.getLogger(__name__)

_READ_BYTES = 256 * 1024
# Successive retry delays in seconds after the link to the peer fails.
_RETRY_DELAYS = (1.0, 2.0, 4.0, 8.0, 15.0)
# Retry interval and limit while the peer is scanning its records.
_NOT_READY_SECONDS = 2.0
_NOT_READY_RETRIES = 300


class RecordSnapshot:
    """A snapshot of another site's records in a local file, which can be
    pulled from repeatedly like a peer.

    :ivar last: the trailer of the page, as in the final frame from a peer
    :ivar vector: the version vector that the snapshot covers completely
    :ivar count: number of records, which may include a few duplicates
    :ivar size: total size of the records in bytes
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
        self.last = b''
        self.vector = vector
        self.count = count
        self.size = size
        self._file = file

    @contextlib.contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **continuation: Any,
    ) -> Iterator['RecordSnapshot']:
        """Provide all records of the snapshot as a single page.

        The context manager yields the snapshot itself, which iterates over the
        encoded records. The arguments are those of a peer's RPC client, which
        the snapshot replaces in a pull.
        """
        self.last = framing.pack(RecordPage(self.vector).trailer(vector))
        yield self

    def __iter__(self) -> Iterator[bytes]:
        self._file.seek(0)
        yield from framing.FrameReader(
            iter(lambda: self._file.read(_READ_BYTES), b''),
            framing.RECORD_MAXIMUM,
        )


def fetch(
    clock: Clock,
    peer: PeerClient,
    file: IO[bytes],
    progress: ProgressReporter = ignore_progress,
) -> RecordSnapshot:
    """Download all of a peer's records into a file, for a bootstrap.

    The download changes no records, so a retired site does not yet become a
    member again. If the link fails after the first page, the download is
    retried from the last complete page.

    :raises Unreachable: the peer is unreachable, or its own metadata is stale
    :raises PeerMisbehaved: none of the peer's records is readable
    :raises DiskFull: the file would use disk space that the site needs
    """
    total = anti_entropy.total(
        peer, peer.digest(DigestRequest(bootstrap=True)).indexes
    )
    done = readable = size = 0
    progress('fetch', 0, total)
    paging = Paging(peer, {}, framing.FETCH)

    def counted() -> Iterator[bytes]:
        nonlocal done, readable, size
        for frame in _pages(clock, paging):
            with contextlib.suppress(*errors.UNREADABLE_RECORD):
                readable += isinstance(codec.decode_frame(frame), Record)
            done += 1
            size += len(frame)
            progress('fetch', done, max(done, total))
            yield frame

    free_space.write(
        framing.frames(counted(), b''),
        file,
        f'the records from site {peer.site} are stored temporarily in the '
        'directory of --export',
    )
    if done and not readable:
        raise errors.PeerMisbehaved(
            f'site {peer.site} sent {done} records, but this release cannot '
            'read any of them: check that both sites run compatible releases'
        )
    return RecordSnapshot(peer.site, file, paging.vector or {}, done, size)


def _pages(clock: Clock, paging: Paging) -> Iterator[bytes]:
    """Yield the frames of all pages. The frames of an interrupted page are
    yielded again.

    :raises Unreachable: the first page failed, or all retries failed
    """
    pauses: Iterator[float] = iter(())
    while paging.more:
        try:
            yield from paging.page()
            pauses = iter(_RETRY_DELAYS)
        except errors.Unreachable as error:
            pause = next(pauses, None)
            if pause is None:
                raise
            LOG.warning(
                'Downloading records failed: %s; retrying in %s s',
                error,
                pause,
            )
            clock.sleep(pause)


def _verify(
    clock: Clock, records: SiteRecords, peer: PeerClient
) -> anti_entropy.AuditResult:
    """Compare the local records with the peer's, and repair the local ones.

    :raises Unreachable: the peer did not respond, or did not finish scanning
        its records within ten minutes
    """
    audit = anti_entropy.RangeAudit(records, peer, DigestCache(records))
    retries = 0
    while True:
        try:
            if not audit.step():
                return audit.done
        except anti_entropy.PeerNotReady as error:
            retries += 1
            if retries > _NOT_READY_RETRIES:
                raise errors.Unreachable(str(error)) from error
            clock.sleep(_NOT_READY_SECONDS)


def unseen(records: SiteRecords, seen: Context) -> list[Record]:
    """Return the local records that contain writes which a peer lacks.

    Reinitializing this site's metadata from that peer (a bootstrap) would lose
    these writes, so they should be exported first. Unreadable records are
    omitted, as are the internal records of replica states, site membership and
    placement.

    :param seen: the peer's version vector
    """
    # Incarnations may have been sealed or pruned without the retired site, so
    # compare only the plain write numbers.
    seen = dict(vectors.without_seals(seen))
    return [
        record
        for record in records.replication.newer(seen)
        if isinstance(record, Record)
        and not includes(seen, record.seen)
        and record.kind not in ('holding', 'site', 'placement')
    ]


def run(
    clock: Clock,
    records: SiteRecords,
    peer: PeerClient,
    begin: Callable[[Context], Any] = lambda seen: None,
    progress: ProgressReporter = ignore_progress,
    directory: str | None = None,
    check_space: Callable[[int, int], Any] = lambda count, size: None,
    rejected: RejectionListener = lambda record, error: None,
) -> anti_entropy.AuditResult:
    """Bootstrap this site: download a peer's records, load them, and verify
    them by anti-entropy.

    Safe to run again after an interruption.

    :param begin: empties the local site; called with the peer's version vector
        after the download
    :param directory: location of the temporary download file
    :param check_space: called before ``begin`` with the number of records and
        their size in bytes; raises if they do not fit
    :param rejected: called for each record of the download that this site
        rejects. A later step can still accept the record.
    :returns: the comparison result; its ``lacking`` lists the records that the
        peer could not send, which other sites may supply later
    :raises Unreachable: the peer is unreachable, or its own metadata is stale
    """
    lacking: set[str] = set()

    def unsent(notice: Unreadable) -> None:
        lacking.add(notice.key)

    with tempfile.TemporaryFile(dir=directory) as file:
        fetched = fetch(clock, peer, file, progress)
        check_space(fetched.count, fetched.size)
        begin(fetched.vector)
        counter = itertools.count(1)
        pull(
            records,
            fetched,
            bootstrap=True,
            unsent=unsent,
            progress=lambda: progress('load', next(counter), fetched.count),
            rejected=rejected,
        )
    try:
        # Fetch the peer's newer writes, including the reinstatement of this
        # site.
        pull(records, peer, bootstrap=True, unsent=unsent)
        result = _verify(clock, records, peer)
    except errors.Unreachable as error:
        raise errors.Unreachable(
            f'{error}. The records from site {peer.site} were loaded but not '
            'yet verified. If the local site was retired, it may not have '
            f'rejoined yet. Run the command again when site {peer.site} is '
            'reachable'
        ) from error
    result.lacking = sorted(lacking.union(result.lacking))
    return result
