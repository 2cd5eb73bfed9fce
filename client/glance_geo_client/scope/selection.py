# SPDX-License-Identifier: Apache-2.0
"""Resolves a scope expression to sites, taking failed sites into account.

All other functions take a scope that ``resolve`` has returned.
"""

from collections.abc import Callable, Collection, Iterable

from glance_geo_client import errors
from glance_geo_client.scope.grammar import (
    ALL,
    FIRST,
    SPREAD,
    Around,
    Group,
    Scope,
)


def resolve(
    scope: Scope,
    sites: Collection[str],
    expand: Callable[[str | Around], Iterable[str]],
) -> Scope:
    """Replace zones, patterns and ``around()`` terms by the sites they match.

    :param sites: names of all known sites
    :param expand: returns the names of the sites (at least one) that match a
        term
    """
    if not isinstance(scope, Group):
        return scope if scope in sites else Group(ALL, tuple(expand(scope)))
    parts: list[Scope] = []
    for part in scope.parts:
        resolved = resolve(part, sites, expand)
        is_set = isinstance(resolved, Group) and not isinstance(part, Group)
        # "paris % eu-*" spreads over each individual site of the matching
        # zones.
        parts += (
            select_sites(resolved)
            if is_set and scope.operator == SPREAD
            else [resolved]
        )
    return Group(scope.operator, tuple(parts))


def is_met(scope: Scope, failed: Collection[str]) -> bool:
    """Return True if the site selection is satisfied without the failed sites.

    ``|`` requires one of its operands; ``&`` and ``%`` require all of them.
    """
    if not isinstance(scope, Group):
        return scope not in failed
    enough = any if scope.operator == FIRST else all
    return enough(is_met(part, failed) for part in scope.parts)


def _choose_alternatives(scope: Scope, failed: Collection[str]) -> Scope:
    """Replace each ``|`` by its first alternative that is fully available.

    If there is none, use the first alternative that has any working site.
    """
    if not isinstance(scope, Group):
        return scope
    parts = tuple(_choose_alternatives(part, failed) for part in scope.parts)
    if scope.operator != FIRST:
        return Group(scope.operator, parts)
    return max(
        parts,
        key=lambda part: (
            is_met(part, failed),
            any(site not in failed for site in _sites(part)),
        ),
    )


def _sites(scope: Scope) -> list[str]:
    if not isinstance(scope, Group):
        return [str(scope)]
    return list(
        dict.fromkeys(site for part in scope.parts for site in _sites(part))
    )


def _operators(scope: Scope) -> set[str]:
    if not isinstance(scope, Group):
        return set()
    return {scope.operator}.union(*map(_operators, scope.parts))


def select_sites(scope: Scope, failed: Collection[str] = ()) -> list[str]:
    """Return the names of the sites to contact, in the order of the
    expression.

    A failed site is included only if no ``|`` alternative can replace it.
    """
    return _sites(_choose_alternatives(scope, failed))


def is_single(scope: Scope) -> bool:
    """Return True if the expression always selects one site (it has only
    ``|``).
    """
    return _operators(scope) <= {FIRST}


def placement(scope: Scope, failed: Collection[str] = ()) -> dict[str, str]:
    """Convert a site selection to the placement properties of a new image.

    :returns: ``geo_policy`` and ``geo_sites``, or nothing if one site was
        named
    :raises UsageInvalid: the expression mixes ``&`` and ``%``
    """
    decided = _choose_alternatives(scope, failed)
    operators, sites = _operators(decided), _sites(decided)
    if len(operators) > 1:
        raise errors.UsageInvalid(
            'an image is either replicated (&) or spread (%), and the scope '
            'asks for both: use only one of these operators'
        )
    if not operators:
        return {}
    is_spread = SPREAD in operators and len(sites) > 1
    return {
        'geo_policy': 'spread' if is_spread else 'sites',
        'geo_sites': ','.join(sites),
    }
