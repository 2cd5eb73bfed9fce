# SPDX-License-Identifier: Apache-2.0
"""Metadata in Riak KV: one cluster across sites, which takes every write.

The bucket's type must keep siblings (``allow_mult``) with dotted version
vectors, on a backend with secondary indexes (leveldb or leveled). Every put
carries the causal context of what was read; what was written concurrently is
handed up, and merged by the same function that merges sites.
"""

import contextlib
import functools
import uuid
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from glance_geo import forks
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
from glance_geo.db.backends.riak.address import RiakAddress, parse
from glance_geo.db.backends.riak.nodes import (
    CONCURRENCY,
    Cluster,
    Node,
    riak,
    wrong_type,
)
from glance_geo.db.backends.riak.terms import (
    DOWN,
    HIGHEST,
    UP,
    bounds,
    fields,
    term_of,
)

_PAGE = 1000


class RiakBackend(MetadataBackend):
    """One bucket of a cluster, through any of its nodes."""

    traits = frozenset(
        (Trait.SIBLINGS, Trait.DURABLE, Trait.REPLICATES, Trait.SHARED)
    )

    def __init__(self, address: RiakAddress, read_only: bool = False):
        self._timeout_ms = int(address.timeout * 1000)
        self._clusters = forks.PerProcess(
            functools.partial(
                Cluster,
                address.hosts,
                address.timeout,
                address.bucket_type,
                address.bucket,
            )
        )
        self._type = address.bucket_type
        self._quorum = address.quorum
        if not read_only:
            self._check_type()

    @property
    def _cluster(self) -> Cluster:
        return self._clusters.get()

    def _check_type(self) -> None:
        """See that the bucket's type keeps siblings, each once.

        Riak does not tell over its protocol whether a type has dotted version
        vectors. Without, a value that a later write has seen stays beside what
        others wrote, and siblings grow until the key takes no more.
        """

        def keeps_siblings(node: Node) -> bool:
            return bool(node.bucket.get_property('allow_mult'))

        if not self._cluster.call(keeps_siblings):
            raise wrong_type(self._type, 'keeps no siblings')
        # A cluster in trouble is looked at by the next start.
        with contextlib.suppress(errors.BackendUnavailable):
            if b'1' in self._siblings_of_a_probe():
                raise wrong_type(
                    self._type, 'has no dotted version vectors (dvv_enabled)'
                )

    def _siblings_of_a_probe(self) -> tuple[bytes, ...]:
        """Write 1, then 2 beside it, then 3 by who has seen 1."""
        key = f'probe/{uuid.uuid4().hex}'
        self.put(key, b'1', None, ())
        first = self.get(key)
        self.put(key, b'2', None, ())
        self.put(key, b'3', first and first.token, ())
        now = self.get(key)
        self.delete(key)
        return now.values if now else ()

    # -- the interface ----------------------------------------------------
    def _entry(self, found: Any) -> Entry | None:
        values = tuple(
            dict.fromkeys(
                bytes(sibling.encoded_data)
                for sibling in found.siblings
                if sibling.exists
            )
        )
        if not values or found.vclock is None:
            return None
        # Siblings of equal value are one; the next put unites them.
        return Entry(values, 0, found.vclock.encode('binary'))

    def get(self, key: str) -> Entry | None:
        return self._cluster.call(
            lambda node: self._entry(self._read(node, key))
        )

    def _read(self, node: Node, key: str, **quorum: Any) -> Any:
        # Not by its bucket, which would ask for the type's properties first.
        return riak.RiakObject(node.client, node.bucket, key).reload(
            timeout=self._timeout_ms, **self._of('r', 'pr') | quorum
        )

    def _of(self, *names: str) -> dict[str, Any]:
        return {
            name: self._quorum[name] for name in names if name in self._quorum
        }

    def get_many(self, keys: Sequence[str]) -> dict[str, Entry]:
        if len(keys) < 2:
            entries = [self.get(key) for key in keys]
        else:
            entries = list(self._cluster.pool.map(self.get, keys))
        return {
            key: entry
            for key, entry in zip(keys, entries, strict=True)
            if entry is not None
        }

    def propagate(self, keys: Sequence[str]) -> list[str]:
        """Read from all owners: Riak gives those what they lack ("read
        repair"). While one is away, few keys find out for all."""
        left = list(keys)
        while left:
            some = left[:CONCURRENCY]
            behind = [
                key
                for key, done in zip(
                    some,
                    self._cluster.pool.map(self._reaches_all, some),
                    strict=True,
                )
                if not done
            ]
            left = left[CONCURRENCY:] + behind
            if behind:
                break
        return left

    def _reaches_all(self, key: str) -> bool:
        try:
            self._cluster.call(
                lambda node: self._read(node, key, r='all', pr='all'), 1
            )
        except errors.BackendUnavailable:
            return False
        return True

    def put(
        self,
        key: str,
        value: bytes,
        token: Any,
        terms: Iterable[Term],
        numbered: bool = False,
        generation: str | None = None,
    ) -> PutResult:
        indexes = fields(terms)

        def store(node: Node) -> Entry | None:
            made = riak.RiakObject(node.client, node.bucket, key)
            if token is not None:
                made.vclock = riak.riak_object.VClock(token, 'binary')
            made.content_type = 'application/octet-stream'
            made.encoded_data = value
            made.indexes = indexes
            made.store(
                return_body=True,
                timeout=self._timeout_ms,
                **self._of('w', 'dw', 'pw'),
            )
            return self._entry(made)

        now = self._cluster.call(store)
        return PutResult(0, now if now and now.values != (value,) else None)

    def delete(self, key: str, token: Any = None) -> None:
        def remove(node: Node) -> None:
            if token is None:
                found = self._read(node, key)
                if not found.exists:
                    return
            else:
                # What was written since stays, as a sibling of the removal.
                found = riak.RiakObject(node.client, node.bucket, key)
                found.vclock = riak.riak_object.VClock(token, 'binary')
            found.delete(
                timeout=self._timeout_ms,
                **self._of('r', 'pr', 'w', 'dw', 'pw'),
            )

        self._cluster.call(remove)

    def scan_and_get(
        self, ranges: Sequence[Range], keys: Sequence[str] = ()
    ) -> tuple[list[list[Position]], dict[str, Entry]]:
        if len(ranges) == 1 and not keys:
            return [self._positions(ranges[0])], {}
        scans = [
            self._cluster.pool.submit(self._positions, range)
            for range in ranges
        ]
        entries = self.get_many(keys)
        return [scan.result() for scan in scans], entries

    def _positions(self, range: Range) -> list[Position]:
        first, last = bounds(
            range.index, range.start, range.stop, range.reverse
        )
        field = DOWN if range.reverse else UP
        found: list[Position] = []
        continuation = None
        while range.limit is None or len(found) < range.limit:
            size = (
                _PAGE
                if range.limit is None
                else min(_PAGE, range.limit - len(found))
            )
            pairs, continuation = self._cluster.scan(
                functools.partial(
                    self._page, field, first, last, size, continuation
                )
            )
            found += [
                (term_of(range.index, value, range.reverse), key)
                for value, key in pairs
            ]
            if continuation is None:
                break
        return found

    def _page(
        self,
        field: str,
        first: str,
        last: str,
        size: int,
        continuation: Any,
        node: Node,
    ) -> tuple[list, Any]:
        page = node.client.get_index(
            node.bucket,
            field,
            first,
            last,
            return_terms=True,
            max_results=size,
            continuation=continuation,
            timeout=self._timeout_ms,
        )
        return list(page.results or ()), page.continuation

    def indexes(self, prefix: str) -> list[str]:
        return []

    def last_number(self) -> int:
        return 0

    # -- the index and the entries, held against each other ---------------
    def entries(self) -> Iterator[tuple[str, Entry]]:
        keys = self._cluster.scan(self._keys)
        for start in range(0, len(keys), _PAGE):
            yield from self.get_many(keys[start : start + _PAGE]).items()

    def _keys(self, node: Node) -> list[str]:
        return sorted(
            node.client.get_index(
                node.bucket, '$bucket', '_', timeout=self._timeout_ms
            ).results
        )

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        for field in (UP, DOWN):
            continuation = None
            while True:
                page, continuation = self._cluster.scan(
                    functools.partial(
                        self._page, field, '', HIGHEST, _PAGE, continuation
                    )
                )
                for value, key in page:
                    yield field, value.encode(), key
                if continuation is None:
                    break

    @staticmethod
    def postings_of(terms: Iterable[Term], stamp: int) -> frozenset[Posting]:
        return frozenset(
            (field, value.encode()) for field, value in fields(terms)
        )

    def repair(self, repair: Repair) -> bool:
        """Store an entry anew; what is left of one that is gone, Riak has
        in its index alone and mends itself ("riak admin repair-2i")."""
        if repair.entry is None or len(repair.entry.values) > 1:
            return False
        self.put(
            repair.key,
            repair.entry.values[0],
            repair.entry.token,
            repair.terms,
        )
        return True

    def reset(self) -> None:
        list(
            self._cluster.pool.map(self.delete, self._cluster.scan(self._keys))
        )

    def close(self) -> None:
        cluster = self._clusters.peek()
        if cluster is not None:
            cluster.close()


def open_backend(url: str, **requirements: Any) -> RiakBackend:
    """Open ``riak://host[:8087],host…/[bucket][?type=…&timeout=…&pw=…]``.

    :raises ConfigurationInvalid: the URL is wrong, or the bucket's type
        keeps no siblings
    """
    return RiakBackend(parse(url), bool(requirements.get('read_only')))
