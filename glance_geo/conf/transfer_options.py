# SPDX-License-Identifier: Apache-2.0
"""Options that bound what moves between this node and other sites."""

from __future__ import annotations

from collections.abc import Mapping

from oslo_config import cfg

from glance_geo.conf.options import GROUP
from glance_geo.core import errors
from glance_geo.core.transfer import rates
from glance_geo.core.transfer.rates import RateSchedule

_UNITS = (
    'K, M and G are thousands, millions and billions of bytes: a link of '
    '100 Mbit/s carries ``12.5M``'
)

transfer_opts = [
    cfg.ListOpt(
        'transfer_rate',
        default=[],
        mutable=True,
        sample_default='20M,22:00-06:00 100M',
        help='Bytes per second that chunks of images may take of the links to '
        'all other sites together, as many each way; after a time of day, '
        'as it is at this node, those that count then: the first that fits, '
        f'or ``unlimited``. {_UNITS}. Who waits for an image goes before '
        'planned copies. Empty: no limit.',
    ),
    cfg.ListOpt(
        'site_transfer_rate',
        default=[],
        mutable=True,
        sample_default='paris 2M,paris 22:00-06:00 10M,rennes 500K',
        help='The same for the link to one site, whose name comes first. '
        'Sites that are not named have no limit but ``transfer_rate``.',
    ),
]


def transfer_rates(
    conf: cfg.ConfigOpts,
) -> tuple[RateSchedule, Mapping[str, RateSchedule]]:
    """Return the rates of the node, and those of links by site.

    :raises ConfigurationInvalid: an option does not say rates
    """
    group = conf[GROUP]
    try:
        name = 'transfer_rate'
        node = rates.parse(group.transfer_rate)
        name = 'site_transfer_rate'
        return node, rates.parse_by_site(group.site_transfer_rate)
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] {name}: {error}'
        ) from error
