# SPDX-License-Identifier: Apache-2.0
"""Pull-based replication of records between sites.

A site sends its version vector and receives the records with newer writes.
These include writes from third sites, so changes spread between sites that
never connect directly. A notification after each write triggers a prompt pull,
and a lost notification costs at most one sync interval. Every step is
idempotent.

Records arrive in pages, so that each response is bounded and an interrupted
pull can resume. A write counts as seen only after it has been validated and
stored.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from typing import Any, Protocol

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, record, validation, vectors
from glance_geo.core.records.quarantine import REFUSED, UNAUTHORIZED
from glance_geo.core.records.record import (
    Context,
    Dot,
    Record,
    Unreadable,
    covers,
    join,
)
from glance_geo.core.topology import incarnation_site, pruned_key
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync.attestation import (
    Attestations,
    ClaimVerifier,
    LatestWriteQuery,
)

# Every page but the last must hold at least a full page divided by this
# number. Otherwise a peer could prolong a pull indefinitely.
_MIN_PAGE_DIVISOR = 20

# Memory limit for deferred records. Further ones are dropped and pulled again
# later.
_WAITING_BYTES = 64 * 1024 * 1024
_MAX_UNSENT = 10_000

# Largest plausible lag, in writes of one incarnation.
_AHEAD_MAXIMUM = 1 << 40
# Maximum number of incarnations in a peer's vector that the local vector does
# not adopt.
_MAX_UNKNOWN_INCARNATIONS = 1000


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
        **continuation: Any,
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
        source_vector, through, marked = validation.parse_page_trailer(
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
                'records, so the synchronization was aborted'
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
                'records, so the synchronization was aborted'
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


RejectionListener = Callable[[Record | None, errors.GeoError], Any]
"""Receives a rejected record, or None if it is undecodable, and the reason."""


class RecordIngester:
    """Merges a stream of records from a peer, and tracks missing writes.

    Unreadable and invalid records are quarantined, and the stream continues.

    :param peer: name of the sending site
    :param should_defer: returns True for a record that must be held back, for
        example until a rollback of this site's database is ruled out
    :param check: called with a record's version vector; raises RecordInvalid
        if it includes writes that do not exist
    :param is_bootstrap: this site is copying all metadata from the peer
    :param rejected: called for each record that is rejected
    :ivar changed: number of local records that changed
    :ivar unsent: notices of records that the peer could not read and that this
        site lacks
    """

    def __init__(
        self,
        records: SiteRecords,
        peer: str,
        should_defer: Callable[[Record], bool] = lambda record: False,
        check: Callable[[Context], None] = lambda seen: None,
        is_bootstrap: bool = False,
        rejected: RejectionListener = lambda record, error: None,
    ):
        self._rejected = rejected
        self._is_bootstrap = is_bootstrap
        self._should_defer = should_defer
        self._check = check
        self._waiting: list[bytes] = []
        self._waiting_bytes = 0
        self._claimed: Context = {}
        self._local_vector: Context = {}
        self.changed = 0
        self.unsent: list[Unreadable] = []
        self._records = records
        self._peer = peer
        self._received: Context = {}
        # Upper limits for the version vector, for incarnations with missing
        # writes.
        self._limits: Context = {}
        self._has_undecodable = False

    def take(
        self,
        frame: bytes,
        wanted: Callable[[Record], bool] = lambda record: True,
    ) -> None:
        """Process one metadata record received from the peer.

        A valid record is merged into the local store, or held back if it must
        wait, for example until a rollback of the local database is ruled out.
        An unreadable or invalid record is quarantined.

        :param frame: the encoded record, or the peer's notice that it cannot
            read a record
        :param wanted: returns True if a valid record should be stored
        :raises PeerMisbehaved: the peer reported too many unreadable records
        """
        record = None
        try:
            decoded = codec.decode_frame(frame)
            if isinstance(decoded, Unreadable):
                validation.check_unreadable(decoded)
                self._lacks(decoded)
                return
            record = decoded
            validation.check_received(record, self._records.now_us())
            self._check(record.seen)
            if self._should_defer(record):
                self._wait(frame, record)
                return
            self._check_own(record)
            if wanted(record):
                self.changed += self._records.receive(
                    record, self._peer, self._is_bootstrap
                )
            self._received = join(self._received, record.seen)
        except (
            errors.RecordCorrupt,
            errors.RecordTooNew,
            errors.RecordInvalid,
        ) as error:
            self._refuse(frame, record, error)

    def _wait(self, frame: bytes, record: Record) -> None:
        self._claimed = join(self._claimed, record.seen)
        if self._waiting_bytes + len(frame) > _WAITING_BYTES:
            self._hold_all(record)
            return
        self._waiting.append(frame)
        self._waiting_bytes += len(frame)

    def claimed(self, own: str) -> Context:
        """Return the latest write of this site according to a peer's records.

        If the local database lacks that write, it may have been rolled back,
        for example by restoring a backup. The result covers the received
        records that are being held back, unmerged, until the caller has
        checked for such a rollback.

        :param own: the ID under which this site writes, which is its key in
            version vectors
        :returns: a version vector with at most that one entry
        """
        return {
            name: number
            for name, number in self._claimed.items()
            if name == own
        }

    def _check_own(self, record: Record) -> None:
        """Reject a record that refers to writes that this site has not made
        yet.

        If the site had made and lost them, it would have a new incarnation by
        now.
        """
        own = self._records.replication.incarnation
        number = record.seen.get(own, 0)
        if number > self._local_vector.get(own, 0):
            self._local_vector = (
                self._records.replication.vector()
            )  # reread only when necessary
        if number > self._local_vector.get(own, 0):
            raise errors.RecordInvalid(
                f'the received record refers to write {number} of this site, '
                'but this site has made only '
                f'{self._local_vector.get(own, 0)} writes'
            )

    def merge_deferred(self) -> None:
        """Merge the received records that were held back, and hold no more.

        Records are held back (deferred) until the caller has checked whether
        the local database was rolled back.
        """
        self._should_defer = lambda record: False
        while self._waiting:
            self.take(self._waiting.pop(0))

    def _lacks(self, notice: Unreadable) -> None:
        if notice.dot is None or covers(
            self._records.seen_at(notice.key), notice.dot
        ):
            return
        if len(self.unsent) >= _MAX_UNSENT:
            raise errors.PeerMisbehaved(
                f'site {self._peer} reported {len(self.unsent)} unreadable '
                'records in one exchange, which exceeds the limit'
            )
        self.unsent.append(notice)
        self._hold(notice.dot)

    def _hold(self, dot: Dot) -> None:
        name, counter = dot
        self._limits[name] = max(
            0, min(counter - 1, self._limits.get(name, counter))
        )

    def _hold_all(self, record: Record) -> None:
        """Keep the writes of a record that the local copy lacks from counting
        as seen.
        """
        local_seen = self._records.seen_at(record.key)
        for dot in record.seen.items():
            if not covers(local_seen, dot):
                self._hold(dot)

    def _refuse(
        self, frame: bytes, record: Record | None, error: errors.GeoError
    ) -> None:
        self._rejected(record, error)
        key = 'not known' if record is None else record.key
        is_forged = isinstance(error, errors.RecordUnauthorized)
        kind = UNAUTHORIZED if is_forged else REFUSED
        if not self._records.quarantine.add(
            kind, key, str(error), frame, self._peer
        ):
            return  # already discarded, or retried for long enough
        if record is None:
            self._has_undecodable = True
        else:
            self._hold_all(record)

    def seen(self, peer_vector: Context, site: str) -> Context:
        """Return the version vector of the writes received from the peer.

        This is the peer's vector without the writes that were not sent or not
        stored, so this site can safely add it to its own vector after the
        stream.

        :param site: name of this site; its own writes count only if they were
            received, whatever the peer claims
        """
        if self._has_undecodable:
            return {}
        seen = {}
        for name, number in peer_vector.items():
            if name.startswith(f'{site}.') and name != pruned_key(site):
                number = min(
                    vectors.gapless(number), self._received.get(name, 0)
                )
            seen[name] = min(number, self._limits.get(name, number))
        for name in map(incarnation_site, self._limits):
            # Some writes of this site are missing, so its pruned entry cannot
            # be adopted.
            seen.pop(pruned_key(name), None)
        return seen


def pull(
    records: SiteRecords,
    peer: Source,
    bootstrap: bool = False,
    progress: Callable[[], Any] = lambda: None,
    unsent: Callable[[Unreadable], Any] = lambda notice: None,
    ask: LatestWriteQuery = lambda site: None,
    attested: Attestations | None = None,
    rejected: RejectionListener = lambda record, error: None,
) -> int:
    """Fetch and merge the record changes that this site lacks from a peer.

    :param bootstrap: True while this site reinitializes its metadata, which a
        retired site may also do once it has been readmitted
    :param progress: called for each received record
    :param unsent: called for each missing record that the peer could not read;
        later pulls request it again from all peers
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    :param attested: cache of the sites' signed statements of that number; if
        None, they are not requested
    :param rejected: called for each record that is rejected
    :returns: the number of local records that changed
    :raises Unreachable: the link failed; received records are kept, and the
        next pull resumes
    """
    records.countersign_pending()
    if records.replicates:
        # The backend has all records. The request only tests the link, and
        # tells the peer this node's address.
        for _ in Paging(peer, {}, bootstrap).page():
            pass
        return 0
    stale_reason = records.replication.stale_reason
    own, replicated = records.rollbacks.replicated_position()
    # Until a rollback of this site is ruled out, a reused write number could
    # make one write appear to supersede another.
    local_vector = records.replication.vector()
    verifier = ClaimVerifier(
        peer.site,
        incarnation_site(records.replication.incarnation),
        local_vector,
        ask,
        attested,
    )
    ingester = RecordIngester(
        records,
        peer.site,
        lambda record: record.context.get(own, 0) > replicated,
        verifier.check,
        bootstrap,
        rejected,
    )
    paging = Paging(peer, local_vector, bootstrap, attested is not None)

    received = False

    def take() -> None:
        nonlocal received
        for frame in paging.page():
            if verifier.consume_attestation(frame):
                continue
            received = True
            progress()
            ingester.take(frame)

    take()
    peer_vector = paging.vector or {}
    if peer_vector == local_vector and not (received or stale_reason):
        return 0  # the common case, which must be cheap with hundreds of sites
    local_vector = records.replication.vector()
    _check_ahead(peer.site, peer_vector, local_vector)
    records.new_database.compare(peer_vector, local_vector, peer.site)
    # After a rollback, renumber the local writes with reused numbers before
    # merging.
    rolled_back = records.rollbacks.detect_rollback(
        join(peer_vector, ingester.claimed(own)), peer.site
    )
    ingester.merge_deferred()
    site = incarnation_site(records.replication.incarnation)

    def advance() -> None:
        records.replication.advance(
            ingester.seen(verifier.verified_vector(paging.covered()), site)
        )

    # After a rollback, more writes are missing than this pull requested.
    while paging.more and not rolled_back:
        advance()
        take()
    for notice in ingester.unsent:
        unsent(notice)
    if rolled_back:
        return ingester.changed
    advance()
    _report_unknown_incarnations(records, peer.site, peer_vector)
    for name, reason in verifier.refuted.items():
        records.quarantine.add(
            REFUSED, f'vector/{name}', reason, b'', peer.site
        )
    if stale_reason and not (ingester.unsent or records.new_database.refusal):
        records.rollbacks.mark_caught_up()
    return ingester.changed


def _report_unknown_incarnations(
    records: SiteRecords, peer: str, peer_vector: Context
) -> None:
    """Add a quarantine entry if a peer's vector has implausibly many
    incarnations that were not adopted locally.
    """
    local_vector = records.replication.vector()
    if (
        sum(name not in local_vector for name in peer_vector)
        > _MAX_UNKNOWN_INCARNATIONS
    ):
        records.quarantine.add(
            REFUSED,
            'vector',
            "the peer's version vector lists more writer IDs than the sites "
            'can have',
            b'',
            peer,
        )


def _check_ahead(
    peer: str, peer_vector: Context, local_vector: Context
) -> None:
    """Reject a version vector that is implausibly far ahead of the local one.

    :raises PeerMisbehaved: the message names the first such incarnation
    """
    for name, number in peer_vector.items():
        ahead = vectors.gapless(number) - vectors.gapless(
            local_vector.get(name, 0)
        )
        if ahead > _AHEAD_MAXIMUM:
            raise errors.PeerMisbehaved(
                f'cannot synchronize with site {peer}: it claims {ahead} '
                f'writes of {name} that this site lacks, which is '
                f'implausibly many (the limit is {_AHEAD_MAXIMUM})'
            )
