# SPDX-License-Identifier: Apache-2.0
"""A model of a Riak cluster: replicas on a ring, quorums, handoff and indexes.

It follows the Riak KV documentation and the recorded answers of a real cluster
(``transcripts.py``): quorums are sloppy, ``pr`` and ``pw`` are checked before
anything is sent, and secondary indexes are read from one replica. Where the
order of responses matters, the model picks the worst: fallback nodes respond
first, and the primaries rotate.
"""

import collections
import functools
import hashlib
import heapq
import itertools
import random
import time
from dataclasses import dataclass, field

from sortedcontainers import SortedList

COPIES = 3
MAX_SIBLINGS = 100
TOMBSTONE_SECONDS = 3.0
DETECTION_SECONDS = 70.0
"""Time until the nodes notice a network partition."""
KEY_INDEXES = (b'$bucket', b'$key')
TYPES = {
    b'default': {'allow_mult': False, 'dvv': False},
    b'glance_geo': {'allow_mult': True, 'dvv': True},
    b'old': {'allow_mult': True, 'dvv': False},
    b'last': {'allow_mult': False, 'dvv': True},
}


class Refused(Exception):
    """An error response of a node."""


@dataclass
class Siblings:
    """The state of a key on one replica: values by dot, and their version
    vector.
    """

    values: dict = field(default_factory=dict)  # (replica, count) -> content
    seen: dict = field(default_factory=dict)  # replica -> count

    def put(self, replica, context, content, properties):
        covers = all(context.get(r, 0) >= n for r, n in self.seen.items())
        if not properties['allow_mult'] or (covers and not properties['dvv']):
            self.values = {}
        elif properties['dvv']:
            self.values = {
                dot: value
                for dot, value in self.values.items()
                if context.get(dot[0], 0) < dot[1]
            }
        for name, count in context.items():
            self.seen[name] = max(self.seen.get(name, 0), count)
        self.seen[replica] = self.seen.get(replica, 0) + 1
        self.values[replica, self.seen[replica]] = content

    def merged(self, other):
        values = {
            dot: value
            for one, two in ((self, other), (other, self))
            for dot, value in one.values.items()
            if dot in two.values or two.seen.get(dot[0], 0) < dot[1]
        }
        return Siblings(
            values,
            {
                name: max(self.seen.get(name, 0), other.seen.get(name, 0))
                for name in self.seen.keys() | other.seen.keys()
            },
        )

    def is_deleted(self):
        return all(content.deleted for content in self.values.values())

    def is_gone(self, now):
        """Return True if Riak has removed the key's tombstones by now."""
        return all(
            content.deleted and content.last_mod < now - TOMBSTONE_SECONDS
            for content in self.values.values()
        )


@functools.lru_cache(100_000)
def _place(address):
    """Return the ring position of a key, as a number below 256."""
    return hashlib.sha1(repr(address).encode()).digest()[0]  # noqa: S324


class Replica:
    """One node's copy of a partition, with its sorted index entries."""

    def __init__(self, first):
        self.objects = {}  # (type, bucket, key) -> Siblings
        self._first = first
        # (type, bucket, first partition, field, value, key)
        self._postings = SortedList()

    def put(self, address, stored):
        before, now = (
            self._postings_of(address, siblings)
            for siblings in (self.objects.get(address), stored)
        )
        self.objects[address] = stored
        for posting in before - now:
            self._postings.remove(posting)
        self._postings.update(now - before)

    def _postings_of(self, address, siblings):
        contents = siblings.values.values() if siblings else ()
        kind, bucket, key = address
        entries = {entry for content in contents for entry in content.indexes}
        if contents:  # tombstones are listed too
            entries.add((b'$key', key))
        return {
            (kind, bucket, self._first(address), name, value, key)
            for name, value in entries
        }

    def entries(self, index, low, high, now):
        """Yield (value, key) from one value to another.

        :param index: (type, bucket, first partition, field)
        """
        for *_, value, key in self._postings.irange(
            (*index, low), (*index, high + b'\0'), (True, False)
        ):
            if not self.objects[(*index[:2], key)].is_gone(now):
                yield value, key


class Ring:
    """Numbered nodes that hold partitions as primaries or fallbacks.

    ``killed`` nodes are known to be down. ``hung`` nodes appear to be up but
    never respond. ``partitioned`` nodes cannot reach the rest; see also
    ``partition``. While ``drops_messages`` is true, a put reaches only the
    replicas that it waits for: Riak sends it to all replicas but does not
    confirm delivery. ``bitcask`` nodes have no secondary indexes.
    """

    def __init__(self, nodes):
        self.nodes = nodes
        self.partitions = 4 * nodes  # so that no node has one twice
        self.killed = set()
        self.hung = set()
        self.partitioned = set()
        self.bitcask = set()
        self.drops_messages = False
        self._detected_at = 0.0
        self._skipped = 0.0
        self.properties = {}  # (type, bucket) -> overrides
        self._stores = [
            collections.defaultdict(functools.partial(Replica, self._first))
            for _ in range(nodes)
        ]
        self._turn = itertools.count()
        self._plans = random.Random(0)

    def now(self):
        return time.time() + self._skipped

    def advance(self, seconds):
        """Move the cluster's clock forward without waiting."""
        self._skipped += seconds

    def partition(self, *nodes):
        """Begin a network partition as a real one begins.

        Each side considers the other side hung for ``DETECTION_SECONDS``.
        Assigning ``partitioned`` instead gives a partition that is already
        detected.
        """
        self.partitioned = set(nodes)
        self._detected_at = self.now() + DETECTION_SECONDS

    def _is_connected(self, one, other):
        return (one in self.partitioned) == (other in self.partitioned)

    def _sees(self, one, other):
        """Return True if ``one`` considers ``other`` to be up."""
        return other not in self.killed and (
            self._is_connected(one, other) or self.now() < self._detected_at
        )

    def _responds(self, one, other):
        return other not in self.hung and self._is_connected(one, other)

    def properties_of(self, kind, bucket):
        if kind not in TYPES:
            raise Refused('no_type')
        return {
            'n_val': COPIES,
            **TYPES[kind],
            **self.properties.get((kind, bucket), {}),
        }

    def _first(self, address):
        return _place(address) % self.partitions

    def owners(self, address):
        """Return (partition, node) for each primary replica of a key."""
        return self._preference_list(self._first(address), *address[:2])

    def _preference_list(self, first, kind, bucket):
        return [
            ((first + n) % self.partitions, (first + n) % self.nodes)
            for n in range(self.properties_of(kind, bucket)['n_val'])
        ]

    def _replicas(self, node, address):
        """Return (partition, node, is primary) for each replica of a key."""
        owners = self.owners(address)
        fallbacks = [
            other
            for _, last in owners[-1:]
            for n in range(1, self.nodes + 1)
            if self._sees(node, other := (last + n) % self.nodes)
            and other not in {owner for _, owner in owners}
        ]
        fallbacks = fallbacks or [node]
        next_fallback = itertools.cycle(fallbacks)
        return [
            (partition, owner, True)
            if self._sees(node, owner)
            else (partition, next(next_fallback), False)
            for partition, owner in owners
        ]

    def _quorum(self, node, address, owners_needed, needed, name):
        replicas = self._replicas(node, address)
        owners = sum(owner for *_, owner in replicas)
        if owners < owners_needed:
            raise Refused(
                f'{{p{name}_val_unsatisfied,{owners_needed},{owners}}}'
            )
        turn = next(self._turn) % len(replicas)
        answering = sorted(
            (
                candidate
                for candidate in replicas[turn:] + replicas[:turn]
                if self._responds(node, candidate[1])
            ),
            key=lambda candidate: candidate[2],
        )  # fallbacks first
        answered = [
            candidate
            for number, candidate in enumerate(answering)
            if number < needed
            or sum(owner for *_, owner in answering[:number]) < owners_needed
        ]
        enough = (
            len(answered) >= needed
            and sum(owner for *_, owner in answered) >= owners_needed
        )
        return answered if self.drops_messages else answering, answered, enough

    def get(self, node, address, r, pr):
        answering, answered, enough = self._quorum(node, address, pr, r, 'r')
        if not enough:
            raise Refused('timeout')
        siblings = Siblings()
        for partition, host, _ in answered:
            siblings = siblings.merged(
                self._siblings_at(host, partition, address)
            )
        if not siblings.is_gone(self.now()):
            self._replicate(answering, address, siblings)  # read repair
        return siblings

    def put(self, node, address, context, content, w, pw):
        properties = self.properties_of(*address[:2])
        answering, answered, enough = self._quorum(node, address, pw, w, 'w')
        if answered:
            # The receiving node coordinates if it has a replica, even as a
            # fallback.
            partition, host, _ = next(
                (candidate for candidate in answered if candidate[1] == node),
                answered[0],
            )
            siblings = self._siblings_at(host, partition, address)
            if siblings.values and siblings.is_gone(self.now()):
                siblings = Siblings(seen=dict(siblings.seen))
            # A replica without the key uses a new actor ID, because it may
            # have lost its counter ("per key actor epochs").
            name = next(
                (
                    name
                    for name in siblings.seen
                    if name.startswith(f'{host}/{partition}/')
                ),
                f'{host}/{partition}/{next(self._turn)}',
            )
            siblings = siblings.merged(Siblings())
            siblings.put(name, context, content, properties)
            if len(siblings.values) > MAX_SIBLINGS:
                raise Refused(f'{{too_many_siblings,{len(siblings.values)}}}')
            self._replicate(answering, address, siblings)
        if not enough:
            # Partial writes are not rolled back.
            raise Refused('timeout')
        return siblings

    def _siblings_at(self, node, partition, address):
        return self._stores[node][partition].objects.get(address) or Siblings()

    def _replicate(self, replicas, address, siblings):
        for partition, host, _ in replicas:
            replica = self._stores[host][partition]
            present = replica.objects.get(address)
            replica.put(
                address, siblings.merged(present) if present else siblings
            )

    def wipe(self, node):
        """Discard the data of a node, as a new disk does."""
        self._stores[node].clear()

    def hand_off(self):
        """Move the data of fallback nodes to the primaries that are
        reachable.
        """
        for node in range(self.nodes):
            for partition in list(self._stores[node]):
                owner = partition % self.nodes
                if (
                    owner != node
                    and owner not in self.killed
                    and self._is_connected(node, owner)
                ):
                    moved = self._stores[node].pop(partition).objects
                    for address, stored in moved.items():
                        self._replicate(
                            [(partition, owner, True)], address, stored
                        )

    def coverage(self, node, kind, bucket, name, low, high):
        """Return sorted (value, key) pairs from one replica per partition,
        like an index query.
        """
        if kind not in TYPES:
            raise Refused('timeout')
        name = b'$key' if name in KEY_INDEXES else name
        turn = self._plans.getrandbits(32)  # Riak uses a random request ID
        parts = []
        for first in range(self.partitions):
            seen = [
                candidate
                for candidate in self._preference_list(first, kind, bucket)
                if self._sees(node, candidate[1])
            ]
            if not seen:
                raise Refused('insufficient_vnodes_available')
            partition, host = seen[turn % len(seen)]
            if not self._responds(node, host):
                raise Refused('timeout')
            if host in self.bitcask:
                raise Refused(
                    '{error,{indexes_not_supported,riak_kv_bitcask_backend}}'
                )
            parts.append(
                self._stores[host][partition].entries(
                    (kind, bucket, first, name), low, high, self.now()
                )
            )
        return heapq.merge(*parts)
