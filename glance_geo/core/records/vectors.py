# SPDX-License-Identifier: Apache-2.0
"""Vectors of sites: for each incarnation, up to where its writes are there.

An incarnation that ended may be *closed*: all that any site has of it is
there, also what lies beyond a gap that nobody can fill any more. Its number
then carries a mark that is above the number of any write, so that whoever
compares or joins vectors needs to know nothing of it.

A site begins an incarnation with each boot. Once all sites have the same of
those that ended, it declares them *settled*: one entry, ``<site>.``, says up
to which of them, in the order in which they began, everything is there.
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

CLOSED = 1 << 62
"""The mark. No write has such a number."""
SETTLED = 2 * CLOSED - 1
"""What a vector says of an incarnation that is settled: all is there, however
many writes there were."""


class Vector(Context):
    """A vector of a site: what is settled in it can be asked for, too."""

    def get(self, name: str, default: Any = None) -> Any:  # type: ignore[override]
        number = super().get(name, default)
        if incarnation_order(name) is None:
            return number
        return SETTLED if self.has_settled(name) else number

    def has_settled(self, name: str) -> bool:
        """Say whether an incarnation is among those that are settled."""
        order = incarnation_order(name)
        return order is not None and order <= super().get(
            pruned_key(incarnation_site(name)), 0
        )

    def compact(self) -> 'Vector':
        """Return the same without entries that say nothing more."""
        return Vector(
            {
                name: number
                for name, number in self.items()
                if not self.has_settled(name)
            }
        )


def is_closed(number: int) -> bool:
    """Say whether a number of a vector carries the mark."""
    return number >= CLOSED


def gapless(number: int) -> int:
    """Return up to where the writes themselves are there, without a gap."""
    return number & ~CLOSED


def without_marks(vector: Mapping[str, int]) -> Context:
    """Return a vector as if nothing were closed."""
    return Vector({name: gapless(number) for name, number in vector.items()})


def joined(mine: Context, theirs: Mapping[str, int]) -> Vector:
    """Return the least vector that has seen what either has seen."""
    return Vector(join(mine, theirs)).compact()


def lead(vector: Mapping[str, int], other: Mapping[str, int]) -> int:
    """Return how many writes a vector has seen that another has not."""
    theirs = Vector(other)
    return sum(
        max(0, gapless(number) - gapless(theirs.get(name, 0)))
        for name, number in vector.items() - theirs.items()
        if name != pruned_key(incarnation_site(name))
    )


def shortened(vector: Context, most: int, sites: Collection[str]) -> Vector:
    """Return a vector without what somebody made up: nobody would take one
    that is too long. What it leaves out is sent again, which is no harm.

    :param most: entries
    :param sites: those that are known: entries of others go first, then the
        oldest ones of sites that have many
    """
    by_site: dict[str, list[str]] = {}
    for name in sorted(vector, key=lambda name: incarnation_order(name) or 0):
        site = incarnation_site(name)
        if site in sites:
            by_site.setdefault(site, []).append(name)
    each = most
    while each > 1 and most < sum(
        min(each, len(names)) for names in by_site.values()
    ):
        each = each * 3 // 4
    kept = [name for names in by_site.values() for name in names[-each:]]
    return Vector({name: vector[name] for name in kept[:most]})


def digest(vector: Mapping[str, int]) -> bytes:
    """Return 16 bytes that two vectors share if they are equal.

    An entry of 0 says as much as none.
    """
    entries = sorted(entry for entry in vector.items() if entry[1])
    return hashlib.blake2b(msgpack.packb(entries), digest_size=16).digest()


def difference(
    vector: Mapping[str, int], base: Mapping[str, int]
) -> dict[str, int]:
    """Return the entries by which a vector differs from another one; 0 for
    those that it does not have."""
    if vector == base:
        return {}  # as mostly
    # As they are written, not what they say of what is settled.
    vector, base = dict(vector), dict(base)
    # Of hundreds mostly few differ: those are found without a loop.
    return {
        name: vector.get(name, 0)
        for name, _ in vector.items() ^ base.items()
        if vector.get(name, 0) != base.get(name, 0)
    }


def applied(base: Mapping[str, int], difference: Mapping[str, int]) -> Context:
    """Return the vector that differs so from another one."""
    if not difference and 0 not in base.values():
        return Vector(base)  # as mostly
    return Vector(
        {
            name: number
            for name, number in {**base, **difference}.items()
            if number
        }
    )


def ended(vector: Mapping[str, int]) -> dict[str, Context]:
    """Return, for each site, what a vector tells of the incarnations that
    began before its last one, and are not settled; no site without such."""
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
