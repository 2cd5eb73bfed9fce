# SPDX-License-Identifier: Apache-2.0
"""Anti-entropy: compares record digests with a peer to repair what replication
missed.

Sites with equal version vectors should have equal records, but a restored
backup, a damaged database or a bug can break this. An audit merges the peer's
copy of each record that differs, is unreadable or is missing locally. A
record's absence at the peer alone never causes a deletion: that requires
evidence of a tombstone or deletion marker.

Sites are compared by Merkle ranges (range-based set reconciliation, Meyer,
2022).
A range contains the records whose key hash has a given prefix. Two sites
compare the checksums of ranges, and descend only into those that differ. Equal
sites need one small request and read no records.

A request carries the checksums of a range's subranges. For each one that
differs, the response carries the checksums of the next level, so each round
trip descends two digits. For small ranges the response lists the record
digests, which ``repair`` then uses.
"""

import dataclasses
import logging
from collections.abc import Callable, Mapping, Sequence

from msgspec import UNSET

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import (
    deletion_markers,
    digests,
    replica_index,
    validation,
)
from glance_geo.core.records.digest_tree import (
    DEPTH,
    DIGITS,
    SUM_BYTES,
    key_hash,
)
from glance_geo.core.records.record import Record, Unreadable
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.rpc.messages import (
    MAX_RANGES,
    DigestRequest,
    DigestResponse,
    RangesRequest,
    RangesResponse,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.attestation import (
    ClaimVerifier,
    LatestWriteQuery,
)
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.pull import RecordIngester

LOG = logging.getLogger(__name__)

BATCH_SIZE = 1000
"""Maximum number of records that one comparison request reads."""
_COUNTED = 50_000

# Ranges up to this size are listed record by record. The larger limit applies
# if most neighbouring ranges differ, because descending further would save
# little.
_LIST_LIMIT = 8
_DENSE_LIST_LIMIT = 64
# Request limit per audit: a fixed allowance, plus one request for each
# _RECORDS_ASKED records.
_BASE_REQUEST_LIMIT = 1000
_RECORDS_ASKED = 32


class PeerNotReady(errors.GeoError):
    """The peer has just started or was restored, and is still scanning its
    records. The audit can be resumed later.
    """


@dataclasses.dataclass
class AuditResult:
    """The result of an anti-entropy comparison of this site's records with a
    peer's.

    :ivar compared: number of local records compared
    :ivar merged: number of local records that were repaired from the peer
    :ivar dropped: number of local records removed because they had been
        deleted elsewhere and no tombstone remains
    :ivar unreadable: number of local records that remain unreadable
    :ivar lacking: keys of records that are unreadable at the peer and have no
        readable local copy
    :ivar differing: keys of the records that still differ after the repair,
        including those that only one of the sites has
    """

    compared: int = 0
    merged: int = 0
    dropped: int = 0
    unreadable: int = 0
    lacking: list[str] = dataclasses.field(default_factory=list)
    differing: set[str] = dataclasses.field(default_factory=set)


def answer(records: SiteRecords, request: DigestRequest) -> DigestResponse:
    """Answer a peer's request for a summary of this site's records."""
    if request.index is UNSET:
        # Read the incarnation first, so that the vector is at least as new.
        name, vector = (
            records.replication.incarnation,
            records.replication.vector(),
        )
        if request.latest:
            # Keep the response small: hundreds of sites may ask after each
            # write.
            return DigestResponse(name, {name: vector.get(name)})
        return DigestResponse(
            name, vector, indexes=list(records.audit.kind_indexes())
        )
    if request.index not in records.audit.kind_indexes():
        return DigestResponse()
    count, through = records.audit.count_records(
        request.index, request.after, _COUNTED
    )
    return DigestResponse(count=count, through=through)


def total(peer: PeerClient, indexes: Sequence[str]) -> int:
    """Ask a peer how many metadata records it has.

    The count is used to show progress while this site copies all of the peer's
    records (a bootstrap).

    :param indexes: names of the peer's database indexes, whose entries are
        counted
    """
    records = 0
    for index in indexes:
        after: bytes | None = b''
        while after is not None:
            response = peer.digest(
                DigestRequest(index=index, after=after, bootstrap=True)
            )
            after = validation.parse_cursor(response.through, after)
            records += response.count
    return records


def repair(
    records: SiteRecords,
    peer: PeerClient,
    local: Mapping[str, bytes],
    remote: Mapping[str, bytes],
    result: AuditResult,
    ask: LatestWriteQuery,
) -> None:
    """Repair a batch of local records that differ from a peer's.

    Records that differ or are missing locally are fetched from the peer and
    merged.

    :param local: digest of each local record in the batch, by key
    :param remote: digest of each of the peer's records in the batch, by key
    :param result: its counters are updated
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    :raises Unreachable: the peer did not respond; repairs made so far are kept
    """
    for record in records.states(sorted(local.keys() - remote.keys())):
        if isinstance(record, Record) and records.gc.is_dead(record):
            result.dropped += records.gc.drop(record.key)
    # A record may exist locally although its index entry is missing or
    # misplaced.
    local = {
        **local,
        **{
            state.key: digests.digest(state)
            for state in records.states(sorted(remote.keys() - local.keys()))
        },
    }
    differing = sorted(
        key
        for key, digest in remote.items()
        if digest not in (digests.UNREADABLE, local.get(key))
    )
    result.lacking += [
        key
        for key, digest in remote.items()
        if digest == digests.UNREADABLE
        and local.get(key, digests.UNREADABLE) == digests.UNREADABLE
    ]
    received: dict[str, Record] = {}

    def exists(record: Record) -> bool:
        received[record.key] = record
        return record.key in local

    if differing:
        result.merged += fetch(records, peer, differing, ask, exists)
    keys = sorted(
        key for key in {*local, *remote} if local.get(key) != remote.get(key)
    )
    states = {state.key: state for state in records.states(keys)}
    for key in keys:
        state = states.get(key)
        if (state and digests.digest(state)) == remote.get(key):
            continue
        if not _is_being_collected(records, state, received.get(key)):
            result.differing.add(key)


def _is_being_collected(
    records: SiteRecords, *states: Record | Unreadable | None
) -> bool:
    """Return True if two sites' states of a record differ only because each
    site collects garbage at its own time.
    """
    copies = [state for state in states if isinstance(state, Record)]
    if len(copies) > 1 and any(copy.is_marker for copy in copies):
        return all(_is_deleted(records, copy) for copy in copies)
    images = [
        f'image/{replica_index.image_of(copy.id)}'
        for copy in copies
        if copy.kind in deletion_markers.IMAGE_DEPENDENT_KINDS
    ]
    return any(map(records.gc.may_have_been_purged, copies)) or any(
        _is_deleted(records, image) for image in records.states(images)
    )


def _is_deleted(records: SiteRecords, state: Record | Unreadable) -> bool:
    return isinstance(state, Record) and (
        state.is_marker or records.gc.is_deleted_or_expired(state)
    )


def fetch(
    records: SiteRecords,
    peer: PeerClient,
    keys: Sequence[str],
    ask: LatestWriteQuery,
    wanted: Callable[[Record], bool] = lambda record: False,
) -> int:
    """Merge a peer's records, and return how many local records changed.

    :param wanted: returns True for a record that is merged even if it may have
        been garbage-collected here
    """
    ingester = RecordIngester(
        records,
        peer.site,
        check=ClaimVerifier(
            peer.site,
            incarnation_site(records.replication.incarnation),
            records.replication.vector(),
            ask,
        ).check,
    )
    requested = frozenset(keys)

    def missing(record: Record) -> bool:
        if record.key not in requested:
            raise errors.RecordInvalid(
                'the peer sent a record that was not requested'
            )
        return wanted(record) or not records.gc.may_have_been_purged(record)

    with peer.states(keys) as frames:
        for frame in frames:
            ingester.take(frame, missing)
    return ingester.changed


def answer_ranges(own: DigestCache, request: RangesRequest) -> RangesResponse:
    """Tell a peer which groups of records differ, for anti-entropy.

    A group (range) is a Merkle tree node: the records whose key hash starts
    with a given prefix. For as many requested ranges as fit in one batch, the
    response lists the child ranges that differ, each with its checksums or its
    record digests by key. Its ``ranges`` field is None, which means "retry",
    until the first scan of the local records is complete.

    :param own: the local Merkle tree
    """
    requested = request.ranges
    if not own.try_prepare(BATCH_SIZE):
        return RangesResponse(None)
    if '' in requested:
        # A new audit starts. Include the latest writes, so that they do not
        # appear as differences.
        own.follow(waits=False)
    differing: dict[str, list[str]] = {}
    small_ranges: list[str] = []
    size = 0
    for name, sums in requested.items():
        parts = _differing(own, name, sums)
        limit = (
            _LIST_LIMIT
            if len(parts) <= len(DIGITS) // 2
            else _DENSE_LIST_LIMIT
        )
        counts = {part: own.count(part) for part in parts}
        listed = [
            part
            for part, count in counts.items()
            if count <= limit or len(part) == DEPTH
        ]
        size += sum(counts[part] for part in listed)
        if differing and size > BATCH_SIZE:
            break
        differing[name] = parts
        small_ranges += listed
    records = dict(zip(small_ranges, own.read(small_ranges), strict=True))
    return RangesResponse(
        {
            name: {
                part[-1]: (
                    records[part] if part in records else own.sums(part)
                )
                for part in parts
            }
            for name, parts in differing.items()
        }
    )


def _differing(own: DigestCache, name: str, sums: bytes) -> list[str]:
    """Return the subranges whose local checksums differ from ``sums``."""
    local_sums = own.sums(name)
    return [
        name + digit
        for offset, digit in zip(
            range(0, len(local_sums), SUM_BYTES), DIGITS, strict=True
        )
        if local_sums[offset : offset + SUM_BYTES]
        != sums[offset : offset + SUM_BYTES]
    ]


# -- validation of peer messages ----------------------------------------------
def _are_sums(value: object) -> bool:
    return isinstance(value, bytes) and len(value) == SUM_BYTES * len(DIGITS)


def _parse_response(
    value: object, requested: Sequence[str]
) -> dict[str, dict[str, bytes | dict[str, bytes]]]:
    """Validate a peer's response, and return the differing subranges of each
    range.

    :raises PeerMisbehaved: the response is malformed or describes other ranges
    """
    if (
        not isinstance(value, dict)
        or not value
        or not value.keys() <= set(requested)
        or not all(isinstance(parts, dict) for parts in value.values())
    ):
        raise errors.PeerMisbehaved(
            'the anti-entropy response is malformed or describes ranges '
            'that were not requested'
        )
    return {
        name: {
            _part(name, digit): _parse_subrange(name + digit, content)
            for digit, content in parts.items()
        }
        for name, parts in value.items()
    }


def _part(name: str, digit: object) -> str:
    if not isinstance(digit, str) or len(digit) != 1 or digit not in DIGITS:
        raise errors.PeerMisbehaved(
            'cannot compare metadata with the peer: its anti-entropy '
            'response names an invalid subrange of record keys'
        )
    return name + digit


def _parse_subrange(part: str, value: object) -> bytes | dict[str, bytes]:
    if isinstance(value, bytes):
        if not _are_sums(value) or len(part) == DEPTH:
            raise errors.PeerMisbehaved(
                'the anti-entropy response has malformed range checksums'
            )
        return value
    record_digests = validation.parse_bucket(value)
    if not all(key_hash(key).startswith(part) for key in record_digests):
        raise errors.PeerMisbehaved(
            'cannot compare metadata with the peer: its anti-entropy '
            'response lists records outside their range of keys'
        )
    return record_digests


# -- client side --------------------------------------------------------------
class RangeAudit:
    """Repairs the local records by comparing Merkle trees with a peer.

    An interrupted audit resumes where it stopped.

    :param own: the local Merkle tree of record digests
    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    """

    def __init__(
        self,
        records: SiteRecords,
        peer: PeerClient,
        own: DigestCache,
        ask: LatestWriteQuery = lambda site: None,
    ):
        self._records = records
        self._peer = peer
        self._own = own
        self._ask = ask
        self.done = AuditResult()
        self._is_prepared = False
        # Ranges that differ: those still to query, and those whose record
        # digests the peer has listed.
        self._differing = ['']
        self._listed: list[tuple[str, Mapping[str, bytes]]] = []
        self._requests = 0

    def step(self) -> bool:
        """Send one comparison request, or repair one batch of differences.
        Return True if work remains.

        :raises Unreachable: the peer did not respond; call again to resume
        :raises PeerNotReady: the peer has no digests yet; call again later
        :raises PeerMisbehaved: the peer reports differences endlessly
        """
        if not self._is_prepared:
            self._own.prepare()
            self._is_prepared = True
        if self._listed and (
            not self._differing or len(self._listed) >= MAX_RANGES
        ):
            self._repair()
        else:
            self._compare()
        if self._differing or self._listed:
            return True
        self.done.compared = len(self._own)
        self._records.damage.verify()
        self.done.unreadable = len(self._records.unreadable)
        if self.done.merged or self.done.dropped:
            LOG.warning(
                'Anti-entropy with site %s repaired local metadata: %d '
                'records merged, %d removed',
                self._peer.site,
                self.done.merged,
                self.done.dropped,
            )
        return False

    def _compare(self) -> None:
        """Query some differing ranges."""
        names = self._differing[-MAX_RANGES:]
        response = self._peer.ranges({n: self._own.sums(n) for n in names})
        if response is None:
            raise PeerNotReady(
                f'site {self._peer.site} is still scanning its records after '
                'a start or a restore: try again in a few minutes'
            )
        differing = _parse_response(response, names)
        self._check_end()
        self._differing[-len(names) :] = [
            n for n in names if n not in differing
        ]
        for parts in differing.values():
            for part, content in parts.items():
                if isinstance(content, dict):
                    self._listed.append((part, content))
                else:
                    self._differing += _differing(self._own, part, content)

    def _check_end(self) -> None:
        """Abort if the peer reports more differing ranges than is
        plausible.
        """
        self._requests += 1
        records = len(self._own) + self.done.merged
        if self._requests > _BASE_REQUEST_LIMIT + records // _RECORDS_ASKED:
            raise errors.PeerMisbehaved(
                f'anti-entropy with site {self._peer.site} was aborted: the '
                'site keeps listing records that it does not send'
            )

    def _repair(self) -> None:
        names, remote = self._next()
        local = {
            key: digest
            for range_digests in self._own.read(names)
            for key, digest in range_digests.items()
        }
        repair(self._records, self._peer, local, remote, self.done, self._ask)
        for key in remote.keys() - local.keys():
            self._own.read_again(key)
        del self._listed[-len(names) :]

    def _next(self) -> tuple[list[str], dict[str, bytes]]:
        """Return the next ranges to repair, limited to one batch of records,
        and the peer's digests for them.
        """
        names: list[str] = []
        remote: dict[str, bytes] = {}
        size = 0
        while len(names) < len(self._listed):
            name, range_digests = self._listed[-1 - len(names)]
            count = self._own.count(name) + len(range_digests)
            if not names and count > BATCH_SIZE and len(name) < DEPTH:
                self._listed[-1:] = _in_parts(name, range_digests)
                continue
            if names and size + count > BATCH_SIZE:
                break
            names.append(name)
            remote |= range_digests
            size += count
        return names, remote


def _in_parts(
    name: str, range_digests: Mapping[str, bytes]
) -> list[tuple[str, Mapping[str, bytes]]]:
    """Split a range into its subranges, each with the peer's digests."""
    return [
        (
            name + digit,
            {
                key: digest
                for key, digest in range_digests.items()
                if key_hash(key).startswith(name + digit)
            },
        )
        for digit in DIGITS
    ]
