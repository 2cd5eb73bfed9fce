# SPDX-License-Identifier: Apache-2.0
"""Small site-local documents, stored in the backend but never replicated."""

import hashlib
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any

import msgpack

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Term,
    Trait,
)
from glance_geo.core.records import stability_rounds
from glance_geo.core.user_messages import describe_record

LOG = logging.getLogger(__name__)

_ATTEMPTS = 100
_CHECK_BYTES = 16

Document = dict[str, Any]
DocumentMerger = Callable[[Sequence[Document]], Document]
"""Merges concurrent versions of a document, independently of their order."""
ALL_SITES = '*'
"""Site name for the documents that all sites of a shared backend use."""
ROUND = 'round'
"""Name of the local document with the current and last completed rounds."""


def wall_ms() -> int:
    """Return the time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def _pack(document: Any) -> bytes:
    body = msgpack.packb(document)
    return msgpack.packb([body, _check(body)])


def _check(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_CHECK_BYTES).digest()


def unpack(value: bytes) -> Document:
    """Decode a stored dictionary of a site's unreplicated bookkeeping data.

    :param value: the dictionary in MessagePack format, with its checksum
    :raises RecordCorrupt: the value is malformed or the checksum is wrong
    """
    try:
        body, check = msgpack.unpackb(value)
        if _check(body) != check:
            raise ValueError('the stored data does not match its checksum')
        document = msgpack.unpackb(body)
        if not isinstance(document, dict):
            raise ValueError('the stored data is not a map of names to values')
    except Exception as error:  # corrupt data can raise anything
        raise errors.RecordCorrupt(f'cannot be parsed: {error}') from error
    return document


def _first(documents: Sequence[Document]) -> Document:
    return documents[0]


class LocalStateStore:
    """Stores a site's unreplicated bookkeeping data in the metadata backend.

    The data consists of named documents (dictionaries), such as the heartbeats
    of the site's nodes or the list of paused transfers.

    Some backends keep concurrent versions (siblings) of a document. The
    ``unite`` argument of the methods merges them; by default the first version
    is used.
    """

    def __init__(self, backend: MetadataBackend, site: str):
        self._backend = backend
        self._site = site

    @property
    def keeps_siblings(self) -> bool:
        """Whether the backend keeps both of two concurrent writes as
        siblings.
        """
        return Trait.SIBLINGS in self._backend.traits

    def key(self, name: str) -> str:
        """Return the backend key for an item of this site's unreplicated data.

        The key has the form ``local/<site>/<name>``.
        """
        return f'local/{self._site}/{name}'

    def get(self, name: str, unite: DocumentMerger = _first) -> Document:
        """Read a named document (dictionary) of this site's unreplicated data.

        The result is empty if the document is absent or corrupt. Corruption is
        tolerated because the content can be rebuilt.

        :param unite: merges concurrent versions of the document
        """
        return self.decode_entry(
            name, self._backend.get(self.key(name)), unite
        )

    def decode_entry(
        self, name: str, entry: Entry | None, unite: DocumentMerger = _first
    ) -> Document:
        """Decode a document (dictionary) of this site's unreplicated data.

        :param name: the document's name, for log messages
        :param entry: the document's backend entry, which the caller has
            already fetched
        :param unite: merges concurrent versions of the document
        :returns: an empty document if the entry is None or corrupt
        """
        documents = []
        for value in () if entry is None else entry.values:
            try:
                documents.append(unpack(value))
            except errors.RecordCorrupt as error:
                LOG.error(
                    'Local state %s of site %s will be rebuilt because it %s',
                    describe_record(name),
                    self._site,
                    error,
                )
        if len(documents) > 1:
            return unite(documents)
        return documents[0] if documents else {}

    def change(
        self,
        name: str,
        change: Callable[[Any], Any],
        terms: tuple[Term, ...] = (),
        unite: DocumentMerger = _first,
    ) -> Document:
        """Atomically update a document of this site's unreplicated data.

        :param name: name of the document, which is a dictionary
        :param change: maps the current document to the new one; called again
            after a concurrent write
        :param terms: the secondary index values under which to list the
            document
        :param unite: merges concurrent versions of the document
        :returns: the new content of the document
        :raises BackendUnavailable: too many concurrent writes
        """
        for _ in range(_ATTEMPTS):
            entry = self._backend.get(self.key(name))
            present = self.decode_entry(name, entry, unite)
            changed = change(present)
            if changed == present:
                return changed
            try:
                result = self._backend.put(
                    self.key(name),
                    _pack(changed),
                    entry.token if entry else None,
                    terms,
                )
            except errors.StaleToken:
                continue
            return (
                changed
                if result.entry is None
                else self.decode_entry(name, result.entry, unite)
            )
        raise errors.BackendUnavailable(
            f'cannot update local state {describe_record(name)}: too many '
            f'concurrent writes'
        )


def load_round(
    local_state: LocalStateStore, slot: str
) -> stability_rounds.Round | None:
    """Return the site's stored copy of a stability round, or None.

    :param slot: ``going`` for the current round, ``done`` for the last
        completed one
    """
    document = local_state.get(ROUND).get(slot)
    return (
        None
        if document is None
        else stability_rounds.from_document(document, {})
    )
