# SPDX-License-Identifier: Apache-2.0
"""Parses placement properties and decides whether a site should store an
image.

The policy is replicated with the image, in the properties ``geo_policy``,
``geo_sites``, ``geo_replicas``, ``geo_zones`` and ``geo_fill``. For
``geo_policy=replicas`` and ``geo_policy=spread``, a separate record lists the
selected sites.
"""

import dataclasses
import fnmatch
from collections.abc import Iterable, Mapping

from glance_geo.core import site_names
from glance_geo.core.placement import lazy_boot
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.placement.shards import Shard

PREFIX = 'geo_'
"""Prefix of the reserved image properties. Of these, users may set only the
placement properties and those of lazy boot.
"""
PROPERTIES = (
    'geo_policy',
    'geo_sites',
    'geo_replicas',
    'geo_zones',
    'geo_fill',
    'geo_materialize',
)
REPLICAS = 'replicas'
"""The policy that stores complete replicas at a number of sites."""
SPREAD = 'spread'
"""The policy that divides an image into shards at several sites."""
POLICIES = ('on-demand', 'local', 'sites', 'everywhere', REPLICAS, SPREAD)
MULTI_SITE_POLICIES = ('sites', 'everywhere', REPLICAS, SPREAD)
"""Policies that require an image at several sites."""
PLANNED_POLICIES = (REPLICAS, SPREAD)
"""Policies whose sites are selected by the planner and stored in a record."""
DEFAULT_POLICY = 'on-demand'
DEFAULT_REPLICAS = 2
"""Default number of replicas of an image, or of each chunk of a spread image.
With two, the image survives the loss of one site.
"""
MAX_REPLICAS = 64
MAX_ZONES_BYTES = 250
"""Maximum size of a new ``geo_zones`` value. Nova would truncate a longer
value when a snapshot inherits it.
"""
# Limit for values from any source, because every site is matched against
# every pattern repeatedly.
_MAX_STORED_ZONES = 2048
_WILDCARDS = frozenset('*?[')
# A pattern with an empty character range, which matches no name.
_NOWHERE = '[z-a]'
FILLS = ('never', 'read', 'always')
"""Values of ``geo_fill``, which controls whether a site downloads the rest of
a partially read image: ``never``; ``read``, after an interrupted download of
the complete image; ``always``, after any read, including the range reads of a
booting guest.
"""
DEFAULT_FILL = 'never'


@dataclasses.dataclass(frozen=True)
class Decision:
    """Whether one site must, may or must not store an image's data.

    :ivar required: the site must download the image and keep a replica
    :ivar allowed: the image data may be transferred to the site
    :ivar reason: one-sentence explanation for the operator
    :ivar shard: the subset of the image's chunks that the site must keep, or
        None for the complete image
    """

    required: bool
    allowed: bool
    reason: str
    shard: Shard | None = None

    @property
    def verdict(self) -> str:
        """The decision: ``required``, ``allowed`` or ``excluded``."""
        if self.required:
            return 'required'
        return 'allowed' if self.allowed else 'excluded'


def is_placement(name: str) -> bool:
    """Return True if a property name is reserved for placement."""
    return name.startswith(PREFIX) and name not in lazy_boot.PROPERTIES


def parse_list(value: str | None) -> list[str]:
    """Split a comma-separated property value, such as ``geo_sites``, into
    items.

    Surrounding whitespace and empty items are dropped.
    """
    return [name.strip() for name in (value or '').split(',') if name.strip()]


def normalize(name: str, value: str) -> str | None:
    """Return the form in which a property value that a user typed is stored.

    Sites may be spelt like their Keystone regions, such as ``Rennes``.

    :returns: None if the value means that the property is not set. Horizon
        sends ``null`` for a blank field.
    """
    if name.startswith(PREFIX) and value == 'null':
        return None
    if name not in ('geo_sites', 'geo_zones'):
        return value
    typed = parse_list(value)
    names = [site_names.parse(item) for item in typed]
    return value if names == typed else ','.join(names)


def zone_patterns(properties: Mapping[str, str]) -> list[str]:
    """Return the zone patterns in an image's ``geo_zones`` property.

    The list is empty if the property is not set. An invalid value that
    bypassed validation yields a pattern that matches no site, so that the
    image data is not replicated.
    """
    value = properties.get('geo_zones')
    if not value:
        return []
    patterns = parse_list(value) if len(value) <= _MAX_STORED_ZONES else []
    return patterns or [_NOWHERE]


def parse_replica_count(value: str | None) -> int | None:
    """Parse the value of the ``geo_replicas`` property.

    :returns: the number of replicas, 2 if the value is missing or empty, or
        None if it is not a number from 1 to 64
    """
    if not value:
        return DEFAULT_REPLICAS
    is_number = value.isascii() and value.isdigit() and len(value) < 4
    return int(value) if is_number and 0 < int(value) <= MAX_REPLICAS else None


def is_in_zones(patterns: Iterable[str], site: str, zone: str = '') -> bool:
    """Return True if the ``geo_zones`` patterns allow a site to store an
    image.

    :param patterns: shell-style patterns for zone or site names; an empty list
        allows every site
    :param zone: the site's zone, or '' if it has none or the zone is unknown
    """
    patterns = list(patterns)
    return not patterns or any(
        fnmatch.fnmatchcase(name, pattern)
        for pattern in patterns
        for name in {site, zone or site}
    )


def pattern_implies(pattern: str, wider: str) -> bool:
    """Return True if ``wider`` matches every name that ``pattern`` matches.

    This is decided for plain names and for prefixes such as ``eu-west-*``.
    """
    prefix = pattern.removesuffix('*') if wider.endswith('*') else pattern
    return _WILDCARDS.isdisjoint(prefix) and is_in_zones([wider], prefix)


def validate_properties(
    properties: Mapping[str, str | None], sites: Mapping[str, str]
) -> str | None:
    """Validate the ``geo_*`` properties that a user sets on an image.

    :param properties: the new and changed properties
    :param sites: zone of each known site; site and zone names are checked only
        if at least two sites are known
    :returns: an error message for the user, or None if all properties are
        valid
    """
    for name, value in properties.items():
        if is_placement(name) and name not in PROPERTIES:
            return (
                f'unknown property {name}: names that start with {PREFIX} '
                f'are reserved for placement ({", ".join(PROPERTIES)}) and '
                f'lazy boot ({", ".join(lazy_boot.PROPERTIES)})'
            )
        error = _validate_value(name, value, sites) if value else None
        if error is not None:
            return error
    return None


_CHOICES = {'geo_policy': POLICIES, 'geo_fill': FILLS}


def _validate_value(
    name: str, value: str, sites: Mapping[str, str]
) -> str | None:
    """Return an error message for one invalid property value, or None."""
    if name in lazy_boot.PROPERTIES:
        return lazy_boot.validate_value(name, value)
    choices = _CHOICES.get(name)
    if choices and value not in choices:
        return f'{name}={value} is unknown: use one of {", ".join(choices)}'
    if name == 'geo_replicas' and parse_replica_count(value) is None:
        return (
            f'geo_replicas={value} is invalid: use a number from 1 to '
            f'{MAX_REPLICAS}'
        )
    if name == 'geo_zones' and not parse_list(value):
        return (
            'geo_zones names no zone: list at least one zone, or remove the '
            'property to allow all sites'
        )
    if name == 'geo_zones' and (size := len(value.encode())) > MAX_ZONES_BYTES:
        return (
            f'geo_zones has {size} bytes, but the maximum is '
            f'{MAX_ZONES_BYTES}, so that snapshots can inherit it: use '
            'patterns, such as eu-*'
        )
    if len(sites) < 2:
        return None
    if name == 'geo_sites':
        unknown = [site for site in parse_list(value) if site not in sites]
        if unknown:
            return (
                'geo_sites names sites that are not members: '
                f'{", ".join(unknown)}; the member sites are '
                f'{", ".join(sorted(sites))}'
            )
    if name == 'geo_zones':
        unmatched = [
            pattern
            for pattern in parse_list(value)
            if not any(is_in_zones([pattern], *item) for item in sites.items())
        ]
        if unmatched:
            zones = sorted({zone for zone in sites.values() if zone})
            return (
                'geo_zones has patterns that match no zone or member site: '
                f'{", ".join(unmatched)}; the zones are '
                f'{", ".join(zones) or "(none)"}, and the sites are '
                f'{", ".join(sorted(sites))}'
            )
    return None


def decide(
    properties: Mapping[str, str],
    home: str | None,
    site: str,
    known_sites: Iterable[str] = (),
    zone: str = '',
    replica_set: ReplicaSet | None = None,
) -> Decision:
    """Decide whether a site must, may or must not store an image's data.

    :param properties: the image's properties, including placement defaults
    :param home: site that accepted the image's upload
    :param known_sites: member sites; used only to point out unknown names in
        ``geo_sites``
    :param zone: the site's zone, or '' if it has none or the zone is unknown
    :param replica_set: the sites that the planner selected, for
        ``geo_policy=replicas`` and ``geo_policy=spread``
    """
    zones = zone_patterns(properties)
    if not is_in_zones(zones, site, zone):
        return Decision(
            False,
            False,
            f'geo_zones={",".join(zones)}: the image data must stay in these '
            'zones',
        )
    policy = properties.get('geo_policy') or DEFAULT_POLICY
    if (
        policy in PLANNED_POLICIES
        and replica_set
        and site in replica_set.sites
    ):
        shard = replica_set.shard(site) if policy == SPREAD else None
        return Decision(True, True, replica_set.reason, shard)
    if site == home and policy not in ('sites',):
        return Decision(True, True, 'home: the image was created here')
    if policy == 'everywhere':
        return Decision(True, True, 'geo_policy=everywhere')
    if policy == 'local':
        return Decision(
            False, False, f'geo_policy=local: the image data stays at {home}'
        )
    if policy == 'sites':
        named_sites = parse_list(properties.get('geo_sites'))
        listed = ','.join(named_sites) or '(none)'
        if site in named_sites:
            return Decision(True, True, f'geo_sites={listed}')
        if site == home:
            return Decision(True, True, 'home: the image was created here')
        unknown = (
            sorted(set(named_sites) - set(known_sites)) if known_sites else []
        )
        note = f'; unknown site: {",".join(unknown)}' if unknown else ''
        locations = ' and '.join(map(str, dict.fromkeys([home, *named_sites])))
        return Decision(
            False,
            False,
            f'geo_policy=sites: the image data stays at {locations}{note}',
        )
    if policy in PLANNED_POLICIES:
        reason = (
            replica_set.reason
            if replica_set
            else f'geo_policy={policy}: the replica sites have not been '
            'selected yet'
        )
        return Decision(
            False, True, f'{reason}; downloaded to this site when it is read'
        )
    if policy != 'on-demand':
        # A misspelt policy must not replicate data that was meant to stay
        # local.
        return Decision(
            False,
            False,
            f'geo_policy={policy} is unknown (use one of '
            f'{", ".join(POLICIES)}): the image data stays at {home}',
        )
    return Decision(
        False, True, 'geo_policy=on-demand: downloaded when it is read'
    )


def fill_trigger(
    properties: Mapping[str, str], site_default: str, is_full_read: bool
) -> str | None:
    """Decide whether a site downloads the rest of a partially read image.

    :param properties: the image's properties
    :param site_default: the site's ``geo_fill`` setting, for images that set
        none
    :param is_full_read: the reader requested the complete image, not a range
    :returns: the ``geo_fill`` value that triggers the download (``read`` or
        ``always``), or None for no download
    """
    mode = properties.get('geo_fill') or site_default
    return (
        mode if mode == 'always' or (mode == 'read' and is_full_read) else None
    )


def fill_reason(fill: str) -> str:
    """Explain to an operator why the rest of a partially read image is
    downloaded.

    :param fill: the ``geo_fill`` value that triggered the download
    """
    return (
        f'geo_fill={fill}: the rest of the image is downloaded because part '
        'of it was read at this site'
    )
