# SPDX-License-Identifier: Apache-2.0
"""Placement: where an image's bits should be, and why. A pure function.

The policy travels with the image, as its properties ``geo_policy``,
``geo_sites``, ``geo_replicas``, ``geo_zones`` and ``geo_fill``. With
``geo_policy=replicas`` a record says which sites were chosen.
"""

import dataclasses
import fnmatch
from collections.abc import Iterable, Mapping

from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard

PREFIX = 'geo_'
"""Properties that begin so are ours: users set those of placement alone."""
PROPERTIES = (
    'geo_policy',
    'geo_sites',
    'geo_replicas',
    'geo_zones',
    'geo_fill',
    'geo_materialize',
)
COPIES, SPREAD = 'replicas', 'spread'
POLICIES = ('on-demand', 'local', 'sites', 'everywhere', COPIES, SPREAD)
AT_SEVERAL = ('sites', 'everywhere', COPIES, SPREAD)
"""With these, several sites should have an image."""
CHOSEN = (COPIES, SPREAD)
"""With these, a record says which sites should have it."""
DEFAULT_POLICY = 'on-demand'
DEFAULT_COPIES = 2
"""Copies of an image, or of each chunk of one that is spread: where one site
is lost, the image is not."""
MOST_COPIES = 64
ZONES_LENGTH = 2048
"""Characters that ``geo_zones`` may have: each site is compared with each
pattern, again and again."""
# It has an empty range, which no name matches.
_NOWHERE = '[z-a]'
FILLS = ('never', 'read', 'always')
"""When the rest of an image comes to a site that does not have to have it:
never; after somebody began to read all of it, and broke off; after any read,
also one of a part, as a guest makes that boots from it."""
DEFAULT_FILL = 'never'


@dataclasses.dataclass(frozen=True)
class Decision:
    """Decision on whether one site should hold one image.

    :ivar wanted: the agent there pulls the image, and keeps it
    :ivar allowed: the bits may come to that site at all
    :ivar why: one sentence for the operator
    :ivar share: what the site keeps, if that is not all
    """

    wanted: bool
    allowed: bool
    why: str
    share: Shard | None = None

    @property
    def verdict(self) -> str:
        """The decision in a word: ``required``, ``allowed`` or ``excluded``."""
        if self.wanted:
            return 'required'
        return 'allowed' if self.allowed else 'excluded'


def parse_list(value: str | None) -> list[str]:
    """Return the names in ``geo_sites``, or the patterns in ``geo_zones``."""
    return [name.strip() for name in (value or '').split(',') if name.strip()]


def zones_of(properties: Mapping[str, str]) -> list[str]:
    """Return the patterns in ``geo_zones``; none: there is no such rule.

    A value that users may not write, and that came by another way, lets no
    site have the bits.
    """
    value = properties.get('geo_zones')
    if not value:
        return []
    found = parse_list(value) if len(value) <= ZONES_LENGTH else []
    return found or [_NOWHERE]


def copies_of(value: str | None) -> int | None:
    """Return how many copies ``geo_replicas`` asks for; None: no such number."""
    if not value:
        return DEFAULT_COPIES
    is_number = value.isascii() and value.isdigit() and len(value) < 4
    return int(value) if is_number and 0 < int(value) <= MOST_COPIES else None


def is_within(patterns: Iterable[str], site: str, zone: str = '') -> bool:
    """Say whether ``geo_zones`` lets a site have an image's bits.

    :param patterns: of names of zones or of sites; none: every site may
    :param zone: the site's; '': it has none, or it is not known
    """
    patterns = list(patterns)
    return not patterns or any(
        fnmatch.fnmatchcase(name, pattern)
        for pattern in patterns
        for name in {site, zone or site}
    )


def misspelt(
    properties: Mapping[str, str | None], sites: Mapping[str, str]
) -> str | None:
    """Check the placement properties that a user sets.

    :param properties: those that are new, or have another value
    :param sites: all that are known -> their zones; with one alone it can't
        be told whether another is one
    :returns: what to tell the user; None if nothing is
    """
    for name, value in properties.items():
        if name.startswith(PREFIX) and name not in PROPERTIES:
            return (
                f'there is no property {name}: names that begin with '
                f'{PREFIX} are kept for placement '
                f'({", ".join(PROPERTIES)})'
            )
        wrong = _wrong(name, value, sites) if value else None
        if wrong is not None:
            return wrong
    return None


_CHOICES = {'geo_policy': POLICIES, 'geo_fill': FILLS}


def _wrong(name: str, value: str, sites: Mapping[str, str]) -> str | None:
    """Return what to tell who gives a property a value; see ``misspelt``."""
    choices = _CHOICES.get(name)
    if choices and value not in choices:
        return f'{name}={value} is unknown: use one of {", ".join(choices)}'
    if name == 'geo_replicas' and copies_of(value) is None:
        return f'geo_replicas={value} is no number from 1 to {MOST_COPIES}'
    if name == 'geo_zones' and not parse_list(value):
        return 'geo_zones names no zone: remove it if all may have the bits'
    if name == 'geo_zones' and len(value) > ZONES_LENGTH:
        return (
            f'geo_zones has {len(value)} characters, and may have '
            f'{ZONES_LENGTH}: use patterns, such as eu-*'
        )
    if len(sites) < 2:
        return None
    if name == 'geo_sites':
        unknown = [site for site in parse_list(value) if site not in sites]
        if unknown:
            return (
                f'geo_sites names no site that takes part: '
                f'{", ".join(unknown)}; there are {", ".join(sorted(sites))}'
            )
    if name == 'geo_zones':
        empty = [
            pattern
            for pattern in parse_list(value)
            if not any(is_within([pattern], *each) for each in sites.items())
        ]
        if empty:
            zones = sorted({zone for zone in sites.values() if zone})
            return (
                f'geo_zones names no zone, and no site that takes part: '
                f'{", ".join(empty)}; there are the zones '
                f'{", ".join(zones) or "(none)"}, and the sites '
                f'{", ".join(sorted(sites))}'
            )
    return None


def decide(
    properties: Mapping[str, str],
    home: str | None,
    site: str,
    known_sites: Iterable[str] = (),
    zone: str = '',
    chosen: ReplicaSet | None = None,
) -> Decision:
    """Say whether a site should, and may, hold an image's bits.

    :param zone: the site's; '': it has none, or it is not known
    :param chosen: what was decided, with one of ``CHOSEN``
    """
    zones = zones_of(properties)
    if not is_within(zones, site, zone):
        return Decision(
            False,
            False,
            f'geo_zones={",".join(zones)}: the bits may be nowhere else',
        )
    policy = properties.get('geo_policy') or DEFAULT_POLICY
    if policy in CHOSEN and chosen and site in chosen.sites:
        share = chosen.share(site) if policy == SPREAD else None
        return Decision(True, True, chosen.why, share)
    if site == home and policy not in ('sites',):
        return Decision(True, True, 'home: the image was created here')
    if policy == 'everywhere':
        return Decision(True, True, 'geo_policy=everywhere')
    if policy == 'local':
        return Decision(
            False, False, f'geo_policy=local: the bits stay at {home}'
        )
    if policy == 'sites':
        wanted = parse_list(properties.get('geo_sites'))
        listed = ','.join(wanted) or '(none)'
        if site in wanted:
            return Decision(True, True, f'geo_sites={listed}')
        if site == home:
            return Decision(True, True, 'home: the image was created here')
        unknown = sorted(set(wanted) - set(known_sites)) if known_sites else []
        note = f'; unknown site: {",".join(unknown)}' if unknown else ''
        at = ' and '.join(map(str, dict.fromkeys([home, *wanted])))
        return Decision(
            False, False, f'geo_policy=sites: the bits stay at {at}{note}'
        )
    if policy in CHOSEN:
        why = (
            chosen.why
            if chosen
            else f'geo_policy={policy}: which sites hold it is not decided yet'
        )
        return Decision(False, True, f'{why}; comes here when it is read')
    if policy != 'on-demand':
        # A misspelt policy must not spread bits that were meant to stay.
        return Decision(
            False,
            False,
            f'geo_policy={policy} is unknown (use one of '
            f'{", ".join(POLICIES)}): the bits stay at {home}',
        )
    return Decision(False, True, 'geo_policy=on-demand: comes when it is read')


def fill(
    properties: Mapping[str, str], usual: str, is_of_all: bool
) -> str | None:
    """Return the ``geo_fill`` by which the rest of an image comes to a site
    where some was read; None: it does not.

    :param usual: that site's own, for images that do not say it
    :param is_of_all: somebody began to read the whole image there
    """
    its = properties.get('geo_fill') or usual
    return its if its == 'always' or (its == 'read' and is_of_all) else None


def why_filled(fill: str) -> str:
    """Return why the rest of an image comes, in one sentence."""
    return f'geo_fill={fill}: the rest comes, since some of it was read there'
