# SPDX-License-Identifier: Apache-2.0
"""Small documents that a site keeps for itself, beside its records."""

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

LOG = logging.getLogger(__name__)

_ATTEMPTS = 100
_CHECK_BYTES = 16

Document = dict[str, Any]
Unite = Callable[[Sequence[Document]], Document]
"""Makes one document of several, in whatever order they come."""


def wall_ms() -> int:
    """Return the time in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def _pack(document: Any) -> bytes:
    body = msgpack.packb(document)
    return msgpack.packb([body, _check(body)])


def _check(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=_CHECK_BYTES).digest()


def unpack(value: bytes) -> Document:
    """Return a document; early ones have no checksum.

    :raises RecordCorrupt: it is damaged
    """
    try:
        document = msgpack.unpackb(value)
        if isinstance(document, list):
            body, check = document
            if _check(body) != check:
                raise ValueError('its checksum is wrong')
            document = msgpack.unpackb(body)
        if not isinstance(document, dict):
            raise ValueError('it is no map')
    except Exception as error:  # any damage, whatever it trips over
        raise errors.RecordCorrupt(f'does not parse: {error}') from error
    return document


def _first(found: Sequence[Document]) -> Document:
    return found[0]


class Notes:
    """The documents of one site. Other sites never see them.

    An engine that keeps siblings may have several at a name, written at once:
    ``unite`` makes one of them. Without it the first one counts.
    """

    def __init__(self, engine: MetadataBackend, site: str):
        self._engine = engine
        self._site = site

    @property
    def keeps_siblings(self) -> bool:
        """Whether of two changes at once neither sees the other."""
        return Trait.SIBLINGS in self._engine.traits

    def key(self, name: str) -> str:
        """Return where a document is."""
        return f'local/{self._site}/{name}'

    def get(self, name: str, unite: Unite = _first) -> Document:
        """Return a document.

        A damaged one counts as empty: each says what is known, and is
        learnt again.
        """
        return self.opened(name, self._engine.get(self.key(name)), unite)

    def opened(
        self, name: str, entry: Entry | None, unite: Unite = _first
    ) -> Document:
        """Return the document that is in an entry, as ``get`` does."""
        found = []
        for value in () if entry is None else entry.values:
            try:
                found.append(unpack(value))
            except errors.RecordCorrupt as error:
                LOG.error(
                    '%s of site %s is made anew: it %s',
                    name,
                    self._site,
                    error,
                )
        if len(found) > 1:
            return unite(found)
        return found[0] if found else {}

    def change(
        self,
        name: str,
        change: Callable[[Any], Any],
        found_by: tuple[Term, ...] = (),
        unite: Unite = _first,
    ) -> Document:
        """Change a document in one atomic step.

        :param change: gets it, and returns it as it is to be; called again
            when somebody else wrote in between
        :returns: the document as it is now
        """
        for _ in range(_ATTEMPTS):
            entry = self._engine.get(self.key(name))
            present = self.opened(name, entry, unite)
            changed = change(present)
            if changed == present:
                return changed
            try:
                done = self._engine.put(
                    self.key(name),
                    _pack(changed),
                    entry.token if entry else None,
                    found_by,
                )
            except errors.StaleToken:
                continue
            return (
                changed
                if done.entry is None
                else self.opened(name, done.entry, unite)
            )
        raise errors.BackendUnavailable(f'{name} is contended')
