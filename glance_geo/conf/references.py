# SPDX-License-Identifier: Apache-2.0
"""Finds options that name a site or a zone which does not exist.

These options cannot be checked at startup, because sites join later.
"""

from collections.abc import Iterator, Mapping

from oslo_config import cfg

from glance_geo.conf import options, placement_options, transfer_options
from glance_geo.core.placement import policy


def unmatched(conf: cfg.ConfigOpts, zones: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each unknown site or zone that an option names.

    :param zones: site -> zone for all member sites; '' if the site has no zone
    :raises ConfigurationInvalid: an option is malformed
    """
    group = conf[options.GROUP]
    if group.zone and zones.get(group.site_name, group.zone) != group.zone:
        yield (
            f'the option zone = {group.zone} has no effect: remove it, or run '
            f'"glance-geo site set {group.site_name} --zone {group.zone}" at '
            'a core site'
        )
    _, rates_by_site = transfer_options.transfer_rates(conf)
    for site in sorted(rates_by_site.keys() - zones.keys()):
        yield f'site_transfer_rate names the unknown site {site}'
    for rule in placement_options.default_placement(conf):
        for site in policy.parse_list(rule.properties.get('geo_sites')):
            if site not in zones:
                yield f'default_placement names the unknown site {site}'
        for pattern in policy.parse_list(rule.properties.get('geo_zones')):
            if not any(
                policy.is_in_zones([pattern], site, zone)
                for site, zone in zones.items()
            ):
                yield (
                    f'default_placement has geo_zones={pattern}, which '
                    f'matches no zone or site'
                )
