# SPDX-License-Identifier: Apache-2.0
"""The index and the entries, held against each other.

Lists, and what is sent to other sites, are answered from an index, records
from their entries: one that the index lost is hidden, and nobody notices.

Keys fall into parts by their hash. One pass over each of the two tells of
every part whether they agree, by the hashes of all its postings. Only where
they do not is it looked at key by key. So memory does not grow with the
records.
"""

import logging
from array import array
from collections.abc import Collection, Iterator
from typing import Protocol

from glance_geo.core.interfaces.backend import (
    Entry,
    IndexCheckResult,
    MetadataBackend,
    Posting,
    Repair,
    Term,
)

LOG = logging.getLogger(__name__)

_PARTS = 1 << 16
# Keys, about, whose postings are kept at a time.
_AT_ONCE = 2000
_TOLD = 20


class Indexed(Protocol):
    """Records with an index."""

    engine: MetadataBackend

    def terms_at(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the terms of what is at a key; None: they are not known,
        and what the index says must do."""


def _part(key: str) -> int:
    return hash(key) % _PARTS


def check(records: Indexed) -> IndexCheckResult:
    """Bring the index in line with the entries; reads all of both.

    May run beside everything else, be cut off, and be repeated.

    :raises EngineUnavailable: what was mended before stays so
    """
    engine, done = records.engine, IndexCheckResult()
    left = array('q', bytes(8 * _PARTS))
    unknown = set()
    for key, entry in engine.entries():
        done.entries += 1
        terms = records.terms_at(key, entry)
        if terms is None:
            unknown.add(key)
            continue
        part = _part(key)
        for index, term in engine.postings_of(terms, entry.stamp):
            left[part] ^= hash((index, term, key))
    for index, term, key in engine.postings():
        if key not in unknown:
            left[_part(key)] ^= hash((index, term, key))
    differing = [part for part, its in enumerate(left) if its]
    together = max(1, _AT_ONCE * _PARTS // max(1, done.entries))
    for start in range(0, len(differing), together):
        parts = frozenset(differing[start : start + together])
        for repair in _repairs(records, parts):
            if engine.repair(repair):
                _note(repair, done)
    _tell(done)
    return done


def _is_text(key: str) -> bool:
    """Say whether a key can be one: of a damaged one, half a character may
    be left."""
    return not any('\ud800' <= each <= '\udfff' for each in key)


def _repairs(records: Indexed, parts: Collection[int]) -> Iterator[Repair]:
    """Yield what is wrong with the postings of the keys of some parts.

    Entries are read before and after their postings: of one that changed
    meanwhile nothing is known. What changes later the engine refuses.
    """
    engine = records.engine
    keys = [key for key, _ in engine.entries() if _part(key) in parts]
    found = engine.get_many(keys)
    present: dict[str, set[Posting]] = {key: set() for key in keys}
    for index, term, key in engine.postings():
        if _part(key) in parts:
            present.setdefault(key, set()).add((index, term))
    now = engine.get_many([key for key in present if _is_text(key)])
    for key, its in present.items():
        entry = found.get(key)
        if now.get(key) != entry:
            continue
        terms = () if entry is None else records.terms_at(key, entry)
        if terms is None:
            continue
        due = records.engine.postings_of(terms, entry.stamp if entry else 0)
        if due != its:
            yield Repair(
                key,
                entry,
                due,
                frozenset(its - due),
                frozenset(due - its),
                terms,
            )


def _note(repair: Repair, done: IndexCheckResult) -> None:
    if repair.missing:
        done.missing_entries.append(repair.key)
    if repair.entry is None and _names(repair):
        done.lost.append(repair.key)
    elif repair.orphans:
        done.orphans.append(repair.key)


def _names(repair: Repair) -> bool:
    """Say whether the index names a record by what it is found by most: not
    only by a posting of another one that was damaged."""
    kind, _, id = repair.key.partition('/')
    return (f'kind/{kind}', id.encode(errors='replace')) in repair.orphans


def _tell(done: IndexCheckResult) -> None:
    for keys, text in (
        (
            done.missing_entries,
            'were lacking in the index that lists '
            'are answered from; they are in it '
            'again',
        ),
        (
            done.orphans,
            'were in the index where they do not '
            'belong; they are not any more',
        ),
        (
            done.lost,
            'were lost here, all but their place in '
            'the index: an audit brings them back if '
            'another site has them',
        ),
    ):
        if keys:
            LOG.error(
                '%d records %s: %s%s',
                len(keys),
                text,
                ', '.join(map(repr, keys[:_TOLD])),
                ', …' if len(keys) > _TOLD else '',
            )
