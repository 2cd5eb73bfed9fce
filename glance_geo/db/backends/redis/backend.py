# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for Redis: a single server, Sentinel or Cluster.

All keys start with one prefix in braces (a hash tag). This lets several
services share a Redis, and keeps entries, indexes and counters in one Cluster
slot. Each put is one Lua script, so an entry and its indexes change
atomically.
"""

import contextlib
import functools
import logging
import time
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgpack

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import (
    Entry,
    MetadataBackend,
    Position,
    Posting,
    PutResult,
    Range,
    Repair,
    Term,
    Trait,
)
from glance_geo.core.interfaces.backend_state import BackendState, StateReader
from glance_geo.core.user_messages import describe_record
from glance_geo.db.backends.redis import durability, scripts
from glance_geo.db.backends.redis.address import RedisAddress, parse
from glance_geo.db.backends.redis.layout import (
    entry_of,
    member_of,
    range_arguments,
    split,
)
from glance_geo.db.backends.redis.runner import ScriptRunner

LOG = logging.getLogger(__name__)

_KEYS_PER_CALL = 500
_MEMBERS_PER_CALL = 2000
_BLOCK_SECONDS = 5.0


class RedisBackend(MetadataBackend, StateReader):
    """Stores metadata in a Redis server, Sentinel group or Cluster.

    The constructor fails if the servers could lose acknowledged writes, unless
    the address allows that.
    """

    def __init__(self, address: RedisAddress):
        self._address = address
        self.data_location = f'{address} {address.prefix}'
        self._runner = ScriptRunner(address)
        self._base = self._runner.base
        self._generation = ''
        traits = {Trait.COMPARE_AND_SET, Trait.CHANGE_FEED, Trait.SHARED}
        if self._runner.is_durable():
            traits.add(Trait.DURABLE)
        if address.shared:
            traits.add(Trait.REPLICATES)
        self.traits = frozenset(traits)

    # -- the interface ----------------------------------------------------
    def generation(self) -> str:
        generation = self._runner.run(
            scripts.GENERATION, uuid.uuid4().hex[:12]
        ).decode()
        self._note_generation(generation)
        return generation

    def read_state(self, key: str) -> BackendState:
        generation, fields, last_number = self._runner.run(
            scripts.STATE, uuid.uuid4().hex[:12], key
        )
        state = BackendState(
            generation.decode(),
            entry_of(key, fields) if fields else None,
            last_number,
        )
        self._note_generation(state.generation)
        return state

    def _note_generation(self, generation: str) -> None:
        if generation != self._generation:
            # The server restarted or failed over.
            self._runner.invalidate()
            if self._generation.split('.')[1:2] not in (
                [],
                generation.split('.')[1:2],
            ):
                LOG.error(
                    'Redis at %s was emptied or its data was replaced; the '
                    'missing metadata will be requested from other sites',
                    self._address,
                )
            self._generation = generation

    def renew_generation(self) -> None:
        self._runner.run(scripts.RENEW_GENERATION, wait=True)

    def skip(self, number: int) -> None:
        self._runner.run(scripts.SKIP, number, wait=True)

    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        entries_by_key: dict[str, Entry] = {}
        for start in range(0, len(keys), _KEYS_PER_CALL):
            part = keys[start : start + _KEYS_PER_CALL]
            entries = self._runner.run(scripts.GET, *part)
            entries_by_key.update(
                (key, entry_of(key, fields))
                for key, fields in zip(part, entries, strict=True)
                if fields
            )
        return entries_by_key

    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        if '\0' in key:
            raise ValueError(
                f'cannot write the metadata key {describe_record(key)!r} to '
                f'Redis: the key contains a zero byte'
            )
        positions = [
            [
                f'{self._base}:i:{term.index}',
                *member_of(term.value, key, term.stamped),
            ]
            for term in terms
        ]
        number = self._runner.run(
            scripts.PUT,
            key,
            value,
            token or b'',
            msgpack.packb(positions, use_bin_type=False),
            int(numbered),
            generation or '',
            idempotent=False,
            wait=True,
        )
        if number < 0:
            raise errors.StaleToken(key)
        return PutResult(number)

    def delete(self, key: str, token: Any = None) -> None:
        if self._runner.run(scripts.DELETE, key, token or b'', wait=True) < 0:
            raise errors.StaleToken(key)

    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        ranged = [
            argument
            for range in ranges
            for argument in range_arguments(self._base, range)
        ]
        positions, entries = self._runner.run(
            scripts.SCAN_AND_GET, len(ranges), *ranged, *keys
        )
        return (
            [[split(member) for member in matches] for matches in positions],
            {
                key: entry_of(key, fields)
                for key, fields in zip(keys, entries, strict=True)
                if fields
            },
        )

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        ranged = [
            argument
            for range in ranges
            for argument in range_arguments(self._base, range)
        ]
        return [
            [
                (term, key, entry_of(key, fields))
                for member, *fields in matches
                for term, key in (split(member),)
            ]
            for matches in self._runner.run(scripts.FETCH, *ranged)
        ]

    def indexes(self, prefix: str) -> list[str]:
        cut = len(f'{self._base}:i:')
        return [
            name.decode()[cut:]
            for name in self._runner.run(
                scripts.INDEXES, f'{self._base}:i:{prefix}'
            )
        ]

    # -- index consistency checks --
    def entries(self) -> Iterator[tuple[str, Entry]]:
        cursor, seen = b'0', set()
        while True:
            cursor, page = self._runner.run(scripts.ENTRIES, cursor)
            for name, *fields in page:
                # SCAN can return a key twice while the server rehashes.
                if name not in seen:
                    seen.add(name)
                    key = name.decode(errors='surrogateescape')
                    yield key, entry_of(key, fields)
            if cursor == b'0':
                return

    def _repair_index_list(self) -> list[bytes]:
        """Return the Redis keys of all indexes, and repair the list of them.

        The scan is paged, because a script blocks the server while it runs.
        """
        cursor, names = b'0', set()
        while True:
            cursor, page = self._runner.run(
                scripts.REPAIR_INDEX_LIST, cursor, wait=True
            )
            names.update(page)
            if cursor == b'0':
                return sorted(names)

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        cut = len(f'{self._base}:i:')
        for name in self._repair_index_list():
            index = name[cut:].decode(errors='surrogateescape')
            start, page = b'-', [b'']
            while page:
                page = self._runner.run(
                    scripts.MEMBERS, name, start, _MEMBERS_PER_CALL
                )
                for member in page:
                    term, key = split(member)
                    if member_of(term, key)[0] == member:
                        yield index, term, key
                    else:
                        self._runner.run(
                            scripts.DISCARD, name, member, wait=True
                        )
                    start = b'(' + member

    def repair(self, repair: Repair) -> bool:
        def members(postings: Iterable[Posting]) -> bytes:
            return msgpack.packb(
                [
                    [f'{self._base}:i:{index}', member_of(term, repair.key)[0]]
                    for index, term in sorted(postings)
                ],
                use_bin_type=False,
                unicode_errors='surrogateescape',
            )

        return bool(
            self._runner.run(
                scripts.REPAIR,
                repair.key.encode(errors='surrogateescape'),
                int(repair.entry is not None),
                repair.entry and repair.entry.token or b'',
                members(repair.postings),
                members(repair.orphans),
                wait=True,
            )
        )

    def last_number(self) -> int:
        return self._runner.run(scripts.LAST)

    def wait(self, number: int, timeout: float) -> int:
        """Wait for a new write, and return the latest write sequence number.

        Uses pub/sub, and also polls, because Redis drops messages when a
        connection breaks.

        :param number: return as soon as a write has a higher sequence number
        :param timeout: maximum wait in seconds
        """
        deadline = time.monotonic() + timeout
        last = self.last_number()
        while last <= number and time.monotonic() < deadline:
            remaining = min(deadline - time.monotonic(), _BLOCK_SECONDS)
            self._runner.call(
                functools.partial(self._listen, number, remaining),
                idempotent=True,
            )
            last = self.last_number()
        return last

    def _listen(self, number: int, timeout: float, client: Any) -> None:
        deadline = time.monotonic() + timeout
        with client.pubsub() as channel:
            channel.subscribe(f'{self._base}:puts')
            # Catch a put that happened just before the subscription.
            if self.last_number() > number:
                return
            while (remaining := deadline - time.monotonic()) > 0:
                message = channel.get_message(timeout=remaining)
                if message is not None and message['type'] == 'message':
                    return

    def reset(self) -> None:
        self._runner.run(scripts.RESET)

    def drop(self) -> None:
        """Delete all keys of a scratch namespace, including its counters.

        The scan is paged, so that it does not block the server's other users.

        :raises ValueError: the backend has the real keys
        """
        if not self._address.scratch:
            raise ValueError('only a scratch namespace can be dropped')
        for key, _ in self.entries():
            self.delete(key)
        self._runner.run(scripts.DELETE_COUNTERS)

    def close(self) -> None:
        self._runner.close()


def check_url(url: str, node: str | None) -> None:
    """Raise ``ConfigurationInvalid`` if a URL is malformed."""
    parse(url)


def open_backend(url: str, **requirements: Any) -> RedisBackend:
    """Open a ``redis://``, ``redis+sentinel://`` or ``redis+cluster://`` URL.

    :raises ConfigurationInvalid: the URL is invalid, or the server could lose
        acknowledged writes and ``allow_nondurable`` does not permit that
    """
    address = parse(url)
    try:
        return RedisBackend(address)
    except (durability.RedisNotDurable, errors.BackendRefused) as error:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: {error}'
        ) from error


@contextlib.contextmanager
def scratch_url(url: str, name: str) -> Iterator[str]:
    """Yield a URL for a scratch namespace, and delete its keys afterwards."""
    parse(url)  # refuses a "#" in the password
    # An option after a "#" is ignored, which would select the real keys.
    url = url.partition('#')[0]
    scratch = f'{url}{"&" if "?" in url else "?"}scratch={name}'
    with contextlib.closing(open_backend(scratch)) as backend:
        try:
            yield scratch
        finally:
            backend.drop()
