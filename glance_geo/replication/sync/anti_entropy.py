# SPDX-License-Identifier: Apache-2.0
"""Anti-entropy: compares record digests with a peer to repair what replication
missed.

Sites with equal version vectors should have equal records, but a restored
backup, a damaged database or a bug can break this. An audit merges the peer's
copy of each record that differs, is unreadable or is missing locally. A
record's absence at the peer alone never causes a deletion: that requires
evidence of a tombstone or deletion marker.

Sites are normally compared by Merkle ranges (``merkle_ranges``) and repaired
by ``repair``. ``FullScanAudit`` reads all records at both sites. It is used
only on demand and for backends that replicate themselves, whose changes the
digest cache cannot follow.
"""

import dataclasses
import logging
from collections.abc import Mapping
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import digests, validation
from glance_geo.core.records.digests import RecordDigest
from glance_geo.core.records.record import Record
from glance_geo.core.topology import incarnation_site
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync.claim_verification import (
    ClaimVerifier,
    LatestWriteQuery,
)
from glance_geo.replication.sync.ingest import RecordIngester

LOG = logging.getLogger(__name__)

BATCH_SIZE = 1000
"""Maximum number of records that one comparison request reads."""
_COUNTED = 50_000
# Maximum number of consecutive batches in which no record is compared or
# merged.
_MAX_EMPTY_BATCHES = 1000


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
    """

    compared: int = 0
    merged: int = 0
    dropped: int = 0
    unreadable: int = 0
    lacking: list[str] = dataclasses.field(default_factory=list)


class FullScanAudit:
    """Repairs the local records by comparing all of them with a peer's.

    For each batch, both sites read the same consecutive records from their
    metadata backends and compare digests. An interrupted audit resumes at the
    current batch. The peer repairs itself in its own audit.

    :param ask: queries a third site for the number of its latest write, to
        verify that the writes in the peer's records exist
    """

    def __init__(
        self,
        records: SiteRecords,
        peer: PeerClient,
        ask: LatestWriteQuery = lambda site: None,
    ):
        self._ask = ask
        self._records = records
        self._peer = peer
        self.done = AuditResult()
        self._indexes: list[str] | None = None
        self._after = b''
        self._empty_batches = 0

    def step(self) -> bool:
        """Compare and repair one batch of records. Return True if more remain.

        :raises Unreachable: the peer did not respond; call again to resume
        :raises PeerMisbehaved: the peer keeps listing records that it does not
            send
        """
        if self._indexes is None:
            peer_indexes = validation.parse_indexes(
                self._peer.digest({}).get('indexes')
            )
            self._indexes = sorted(
                {*self._records.audit.kind_indexes(), *peer_indexes}
            )
        if self._indexes:
            before = self.done.compared + self.done.merged
            self._compare(self._indexes[0])
            self._empty_batches = (
                self._empty_batches + 1
                if before == (self.done.compared + self.done.merged)
                else 0
            )
            if self._empty_batches > _MAX_EMPTY_BATCHES:
                raise errors.PeerMisbehaved(
                    f'anti-entropy with site {self._peer.site} was aborted: '
                    'the site keeps listing records that it does not send'
                )
        if not self._indexes:
            conclude(self._records, self._peer, self.done)
        return bool(self._indexes)

    def _compare(self, index: str) -> None:
        local, until = self._records.audit.list_digests(
            index, self._after, None, BATCH_SIZE
        )
        request = {'index': index, 'after': self._after, 'until': until}
        answer = self._peer.digest(request)
        digest, count = validation.parse_range_digest(answer)
        # The peer may have more than one batch of records in this range.
        until = validation.parse_range_end(answer, self._after, until)
        local = _up_to(local, until)
        if digests.combine(local) != digest or len(local) != count:
            until = self._repair(index, until)
        else:
            self.done.compared += len(local)
        if until is None:
            assert self._indexes
            self._indexes.pop(0)
        self._after = until or b''

    def _repair(self, index: str, until: bytes | None) -> bytes | None:
        """Repair the differing records in a range, and return the position up
        to which they were compared.
        """
        answer = self._peer.digest(
            {
                'index': index,
                'after': self._after,
                'until': until,
                'each': True,
            }
        )
        remote = validation.parse_bucket(answer.get('records'))
        until = validation.parse_range_end(answer, self._after, until)
        # Read the local digests again, because the peer's list is newer than
        # the first read.
        local, until = self._records.audit.list_digests(
            index, self._after, until, BATCH_SIZE
        )
        self.done.compared += len(local)
        repair(
            self._records,
            self._peer,
            {entry.key: entry.digest for entry in local},
            remote,
            self.done,
            self._ask,
        )
        return until


def conclude(
    records: SiteRecords, peer: PeerClient, result: AuditResult
) -> None:
    """Complete the result of an anti-entropy audit, and log any repairs.

    :param peer: the peer with which the records were compared
    :param result: receives the number of local records that remain unreadable
    """
    result.unreadable = len(records.unreadable)
    if result.merged or result.dropped:
        LOG.warning(
            'Anti-entropy with site %s repaired local metadata: %d records '
            'merged, %d removed',
            peer.site,
            result.merged,
            result.dropped,
        )


def _up_to(
    entries: list[RecordDigest] | Any, until: bytes | None
) -> list[RecordDigest]:
    return [
        entry for entry in entries if until is None or entry.position <= until
    ]


def audit(records: SiteRecords, peer: PeerClient) -> AuditResult:
    """Compare all local records with a peer's, and repair the local ones.

    Both sites read all of their records, in batches.

    :raises Unreachable: the peer did not respond; repairs made so far are kept
    """
    comparison = FullScanAudit(records, peer)
    while comparison.step():
        pass
    return comparison.done


def answer(
    records: SiteRecords, document: Mapping[str, Any]
) -> dict[str, Any]:
    """Answer a peer's request for a summary of this site's records.

    The peer uses the summary for anti-entropy. If the request has no
    ``index``, the response contains this site's current writer ID
    (``incarnation``), its version vector and the names of its record indexes.

    Otherwise the response describes the records of that index between the
    positions ``after`` and ``until``: their combined digest by default, their
    number if ``counts`` is set, or each record's digest if ``each`` is set.

    :param document: the request
    :raises PeerMisbehaved: the request is malformed
    """
    if 'index' not in document:
        # Read the incarnation first, so that the vector is at least as new.
        name, vector = (
            records.replication.incarnation,
            records.replication.vector(),
        )
        if document.get('latest'):
            # Keep the response small: hundreds of sites may ask after each
            # write.
            return {'incarnation': name, 'vector': {name: vector.get(name)}}
        return {
            'incarnation': name,
            'vector': vector,
            'indexes': list(records.audit.kind_indexes()),
        }
    index, after, until = validation.parse_index_range(document)
    if index not in records.audit.kind_indexes():
        return {'digest': digests.combine(()), 'count': 0, 'records': {}}
    if document.get('counts'):
        count, through = records.audit.count_records(index, after, _COUNTED)
        return {'count': count, 'through': through}
    entries, through = records.audit.list_digests(
        index, after, until, BATCH_SIZE
    )
    if through == until:
        through = None
    if document.get('each'):
        return {
            'records': {entry.key: entry.digest for entry in entries},
            'through': through,
        }
    return {
        'digest': digests.combine(entries),
        'count': len(entries),
        'through': through,
    }


def total(peer: PeerClient, indexes: object) -> int:
    """Ask a peer how many metadata records it has.

    The count is used to show progress while this site copies all of the peer's
    records (a bootstrap).

    :param indexes: names of the peer's database indexes, whose entries are
        counted. The list comes from the peer and is validated here.
    """
    records = 0
    for index in validation.parse_indexes(indexes):
        after: bytes | None = b''
        while after is not None:
            response = peer.digest(
                {
                    'bootstrap': True,
                    'index': index,
                    'after': after,
                    'counts': True,
                }
            )
            after = validation.parse_range_end(
                {'through': response.get('through')}, after, None
            )
            records += validation.parse_count(response.get('count'))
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
    if not differing:
        return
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
    requested = frozenset(differing)

    def missing(record: Record) -> bool:
        if record.key not in requested:
            raise errors.RecordInvalid(
                'the peer sent a record that was not requested'
            )
        return record.key in local or not records.gc.may_have_been_purged(
            record
        )

    with peer.states(differing) as frames:
        for frame in frames:
            ingester.take(frame, missing)
    result.merged += ingester.changed
