# SPDX-License-Identifier: Apache-2.0
"""Recognizes the placement that a snapshot inherits from its base image.

Nova and Cinder copy an image's properties to the images that they derive from
it, and Cinder does not mark such an image. Every image with ``geo_*``
properties therefore shows a computed property with their checksums, which is
copied with them. A property that matches a checksum was inherited, and any
other was set by the user. See decision 0073.
"""

import zlib
from collections.abc import Mapping

from glance_geo.core.placement import policy

ZONES = 'geo_zones'
BASE_IMAGE = 'base_image_ref'
"""The property in which Nova names the image of a snapshot's server."""
# Nova keeps at most this many bytes of each property.
_NOVA_BYTES = 255
_POLICY_PARAMETERS = ('geo_sites', 'geo_replicas')


def _checksums(properties: Mapping[str, str | None]) -> dict[str, str]:
    checksums = {}
    for name in sorted(n for n in properties if n.startswith(policy.PREFIX)):
        kept = str(properties[name]).encode()[:_NOVA_BYTES]
        text = f'{name}={kept.decode(errors="ignore")}'
        checksums[name] = f'{zlib.crc32(text.encode()):08x}'
    return checksums


def fingerprint(properties: Mapping[str, str | None]) -> str:
    """Return the checksums of the ``geo_*`` properties, or ''."""
    return ','.join(_checksums(properties).values())


def inherited_names(
    properties: Mapping[str, str | None], base_fingerprint: str
) -> set[str]:
    """Return the ``geo_*`` properties that were copied from a base image.

    :param properties: the properties of a new image
    :param base_fingerprint: the result of ``fingerprint`` for the base image
    """
    base = {*policy.parse_list(base_fingerprint)}
    names = {n for n, each in _checksums(properties).items() if each in base}
    if (properties.keys() - names).intersection(_POLICY_PARAMETERS):
        # The user's list of sites means nothing without its policy.
        names.discard('geo_policy')
    return names


def inherited_zones(
    properties: Mapping[str, str],
    default_properties: Mapping[str, str],
    sites: Mapping[str, str],
) -> str | None:
    """Return the ``geo_zones`` to store for an image that inherits them.

    Any user can claim that zones are inherited, so the result never allows a
    site that the operator's default placement excludes.

    :param properties: the properties of the new image
    :param default_properties: the default placement of the new image
    :param sites: the zone of each member site
    :returns: None if the image is to have no such property
    """
    if BASE_IMAGE in properties and 'bdm_v2' in properties:
        # The snapshot of a volume-backed server has no data. nova-api uploads
        # zero bytes at its own site, which may be outside the zones.
        return None
    patterns = policy.zone_patterns(properties)
    size = len((properties[ZONES] or '').encode())
    if policy.MAX_ZONES_BYTES < size <= _NOVA_BYTES:
        # The value bypassed validation, and Nova may have cut it. The rest of
        # the last pattern could match another site.
        patterns = patterns[:-1] or patterns
    if limits := policy.zone_patterns(default_properties):
        patterns = _intersect(patterns, limits, sites) if patterns else []
    return ','.join(patterns) or None


def _intersect(
    first: list[str], second: list[str], sites: Mapping[str, str]
) -> list[str]:
    """Return patterns for the sites that two lists of patterns both allow."""
    common = [
        pattern
        for narrow, wide in ((first, second), (second, first))
        for pattern in narrow
        if any(policy.pattern_implies(pattern, wider) for wider in wide)
    ]
    # One list may name a site, and the other its zone.
    named = [
        site
        for site, zone in sorted(sites.items())
        if policy.is_in_zones(first, site, zone)
        and policy.is_in_zones(second, site, zone)
        and not (common and policy.is_in_zones(common, site, zone))
    ]
    return list(dict.fromkeys(common + named))
