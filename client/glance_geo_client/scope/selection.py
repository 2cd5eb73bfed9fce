# SPDX-License-Identifier: Apache-2.0
"""Which sites a scope means, also when some of them fail; pure.

All functions but ``resolve`` take a scope that it has returned.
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
    """Return a scope in which every term is the name of a site.

    :param expand: returns the sites of a zone, a pattern or a distance: at
        least one
    """
    if not isinstance(scope, Group):
        return scope if scope in sites else Group(ALL, tuple(expand(scope)))
    parts: list[Scope] = []
    for part in scope.parts:
        its = resolve(part, sites, expand)
        is_set = isinstance(its, Group) and not isinstance(part, Group)
        # "paris % eu-*" spreads over each site of the zones.
        parts += chosen(its) if is_set and scope.operator == SPREAD else [its]
    return Group(scope.operator, tuple(parts))


def is_met(scope: Scope, failed: Collection[str]) -> bool:
    """Say whether a scope can do without some sites."""
    if not isinstance(scope, Group):
        return scope not in failed
    enough = any if scope.operator == FIRST else all
    return enough(is_met(part, failed) for part in scope.parts)


def _decided(scope: Scope, failed: Collection[str]) -> Scope:
    """Return a scope in which each ``|`` is replaced by its first alternative
    that is whole; without one, by the first of which something is left."""
    if not isinstance(scope, Group):
        return scope
    parts = tuple(_decided(part, failed) for part in scope.parts)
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


def chosen(scope: Scope, failed: Collection[str] = ()) -> list[str]:
    """Return the sites to use, in the scope's order; among them those that
    have failed, and that no other can stand in for."""
    return _sites(_decided(scope, failed))


def is_single(scope: Scope) -> bool:
    """Say whether a scope means one site, whichever sites there are."""
    return _operators(scope) <= {FIRST}


def placement(scope: Scope, failed: Collection[str] = ()) -> dict[str, str]:
    """Return the properties of an image that is created with a scope.

    :raises UsageInvalid: no placement is what the scope says
    """
    decided = _decided(scope, failed)
    operators, sites = _operators(decided), _sites(decided)
    if len(operators) > 1:
        raise errors.UsageInvalid(
            'an image is either copied (&) or spread (%), and the scope asks '
            'for both: use one of them'
        )
    if not operators:
        return {}
    is_spread = SPREAD in operators and len(sites) > 1
    return {
        'geo_policy': 'spread' if is_spread else 'sites',
        'geo_sites': ','.join(sites),
    }
