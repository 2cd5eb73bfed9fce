# SPDX-License-Identifier: Apache-2.0
"""Audit by digests: finds what the exchange of newer records can't.

Two sites whose vectors agree should have the same records. Where they do not
(a restored backup, a damaged database, a fault of ours), the audit brings
them together. What the other has differently, or is unreadable here, is
merged in. What one has and the other lacks was lost there: it takes it back.
That somebody lacks a record is never a reason to remove it; only a tombstone
is, or what is left of one.

Sites are compared by ranges (``ranges``), and healed by ``heal`` here.
``Audit``, which reads all records of both, is for peers that have just
started, and where the engine replicates.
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
from glance_geo.replication.sync.claim_verification import Ask, Testimony
from glance_geo.replication.sync.ingest import Intake

LOG = logging.getLogger(__name__)

STRETCH = 1000
"""Records that are compared at a time: one request reads no more."""
_COUNTED = 50_000
# So many stretches may follow each other with nothing here, nor to bring.
_IN_VAIN_MAXIMUM = 1000


@dataclasses.dataclass
class Audited:
    """What an audit found.

    :ivar compared: records here
    :ivar merged: records that differed, and changed here
    :ivar dropped: records that were deleted elsewhere, without a tombstone
    :ivar unreadable: records here that can't be read, nor from the peer
    :ivar lacking: keys of those that the peer has and can't read either
    """

    compared: int = 0
    merged: int = 0
    dropped: int = 0
    unreadable: int = 0
    lacking: list[str] = dataclasses.field(default_factory=list)


class Audit:
    """Compares this site's records with a peer's, and heals this site.

    Stretch by stretch: the records of an index from one position to another,
    which both sites read then. What is cut off goes on where it was. The peer
    heals itself by its own audit.

    :param ask: asks a third site what it wrote last
    """

    def __init__(
        self, log: SiteRecords, peer: PeerClient, ask: Ask = lambda site: None
    ):
        self._ask = ask
        self._log = log
        self._peer = peer
        self.done = Audited()
        self._indexes: list[str] | None = None
        self._after = b''
        self._in_vain = 0

    def step(self) -> bool:
        """Compare one stretch; say whether there is more.

        :raises Unreachable: it is to be repeated
        :raises PeerMisbehaved: the peer never ends
        """
        if self._indexes is None:
            theirs = validation.parse_indexes(
                self._peer.digest({}).get('indexes')
            )
            self._indexes = sorted({*self._log.kind_indexes(), *theirs})
        if self._indexes:
            before = self.done.compared + self.done.merged
            self._compare(self._indexes[0])
            self._in_vain = (
                self._in_vain + 1
                if before == (self.done.compared + self.done.merged)
                else 0
            )
            if self._in_vain > _IN_VAIN_MAXIMUM:
                raise errors.PeerMisbehaved(
                    f'site {self._peer.site} names records without end that '
                    f'it does not have'
                )
        if not self._indexes:
            conclude(self._log, self._peer, self.done)
        return bool(self._indexes)

    def _compare(self, index: str) -> None:
        here, until = self._log.list_digests(index, self._after, None, STRETCH)
        asked = {'index': index, 'after': self._after, 'until': until}
        answer = self._peer.digest(asked)
        digest, count = validation.parse_range_digest(answer)
        # The peer may have more there than it reads at a time.
        until = validation.parse_range_end(answer, self._after, until)
        here = _up_to(here, until)
        if digests.combine(here) != digest or len(here) != count:
            until = self._heal(index, until)
        else:
            self.done.compared += len(here)
        if until is None:
            assert self._indexes
            self._indexes.pop(0)
        self._after = until or b''

    def _heal(self, index: str, until: bytes | None) -> bytes | None:
        """Bring in what differs; return up to where that was looked for."""
        answer = self._peer.digest(
            {
                'index': index,
                'after': self._after,
                'until': until,
                'each': True,
            }
        )
        there = validation.parse_bucket(answer.get('records'))
        until = validation.parse_range_end(answer, self._after, until)
        # Read anew: the two were not read at one time.
        here, until = self._log.list_digests(
            index, self._after, until, STRETCH
        )
        self.done.compared += len(here)
        heal(
            self._log,
            self._peer,
            {each.key: each.digest for each in here},
            there,
            self.done,
            self._ask,
        )
        return until


def conclude(log: SiteRecords, peer: PeerClient, done: Audited) -> None:
    """End an audit: say what it changed here."""
    done.unreadable = len(log.unreadable)
    if done.merged or done.dropped:
        LOG.warning(
            'Audit with site %s: %d records merged, %d removed',
            peer.site,
            done.merged,
            done.dropped,
        )


def _up_to(
    found: list[RecordDigest] | Any, until: bytes | None
) -> list[RecordDigest]:
    return [each for each in found if until is None or each.position <= until]


def audit(log: SiteRecords, peer: PeerClient) -> Audited:
    """Compare all of this site's records with a peer's; see ``Audit``.

    :raises Unreachable: what was healed before stays so
    """
    whole = Audit(log, peer)
    while whole.step():
        pass
    return whole.done


def answer(log: SiteRecords, document: Mapping[str, Any]) -> dict[str, Any]:
    """Answer a peer that compares its records with those here.

    :raises PeerMisbehaved: the question is malformed
    """
    if 'index' not in document:
        # In this order: the vector may have more of it, never less.
        name, vector = log.incarnation, log.vector()
        if document.get('latest'):
            # Hundreds of sites ask whoever has written something.
            return {'incarnation': name, 'vector': {name: vector.get(name)}}
        return {
            'incarnation': name,
            'vector': vector,
            'indexes': list(log.kind_indexes()),
        }
    index, after, until = validation.parse_index_range(document)
    if index not in log.kind_indexes():
        return {'digest': digests.combine(()), 'count': 0, 'records': {}}
    if document.get('counts'):
        count, through = log.count_records(index, after, _COUNTED)
        return {'count': count, 'through': through}
    found, through = log.list_digests(index, after, until, STRETCH)
    if through == until:
        through = None
    if document.get('each'):
        return {
            'records': {each.key: each.digest for each in found},
            'through': through,
        }
    return {
        'digest': digests.combine(found),
        'count': len(found),
        'through': through,
    }


def total(peer: PeerClient, indexes: object) -> int:
    """Return how many records a peer has that lets this site bootstrap.

    :param indexes: those that it says it has
    """
    records = 0
    for index in validation.parse_indexes(indexes):
        after: bytes | None = b''
        while after is not None:
            said = peer.digest(
                {
                    'bootstrap': True,
                    'index': index,
                    'after': after,
                    'counts': True,
                }
            )
            after = validation.parse_range_end(
                {'through': said.get('through')}, after, None
            )
            records += validation.parse_count(said.get('count'))
    return records


def heal(
    log: SiteRecords,
    peer: PeerClient,
    here: Mapping[str, bytes],
    there: Mapping[str, bytes],
    done: Audited,
    ask: Ask,
) -> None:
    """Bring in what a peer has differently, or what is lost here.

    :param here: key -> digest of the records here, of a part of all
    :param there: of those that the peer has in that part
    :param done: what changed is added to it
    :raises Unreachable: what came before stays
    """
    for record in log.states(sorted(here.keys() - there.keys())):
        if isinstance(record, Record) and log.is_dead(record):
            done.dropped += log.drop(record.key)
    # What the index lost, or has elsewhere, is here all the same.
    here = {
        **here,
        **{
            found.key: digests.digest(found)
            for found in log.states(sorted(there.keys() - here.keys()))
        },
    }
    wanted = sorted(
        key
        for key, digest in there.items()
        if digest not in (digests.UNREADABLE, here.get(key))
    )
    done.lacking += [
        key
        for key, digest in there.items()
        if digest == digests.UNREADABLE
        and here.get(key, digests.UNREADABLE) == digests.UNREADABLE
    ]
    if not wanted:
        return
    intake = Intake(
        log,
        peer.site,
        check=Testimony(
            peer.site, incarnation_site(log.incarnation), log.vector(), ask
        ).check,
    )
    asked = frozenset(wanted)

    def missing(record: Record) -> bool:
        if record.key not in asked:
            raise errors.RecordInvalid('it was not asked for')
        return record.key in here or not log.may_have_been_purged(record)

    with peer.states(wanted) as frames:
        for frame in frames:
            intake.take(frame, missing)
    done.merged += intake.changed
