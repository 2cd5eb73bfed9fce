# SPDX-License-Identifier: Apache-2.0
"""Finds and repairs differences between the index and the stored entries.

Listings and replication use the index, so a record that is missing from it
would be hidden without any error.

Keys are hashed into buckets. One pass over the entries and one over the index
compare the XOR of each bucket's postings. Only differing buckets are compared
key by key, so memory use does not grow with the number of records.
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
from glance_geo.core.user_messages import describe_record

LOG = logging.getLogger(__name__)

_BUCKETS = 1 << 16
# Approximate number of keys whose postings are held in memory at once.
_BATCH_KEYS = 2000
_MAX_LOGGED_KEYS = 20


class Indexed(Protocol):
    """Computes the index values that each stored entry should have."""

    def terms_at(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the secondary index values that should list a stored entry.

        Returns None if they cannot be determined; the index check then skips
        the entry.
        """


def _bucket(key: str) -> int:
    return hash(key) % _BUCKETS


def check(backend: MetadataBackend, records: Indexed) -> IndexCheckResult:
    """Scan all entries and the whole index, and repair the index.

    Safe to run concurrently with writes, to interrupt, and to run again.

    :raises BackendUnavailable: the backend failed; earlier repairs are kept
    """
    result = IndexCheckResult()
    checksums = array('q', bytes(8 * _BUCKETS))
    unknown = set()
    for key, entry in backend.entries():
        result.entries += 1
        terms = records.terms_at(key, entry)
        if terms is None:
            unknown.add(key)
            continue
        bucket = _bucket(key)
        for index, term in backend.postings_of(terms, entry.stamp):
            checksums[bucket] ^= hash((index, term, key))
    for index, term, key in backend.postings():
        if key not in unknown:
            checksums[_bucket(key)] ^= hash((index, term, key))
    differing = [bucket for bucket, xor in enumerate(checksums) if xor]
    batch_size = max(1, _BATCH_KEYS * _BUCKETS // max(1, result.entries))
    for start in range(0, len(differing), batch_size):
        buckets = frozenset(differing[start : start + batch_size])
        for repair in _repairs(backend, records, buckets):
            if backend.repair(repair):
                _add_to_result(repair, result)
    _log_result(result)
    return result


def _is_text(key: str) -> bool:
    """Return False if a corrupt key contains a lone surrogate."""
    return not any('\ud800' <= char <= '\udfff' for char in key)


def _repairs(
    backend: MetadataBackend, records: Indexed, buckets: Collection[int]
) -> Iterator[Repair]:
    """Yield the index repairs for the keys in the given hash buckets.

    Entries are read before and after their postings, and skipped if they
    changed in between. The backend rejects a repair after a later change.
    """

    keys = [key for key, _ in backend.entries() if _bucket(key) in buckets]
    entries = backend.get_many(keys)
    present: dict[str, set[Posting]] = {key: set() for key in keys}
    for index, term, key in backend.postings():
        if _bucket(key) in buckets:
            present.setdefault(key, set()).add((index, term))
    now = backend.get_many([key for key in present if _is_text(key)])
    for key, indexed in present.items():
        entry = entries.get(key)
        if now.get(key) != entry:
            continue
        terms = () if entry is None else records.terms_at(key, entry)
        if terms is None:
            continue
        expected = backend.postings_of(terms, entry.stamp if entry else 0)
        if expected != indexed:
            yield Repair(
                key,
                entry,
                expected,
                frozenset(indexed - expected),
                frozenset(expected - indexed),
                terms,
            )


def _add_to_result(repair: Repair, result: IndexCheckResult) -> None:
    if repair.missing:
        result.missing_entries.append(repair.key)
    if repair.entry is None and _is_in_kind_index(repair):
        result.lost.append(repair.key)
    elif repair.orphans:
        result.orphans.append(repair.key)


def _is_in_kind_index(repair: Repair) -> bool:
    """Return True if the key is in the index of its kind.

    This distinguishes a lost record from another record's corrupt posting.
    """
    kind, _, id = repair.key.partition('/')
    return (f'kind/{kind}', id.encode(errors='replace')) in repair.orphans


def _log_result(result: IndexCheckResult) -> None:
    for keys, text in (
        (
            result.missing_entries,
            'were missing from the index and have been added',
        ),
        (
            result.orphans,
            'had incorrect index entries, which have been removed',
        ),
        (
            result.lost,
            'were lost and remained only in the index; an audit restores '
            'them if another site has them',
        ),
    ):
        if keys:
            LOG.error(
                '%d records %s: %s%s',
                len(keys),
                text,
                ', '.join(
                    repr(describe_record(key))
                    for key in keys[:_MAX_LOGGED_KEYS]
                ),
                ', ...' if len(keys) > _MAX_LOGGED_KEYS else '',
            )
