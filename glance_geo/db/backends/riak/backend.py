# SPDX-License-Identifier: Apache-2.0
"""Metadata backend for a Riak KV cluster that spans all sites.

The bucket type must keep siblings (``allow_mult``) with dotted version
vectors, and Riak's storage must support secondary indexes (leveldb or
leveled). Every put carries the causal context of the preceding read.
Concurrent values are returned to the caller, which merges them in the same way
as records from other sites.
"""

import contextlib
import dataclasses
import functools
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
from glance_geo.db.backends import server_url
from glance_geo.db.backends.riak import startup
from glance_geo.db.backends.riak.address import RiakAddress, parse
from glance_geo.db.backends.riak.nodes import (
    CONCURRENCY,
    RiakNode,
    RiakNodePool,
    riak,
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
_SCRATCH_PASSES = 3
_VALUES_AT_ONCE = 100
# A key query reads a random one of the three replicas of each partition, which
# a client can neither select nor identify. 32 queries all overlook a key that
# two replicas have with a probability of 3 ** -32, or 5e-16. If only one
# replica has the key, the probability is 2e-6.
_KEY_ROUNDS = 8
# The key queries that run concurrently. All rounds together make the 32.
_QUERIES_PER_ROUND = 4


class RiakBackend(MetadataBackend):
    """Stores metadata in one Riak bucket, through any node of the cluster."""

    traits = frozenset(
        (Trait.SIBLINGS, Trait.DURABLE, Trait.REPLICATES, Trait.SHARED)
    )

    def __init__(self, address: RiakAddress, read_only: bool = False):
        self._timeout_ms = int(address.timeout * 1000)
        self._clusters = forks.PerProcess(
            functools.partial(
                RiakNodePool,
                address.hosts,
                address.timeout,
                address.bucket_type,
                address.bucket,
                address.login,
            )
        )
        self._quorum = address.quorum
        if not read_only:
            startup.check(self._cluster, address)

    @property
    def _cluster(self) -> RiakNodePool:
        return self._clusters.get()

    # -- the interface ----------------------------------------------------
    def _entry(self, stored: Any) -> Entry | None:
        values = tuple(
            dict.fromkeys(
                bytes(sibling.encoded_data)
                for sibling in stored.siblings
                if sibling.exists
            )
        )
        if not values or stored.vclock is None:
            return None
        # Equal siblings count as one value; the next put merges them.
        return Entry(values, 0, stored.vclock.encode('binary'))

    def get(self, key: str) -> Entry | None:
        return self._cluster.call(
            lambda node: self._entry(self._read(node, key))
        )

    def _read(self, node: RiakNode, key: str, **quorum: Any) -> Any:
        # Avoid bucket.get(), which first requests the bucket type's
        # properties.
        return riak.RiakObject(node.client, node.bucket, key).reload(
            timeout=self._timeout_ms,
            **self._quorum_options('r', 'pr') | quorum,
        )

    def _quorum_options(self, *names: str) -> dict[str, Any]:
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

    def get_confirmed(self, keys: Sequence[str]) -> dict[str, Entry]:
        if self._quorum['pr']:
            return self.get_many(keys)

        # With pr=0, fallback nodes report existing keys as missing.
        def read(key: str) -> Entry | None:
            return self._cluster.call(
                lambda node: self._entry(self._read(node, key, pr=1))
            )

        return {key: entry for key in keys if (entry := read(key))}

    def get_available(
        self, keys: Sequence[str], allow_stale: bool = False
    ) -> tuple[dict[str, Entry], dict[str, errors.BackendUnavailable]]:
        # The larger side of a partition has a primary replica of most keys.
        quorum = {'pr': 1} if allow_stale and self._quorum['pr'] else {}

        def read(key: str) -> Entry | errors.BackendUnavailable | None:
            try:
                return self._cluster.read_optional(
                    key,
                    lambda node: self._entry(self._read(node, key, **quorum)),
                )
            except errors.BackendUnavailable as error:
                return error

        apply = map if len(keys) < 2 else self._cluster.pool.map
        entries, failures = {}, {}
        for key, result in zip(keys, apply(read, keys), strict=True):
            if isinstance(result, Entry):
                entries[key] = result
            elif result is not None:
                failures[key] = result
        return entries, failures

    def propagate(self, keys: Sequence[str]) -> list[str]:
        """Trigger Riak's read repair by reading each key from all its primary
        nodes.

        Stops at the first batch with a failure, since a node is probably down.

        :returns: the keys that are not yet confirmed on all their nodes
        """
        remaining = list(keys)
        while remaining:
            batch = remaining[:CONCURRENCY]
            failed = [
                key
                for key, done in zip(
                    batch,
                    self._cluster.pool.map(self._reaches_all, batch),
                    strict=True,
                )
                if not done
            ]
            remaining = remaining[CONCURRENCY:] + failed
            if failed:
                break
        return remaining

    def _reaches_all(self, key: str) -> bool:
        try:
            self._read_all_replicas(key, 1)
        except errors.BackendUnavailable:
            return False
        return True

    def _read_all_replicas(self, key: str, at_most: int = 0) -> Entry | None:
        """Read a key from all its primary replicas, which repairs them.

        :param at_most: maximum number of nodes to ask; 0 for all
        """
        return self._cluster.call(
            lambda node: self._entry(
                self._read(node, key, r='all', pr='all', notfound_ok=True)
            ),
            at_most,
        )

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

        def store(node: RiakNode) -> Entry | None:
            stored = riak.RiakObject(node.client, node.bucket, key)
            if token is not None:
                stored.vclock = riak.riak_object.VClock(token, 'binary')
            stored.content_type = 'application/octet-stream'
            stored.encoded_data = value
            stored.indexes = indexes
            stored.store(
                return_body=True,
                timeout=self._timeout_ms,
                **self._quorum_options('w', 'dw', 'pw'),
            )
            return self._entry(stored)

        current = self._cluster.call(store)
        return PutResult(
            0, current if current and current.values != (value,) else None
        )

    def delete(self, key: str, token: Any = None) -> None:
        def remove(node: RiakNode) -> None:
            if token is None:
                stored = self._read(node, key)
                if not stored.exists:
                    return
            else:
                # A write made after the token was read survives as a sibling.
                stored = riak.RiakObject(node.client, node.bucket, key)
                stored.vclock = riak.riak_object.VClock(token, 'binary')
            stored.delete(
                timeout=self._timeout_ms,
                **self._quorum_options('r', 'pr', 'w', 'dw', 'pw'),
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

    def fetch_many(
        self, ranges: Sequence[Range]
    ) -> list[list[tuple[bytes, str, Entry]]]:
        scans, _ = self.scan_and_get(ranges)
        entries = self.get_many(
            list(dict.fromkeys(key for scan in scans for _, key in scan))
        )
        return [
            self._full_page(range, scan, entries)
            for range, scan in zip(ranges, scans, strict=True)
        ]

    def _full_page(
        self, range: Range, scan: list[Position], entries: dict[str, Entry]
    ) -> list[tuple[bytes, str, Entry]]:
        """Join a scan with its entries, and scan further if some are absent.

        An outdated replica can list a key that does not exist, and callers
        take a short page for the end of the range.
        """
        size = limit = range.limit
        while True:
            page = [
                (t, key, entries[key]) for t, key in scan if key in entries
            ]
            if not limit or len(scan) != size or len(page) >= limit:
                return page[:limit]
            size = 2 * len(scan)
            scan = self._positions(dataclasses.replace(range, limit=size))
            entries = entries | self.get_many(
                [key for _, key in scan if key not in entries]
            )

    def _positions(self, range: Range) -> list[Position]:
        first, last = bounds(
            range.index, range.start, range.stop, range.reverse
        )
        field = DOWN if range.reverse else UP
        positions: list[Position] = []
        continuation = None
        while range.limit is None or len(positions) < range.limit:
            size = (
                _PAGE
                if range.limit is None
                else min(_PAGE, range.limit - len(positions))
            )
            pairs, continuation = self._cluster.scan(
                functools.partial(
                    self._page, field, first, last, size, continuation
                )
            )
            positions += [
                (term_of(value, range.reverse), key) for value, key in pairs
            ]
            if continuation is None:
                break
        return positions

    def _page(
        self,
        field: str,
        first: str,
        last: str | None,
        size: int,
        continuation: Any,
        node: RiakNode,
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

    # -- index consistency checks --
    def entries(self) -> Iterator[tuple[str, Entry]]:
        try:
            keys = self._all_keys()
            for start in range(0, len(keys), _VALUES_AT_ONCE):
                batch = keys[start : start + _VALUES_AT_ONCE]
                found = self._cluster.pool.map(self._read_all_replicas, batch)
                for key, entry in zip(batch, found, strict=True):
                    if entry is not None:
                        yield key, entry
        except errors.BackendUnavailable as error:
            raise errors.BackendUnavailable(
                'cannot read all records, because that requires every Riak '
                'node. Find the missing node with "riak admin cluster '
                'status", start or replace it, and try again. '
                f'{error}'
            ) from error

    def _all_keys(self) -> list[str]:
        """Return the keys of all replicas, including recently deleted keys.

        :raises BackendUnavailable: a Riak node is missing
        """
        pool, keys = self._cluster.pool, set[str]()
        for turn in range(_KEY_ROUNDS):
            # Riak leaves a node that is down out of a query, without an error.
            # Reads of absent keys, of three nodes each, look for such a node.
            probes = [f'probe/{turn}/{n}' for n in range(CONCURRENCY)]
            list(pool.map(self._read_all_replicas, probes))
            for pages in pool.map(
                lambda _: list(self._key_pages()), range(_QUERIES_PER_ROUND)
            ):
                keys.update(*pages)
        return sorted(keys)

    def _key_pages(self) -> Iterator[list[str]]:
        """Yield the bucket's keys, including recently deleted ones."""
        return self._pages('$bucket', '_', None)

    def _pages(
        self, field: str, first: str, last: str | None
    ) -> Iterator[list]:
        """Yield the results of an index query, with one request and one
        timeout for each page.
        """
        continuation = None
        while True:
            page, continuation = self._cluster.scan(
                functools.partial(
                    self._page, field, first, last, _PAGE, continuation
                )
            )
            yield page
            if continuation is None:
                return

    def postings(self) -> Iterator[tuple[str, bytes, str]]:
        for field in (UP, DOWN):
            for page in self._pages(field, '', HIGHEST):
                for value, key in page:
                    yield field, value.encode(), key

    @staticmethod
    def postings_of(terms: Iterable[Term], stamp: int) -> frozenset[Posting]:
        return frozenset(
            (field, value.encode()) for field, value in fields(terms)
        )

    def repair(self, repair: Repair) -> bool:
        """Repair an entry's secondary index values by rewriting the entry.

        :param repair: the entry as it was read, and the index values that it
            should have
        :returns: False if the entry has siblings (concurrent values) or no
            longer exists. Only ``riak admin repair-2i`` removes the index
            values of a deleted entry.
        """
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
        for keys in self._key_pages():
            list(self._cluster.pool.map(self.delete, keys))

    def close(self) -> None:
        cluster = self._clusters.peek()
        if cluster is not None:
            cluster.close()


def check_url(url: str, node: str | None) -> None:
    """Raise ``ConfigurationInvalid`` if a URL is malformed."""
    parse(url)


def open_backend(url: str, **requirements: Any) -> RiakBackend:
    """Open
    ``riak://[user[:password]@]host[:8087],host.../[bucket][?options]``.

    :raises ConfigurationInvalid: the URL is invalid, TLS or the login fails, a
        permission is missing, or a setting of the cluster cannot work
    """
    try:
        return RiakBackend(parse(url), bool(requirements.get('read_only')))
    except errors.BackendRefused as error:
        raise errors.ConfigurationInvalid(
            f'metadata_backend: {error}'
        ) from error


@contextlib.contextmanager
def scratch_url(url: str, name: str) -> Iterator[str]:
    """Yield a URL for a new bucket of the same type, and empty it afterwards.

    Riak stores nothing for an empty bucket that has its type's properties.
    """
    path = f'/{parse(url).bucket}.{name}'
    scratch = server_url.with_path(url, path)
    with contextlib.closing(open_backend(scratch)) as backend:
        try:
            yield scratch
        finally:
            # A key scan reads one replica, which can lack a recent write.
            for _ in range(_SCRATCH_PASSES):
                backend.reset()
