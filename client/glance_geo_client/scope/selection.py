# SPDX-License-Identifier: Apache-2.0
"""Resolves a scope expression to sites, taking failed sites into account.

The functions after ``resolve`` take a scope that it has returned.
"""

from collections.abc import Callable, Collection, Iterable

from glance_geo_client import errors, site_names
from glance_geo_client.scope.grammar import (
    ALL,
    FIRST,
    SPREAD,
    Around,
    Group,
    Scope,
)


def with_site_names(scope: Scope) -> Scope:
    """Replace the region names in a parsed scope with site names.

    Zone names are unchanged. Patterns are converted to lower case.
    """
    if isinstance(scope, Group):
        return Group(scope.operator, tuple(map(with_site_names, scope.parts)))
    if isinstance(scope, Around):
        return Around(site_names.from_region(scope.centre), scope.rtt_ms)
    if set(scope) & set('*?[]!'):
        return scope.lower()
    return site_names.from_region(scope)


def resolve(
    scope: Scope,
    sites: Collection[str],
    expand: Callable[[str | Around], Iterable[str]],
) -> Scope:
    """Expand the terms of a site selection into plain site names.

    Zone names, glob patterns and ``around(site, time)`` terms (all sites
    within a round-trip time) are replaced by the sites that they match.

    :param scope: the parsed ``--os-scope`` expression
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
    """Return True if enough of the selected sites have not failed.

    :param scope: the parsed ``--os-scope`` expression that selects the sites.
        ``a | b`` requires one of its operands; ``a & b`` and ``a % b`` require
        all of them.
    :param failed: names of the sites that have failed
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
    """Return the sites to contact for a site selection, in its order.

    For ``a | b``, the first alternative without failed sites is chosen. A
    failed site is included only if no alternative can replace it.

    :param scope: the parsed ``--os-scope`` expression
    :param failed: names of the sites that have failed so far
    """
    return _sites(_choose_alternatives(scope, failed))


def is_single(scope: Scope) -> bool:
    """Return True if a site selection always selects exactly one site.

    This is the case for a single site name, and for failover alternatives such
    as ``paris | rennes``.
    """
    return _operators(scope) <= {FIRST}


def placement(scope: Scope, failed: Collection[str] = ()) -> dict[str, str]:
    """Convert a site selection to the placement properties of a new image.

    ``a & b`` requests a replica at each site. ``a % b`` spreads the image data
    over the sites.

    :param failed: names of failed sites, which ``|`` alternatives replace
    :returns: the image properties ``geo_policy`` and ``geo_sites``; empty if a
        single site was named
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
