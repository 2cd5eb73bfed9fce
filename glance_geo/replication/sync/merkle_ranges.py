# SPDX-License-Identifier: Apache-2.0
"""Audit by ranges: two sites compare sums over ranges of their records, and go
down only where these differ (range-based set reconciliation, Meyer, 2022).

Between equal sites that is one small question, and neither reads a record.
A question has the sums of a range's parts at the site that asks; the answer
tells of each part that differs the sums of its own parts, so that each
exchange goes two digits down. Of few records their digests are told, and what
they show is healed as in any audit.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.core.records import validation
from glance_geo.core.records.digest_tree import (
    DEPTH,
    DIGITS,
    SUM_BYTES,
    key_hash,
)
from glance_geo.replication.rpc.peer_client import PeerClient
from glance_geo.replication.sync import anti_entropy
from glance_geo.replication.sync.anti_entropy import Audit, Audited
from glance_geo.replication.sync.claim_verification import Ask
from glance_geo.replication.sync.digest_cache import OwnDigests

MAXIMUM = 64
"""Ranges that a site asks about at once."""
_NAME = re.compile(f'[{DIGITS}]{{0,{DEPTH - 1}}}')
# A range of so few records is told record by record; where most parts of the
# range around it differ, nothing alike is found by going further down.
_TOLD = 8
_TOLD_OF_MANY = 64
# So many questions may bring nothing, and one more for so many records.
_IN_VAIN_MAXIMUM = 1000
_RECORDS_ASKED = 32


def answer(
    own: OwnDigests | None, document: Mapping[str, Any]
) -> dict[str, Any]:
    """Answer a peer that compares its records with those here by ranges.

    Of the ranges that it names, as many as are read at a time: the parts that
    differ, each with the sums of its own parts, or with key -> digest. Null,
    if not all records were read yet.

    :raises PeerMisbehaved: the question is malformed
    """
    asked = _questions(document.get('ranges'))
    if own is None or not own.is_ready:
        return {'ranges': None}
    if '' in asked:
        # An audit begins: what was written a moment ago is no difference.
        own.follow(waits=False)
    found: dict[str, list[str]] = {}
    few: list[str] = []
    size = 0
    for name, sums in asked.items():
        parts = _differing(own, name, sums)
        most = _TOLD if len(parts) <= len(DIGITS) // 2 else _TOLD_OF_MANY
        counts = {part: own.count(part) for part in parts}
        told = [
            part
            for part, count in counts.items()
            if count <= most or len(part) == DEPTH
        ]
        size += sum(counts[part] for part in told)
        if found and size > anti_entropy.STRETCH:
            break
        found[name] = parts
        few += told
    records = dict(zip(few, own.read(few), strict=True))
    return {
        'ranges': {
            name: {
                part[-1]: (
                    records[part] if part in records else own.sums(part)
                )
                for part in parts
            }
            for name, parts in found.items()
        }
    }


def _differing(own: OwnDigests, name: str, sums: bytes) -> list[str]:
    """Return the parts of a range of which somebody has other sums."""
    here = own.sums(name)
    return [
        name + digit
        for at, digit in zip(
            range(0, len(here), SUM_BYTES), DIGITS, strict=True
        )
        if here[at : at + SUM_BYTES] != sums[at : at + SUM_BYTES]
    ]


# -- what a peer may say ------------------------------------------------------
def _are_sums(found: object) -> bool:
    return isinstance(found, bytes) and len(found) == SUM_BYTES * len(DIGITS)


def _questions(found: object) -> dict[str, bytes]:
    if (
        not isinstance(found, dict)
        or not 0 < len(found) <= MAXIMUM
        or not all(
            isinstance(name, str) and _NAME.fullmatch(name) for name in found
        )
        or not all(map(_are_sums, found.values()))
    ):
        raise errors.PeerMisbehaved('ranges is malformed')
    return found


def _answers(
    found: object, asked: Sequence[str]
) -> dict[str, dict[str, bytes | dict[str, bytes]]]:
    """Return what a peer said of ranges: of each the parts that differ.

    :raises PeerMisbehaved: it is malformed, or of other ranges
    """
    if (
        not isinstance(found, dict)
        or not found
        or not found.keys() <= set(asked)
        or not all(isinstance(parts, dict) for parts in found.values())
    ):
        raise errors.PeerMisbehaved('the answer is not of the ranges asked')
    return {
        name: {
            _part(name, digit): _told(name + digit, its)
            for digit, its in parts.items()
        }
        for name, parts in found.items()
    }


def _part(name: str, digit: object) -> str:
    if not isinstance(digit, str) or len(digit) != 1 or digit not in DIGITS:
        raise errors.PeerMisbehaved('a range has no such part')
    return name + digit


def _told(part: str, found: object) -> bytes | dict[str, bytes]:
    if isinstance(found, bytes):
        if not _are_sums(found) or len(part) == DEPTH:
            raise errors.PeerMisbehaved('the sums of a range are malformed')
        return found
    its = validation.parse_bucket(found)
    if not all(key_hash(key).startswith(part) for key in its):
        raise errors.PeerMisbehaved('a range has records of another one')
    return its


# -- asking -------------------------------------------------------------------
class RangeAudit:
    """Compares this site's records with a peer's, and heals this site.

    What is cut off goes on where it was. A peer that can't say what its
    ranges have, because it has just started, is audited record by record.

    :param since: see ``OwnDigests.prepare``
    :param ask: asks a third site what it wrote last
    """

    def __init__(
        self,
        log: SiteRecords,
        peer: PeerClient,
        own: OwnDigests,
        ask: Ask = lambda site: None,
        since: float = 0.0,
    ):
        self._log = log
        self._peer = peer
        self._own = own
        self._ask = ask
        self._since = since
        self.done = Audited()
        self._by_record: Audit | None = None
        self._is_prepared = False
        # Ranges that differ: to be asked about, and what the peer has there.
        self._differing = ['']
        self._told: list[tuple[str, Mapping[str, bytes]]] = []
        self._asked = 0

    def step(self) -> bool:
        """Ask one question, or heal what it showed; say whether there is
        more.

        :raises Unreachable: it is to be repeated
        :raises PeerMisbehaved: the peer never ends
        """
        if self._by_record is not None:
            return self._by_record.step()
        if not self._is_prepared:
            self._own.prepare(self._since)
            self._is_prepared = True
        if self._told and (not self._differing or len(self._told) >= MAXIMUM):
            self._heal()
        elif not self._compare():
            self._by_record = Audit(self._log, self._peer, self._ask)
            self.done = self._by_record.done
            return True
        if self._differing or self._told:
            return True
        self.done.compared = len(self._own)
        anti_entropy.conclude(self._log, self._peer, self.done)
        return False

    def _compare(self) -> bool:
        """Ask about some ranges; return False if the peer can't say."""
        names = self._differing[-MAXIMUM:]
        said = self._peer.ranges({n: self._own.sums(n) for n in names})
        if said is None:
            return False
        found = _answers(said, names)
        self._check_end()
        self._differing[-len(names) :] = [n for n in names if n not in found]
        for parts in found.values():
            for part, its in parts.items():
                if isinstance(its, dict):
                    self._told.append((part, its))
                else:
                    self._differing += _differing(self._own, part, its)
        return True

    def _check_end(self) -> None:
        """Refuse a peer that has ever more ranges that differ."""
        self._asked += 1
        records = len(self._own) + self.done.merged
        if self._asked > _IN_VAIN_MAXIMUM + records // _RECORDS_ASKED:
            raise errors.PeerMisbehaved(
                f'site {self._peer.site} names records without end that it '
                f'does not have'
            )

    def _heal(self) -> None:
        names, there = self._next()
        here = {
            key: digest
            for its in self._own.read(names)
            for key, digest in its.items()
        }
        anti_entropy.heal(
            self._log, self._peer, here, there, self.done, self._ask
        )
        for key in there.keys() - here.keys():
            self._own.read_again(key)
        del self._told[-len(names) :]

    def _next(self) -> tuple[list[str], dict[str, bytes]]:
        """Return some ranges to heal, with no more records than are read at a
        time, and what the peer has there."""
        names: list[str] = []
        there: dict[str, bytes] = {}
        size = 0
        while len(names) < len(self._told):
            name, its = self._told[-1 - len(names)]
            count = self._own.count(name) + len(its)
            if (
                not names
                and count > anti_entropy.STRETCH
                and len(name) < DEPTH
            ):
                self._told[-1:] = _in_parts(name, its)
                continue
            if names and size + count > anti_entropy.STRETCH:
                break
            names.append(name)
            there |= its
            size += count
        return names, there


def compare(log: SiteRecords, peer: PeerClient) -> Audited:
    """Compare all of this site's records, which are read for it, with a
    peer's; see ``RangeAudit``. For a site whose agent does not run.

    :raises Unreachable: what was healed before stays so
    """
    whole = RangeAudit(log, peer, OwnDigests(log))
    while whole.step():
        pass
    return whole.done


def _in_parts(
    name: str, its: Mapping[str, bytes]
) -> list[tuple[str, Mapping[str, bytes]]]:
    """Return the ranges that make one up, with what a peer has there."""
    return [
        (
            name + digit,
            {
                key: digest
                for key, digest in its.items()
                if key_hash(key).startswith(name + digit)
            },
        )
        for digit in DIGITS
    ]
