# SPDX-License-Identifier: Apache-2.0
"""Version vectors of sites: for each incarnation, the last write that was
applied.

An incarnation (see ``core.topology``) that has ended can be *sealed*: all of
its writes that any site has are present, including those after a gap that can
no longer be filled. Its counter then has a flag bit that exceeds every real
counter, so comparing and joining vectors needs no special case.

Once all sites have the same writes of a site's ended incarnations, that site
*prunes* them. A single entry, ``<site>.``, then states up to which
incarnation, in the order of their start, all writes are present.
"""

import hashlib
from collections.abc import Collection, Mapping
from typing import Any

import msgpack

from glance_geo.core.records.record import Context, join
from glance_geo.core.topology import (
    incarnation_order,
    incarnation_site,
    pruned_key,
)

SEALED = 1 << 62
"""Flag bit in the counter of a sealed incarnation. No write has so high a
counter.
"""
PRUNED = 2 * SEALED - 1
"""Counter that a vector returns for a pruned incarnation. It covers all of the
incarnation's writes.
"""


class Vector(Context):
    """A version vector that can summarize a site's old writer IDs.

    A site uses a new writer ID after each boot. To keep the vector short, the
    old IDs whose writes all sites have are replaced by one summary entry per
    site. For such an ID, ``get`` returns ``PRUNED``, a counter that covers
    every write.
    """

    def get(self, name: str, default: Any = None) -> Any:  # type: ignore[override]
        number = super().get(name, default)
        if incarnation_order(name) is None:
            return number
        return PRUNED if self.has_pruned(name) else number

    def has_pruned(self, name: str) -> bool:
        """Return True if a writer ID no longer needs its own vector entry.

        A site uses a new writer ID after each boot. Once all sites have all
        writes of its old IDs, one summary entry replaces their entries.

        :param name: the writer ID
        """
        order = incarnation_order(name)
        return order is not None and order <= super().get(
            pruned_key(incarnation_site(name)), 0
        )

    def compact(self) -> 'Vector':
        """Return a copy of this version vector without redundant entries.

        An old writer ID's entry is redundant if a summary entry for its site
        states that all of its writes are present.
        """
        return Vector(
            {
                name: number
                for name, number in self.items()
                if not self.has_pruned(name)
            }
        )


def is_sealed(number: int) -> bool:
    """Return True if a version vector counter is flagged as final (sealed).

    The flag is a high bit. It means that the counter's writer ID is no longer
    in use, and that all of its writes that any site still has are present.
    """
    return number >= SEALED


def gapless(number: int) -> int:
    """Return the write number in a version vector counter, without its flag.

    A high bit in the counter may flag that its writer will write no more. The
    result is the number up to which all writes are present without a gap.
    """
    return number & ~SEALED


def without_seals(vector: Mapping[str, int]) -> Context:
    """Return a copy of a version vector with plain write numbers only.

    This clears the *sealed* flag, a high bit in the counters of writers that
    have ended and whose surviving writes are all present.
    """
    return Vector({name: gapless(number) for name, number in vector.items()})


def join_vectors(first: Context, second: Mapping[str, int]) -> Vector:
    """Merge two version vectors by taking the maximum of each entry.

    Entries of old writer IDs are dropped if a summary entry for their site
    already covers all their writes.
    """
    return Vector(join(first, second)).compact()


def count_writes_ahead(
    vector: Mapping[str, int], other: Mapping[str, int]
) -> int:
    """Return the number of writes that version vector ``vector`` has and
    ``other`` lacks.
    """
    other_vector = Vector(other)
    return sum(
        max(0, gapless(number) - gapless(other_vector.get(name, 0)))
        for name, number in vector.items() - other_vector.items()
        if name != pruned_key(incarnation_site(name))
    )


def shorten(
    vector: Context, max_entries: int, sites: Collection[str]
) -> Vector:
    """Shorten a version vector that a faulty peer has inflated, so that peers
    accept it.

    Entries of unknown sites are dropped, followed by the oldest entries of the
    sites that have the most. Dropping an entry is safe: its writes are sent
    again.

    :param max_entries: maximum length of the result
    :param sites: names of the known sites
    """
    by_site: dict[str, list[str]] = {}
    for name in sorted(vector, key=lambda name: incarnation_order(name) or 0):
        site = incarnation_site(name)
        if site in sites:
            by_site.setdefault(site, []).append(name)
    per_site = max_entries
    while per_site > 1 and max_entries < sum(
        min(per_site, len(names)) for names in by_site.values()
    ):
        per_site = per_site * 3 // 4
    retained = [
        name for names in by_site.values() for name in names[-per_site:]
    ]
    return Vector({name: vector[name] for name in retained[:max_entries]})


def digest(vector: Mapping[str, int]) -> bytes:
    """Return a 16-byte hash of a version vector, ignoring entries of 0."""
    entries = sorted(entry for entry in vector.items() if entry[1])
    return hashlib.blake2b(msgpack.packb(entries), digest_size=16).digest()


def difference(
    vector: Mapping[str, int], base: Mapping[str, int]
) -> dict[str, int]:
    """Return the entries in which a version vector differs from ``base``.

    An entry that only ``base`` has is returned as 0. :func:`apply_difference`
    restores the vector.
    """
    if vector == base:
        return {}  # the common case
    # Compare the literal entries, without the special lookup of pruned
    # incarnations.
    vector, base = dict(vector), dict(base)
    # Usually few of hundreds of entries differ, and a set operation finds them
    # quickly.
    return {
        name: vector.get(name, 0)
        for name, _ in vector.items() ^ base.items()
        if vector.get(name, 0) != base.get(name, 0)
    }


def apply_difference(
    base: Mapping[str, int], difference: Mapping[str, int]
) -> Context:
    """Reconstruct a delta-encoded version vector.

    :param base: the vector against which the delta was computed
    :param difference: the entries that differ from ``base``; a value of 0
        removes the entry
    """
    if not difference and 0 not in base.values():
        return Vector(base)  # the common case
    return Vector(
        {
            name: number
            for name, number in {**base, **difference}.items()
            if number
        }
    )


def ended_incarnations(vector: Mapping[str, int]) -> dict[str, Context]:
    """Return the version vector entries of writer IDs no longer in use.

    A site uses a new writer ID (*incarnation*) after each boot. The result has
    the IDs that are older than their site's latest one and still have their
    own entry.

    :returns: the entries grouped by site name; sites without any are omitted
    """
    by_site: dict[str, dict[str, int]] = {}
    for name in vector:
        order = incarnation_order(name)
        if order is not None:
            by_site.setdefault(incarnation_site(name), {})[name] = order
    return {
        site: {name: vector[name] for name in orders if orders[name] < last}
        for site, orders in by_site.items()
        if min(orders.values()) < (last := max(orders.values()))
    }
