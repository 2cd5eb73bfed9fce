# SPDX-License-Identifier: Apache-2.0
"""Validates and merges records from a peer.

A write counts as seen only after it has been received and stored.
"""

from collections.abc import Callable

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import codec, validation, vectors
from glance_geo.core.records.quarantine import REFUSED
from glance_geo.core.records.record import (
    Context,
    Dot,
    Record,
    Unreadable,
    covers,
    join,
)
from glance_geo.core.topology import incarnation_site, pruned_key

# Memory limit for deferred records. Further ones are dropped and pulled again
# later.
_WAITING_BYTES = 64 * 1024 * 1024
_MAX_UNSENT = 10_000


class RecordIngester:
    """Merges a stream of records from a peer, and tracks missing writes.

    Unreadable and invalid records are quarantined, and the stream continues.

    :param peer: name of the sending site
    :param should_defer: returns True for a record that must be held back, for
        example until a rollback of this site's database is ruled out
    :param check: called with a record's version vector; raises RecordInvalid
        if it includes writes that do not exist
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
    ):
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
                self.changed += self._records.merge(record)
            self._received = join(self._received, record.seen)
        except (
            errors.RecordCorrupt,
            errors.RecordTooNew,
            errors.RecordInvalid,
        ) as error:
            self._refuse(frame, record, str(error))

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
        self, frame: bytes, record: Record | None, reason: str
    ) -> None:
        key = 'not known' if record is None else record.key
        if not self._records.quarantine.add(
            REFUSED, key, reason, frame, self._peer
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

    def lacks(self, name: str) -> bool:
        """Return True if some writes of one writer may still be missing.

        A write is missing if the peer did not send it, or if this site did not
        store it.

        :param name: the writer's key in version vectors
        """
        return self._has_undecodable or name in self._limits
