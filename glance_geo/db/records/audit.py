# SPDX-License-Identifier: Apache-2.0
"""Audits of a site's records against other sites and against the local index.

Anti-entropy compares the digests of records in index order. The index check
compares the secondary indexes with the stored records.
"""

import dataclasses
from collections.abc import Sequence
from typing import Any

from glance_geo.core.interfaces.backend import Entry, IndexCheckResult, Term
from glance_geo.core.records import codec, digests
from glance_geo.core.records.record import PENDING, Record
from glance_geo.db.records import index_check, index_terms
from glance_geo.db.records.entries import RecordEntries


class RecordAuditor:
    """Lists record digests for anti-entropy, and verifies the indexes."""

    def __init__(self, records: RecordEntries):
        self._records = records
        self._backend = records.backend

    def kind_indexes(self) -> list[str]:
        """Return the names of a set of indexes that together list every
        record.
        """
        return (
            [index_terms.CHANGED]
            if not self._records.numbered
            else self._backend.indexes(index_terms.kind_index(''))
        )

    def list_digests(
        self, index: str, after: bytes, limit: int
    ) -> tuple[dict[str, bytes], bytes | None]:
        """Return a hash of each record in part of an index, for anti-entropy.

        :param index: name of the secondary index to scan
        :param after: sort key after which the scan starts; ``b''`` for the
            beginning
        :param limit: maximum number of records to read
        :returns: the hashes by record key, and the last sort key examined,
            which is None if the scan is complete
        """
        scan_args = (
            index,
            index_terms.position_after(after),
            None,
            False,
            limit,
        )
        batch: Sequence[Any] = self._backend.fetch(*scan_args)
        record_digests = {
            item.key: digests.digest(item)
            for _, key, entry in batch
            for item in self._records.decode_all([(key, entry)])
        }
        if len(batch) < limit:
            # A missing entry shortens the batch, but must not end the range
            # early.
            batch = self._backend.scan(*scan_args)
        last = None if len(batch) < limit else batch[-1][0]
        return record_digests, last

    def count_records(
        self, index: str, after: bytes, limit: int
    ) -> tuple[int, bytes | None]:
        """Count the records in a secondary index, one batch per call.

        :param index: name of the index
        :param after: sort key after which counting starts
        :param limit: maximum number of records to count
        :returns: the count, and the ``after`` value for the next call, which
            is None at the end of the index
        """
        positions = self._backend.scan(
            index, index_terms.position_after(after), None, False, limit
        )
        return len(positions), positions[-1][0] if len(
            positions
        ) == limit else None

    def check_index(self) -> IndexCheckResult:
        """Verify and repair the metadata backend's secondary indexes.

        The indexes are compared with all stored records.
        """
        return index_check.check(self._backend, self)

    def terms_at(self, key: str, entry: Entry) -> tuple[Term, ...] | None:
        """Return the secondary index values that should list a stored entry.

        The index check compares them with the actual index. They include the
        record's size before the backend assigned its sequence number, so they
        are computed from the record in that form.

        :returns: None if they cannot be determined: the entry is unreadable,
            has concurrent values, is from a newer release, belongs to another
            program, or is another site's unreplicated data
        """
        if key.startswith('local/'):
            logged = self._records.undo_log.terms(key)
            return logged or self._records.quarantine.terms(key, entry)
        if len(entry.values) > 1 or self._records.is_foreign(key, entry):
            return None
        decoded = next(
            self._records.decode_all(
                [(key, dataclasses.replace(entry, stamp=PENDING))]
            )
        )
        record = decoded if isinstance(decoded, Record) else None
        if record is None or codec.unknown_parts(record):
            return None
        self._records.add_to_lookups(record)
        return tuple(self._records.terms(record, len(entry.values[0])))
