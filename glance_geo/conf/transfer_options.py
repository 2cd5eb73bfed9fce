# SPDX-License-Identifier: Apache-2.0
"""Options for the traffic of image data between this node and other sites."""

from __future__ import annotations

from collections.abc import Mapping

from oslo_config import cfg

from glance_geo.conf.options import GROUP
from glance_geo.core import errors
from glance_geo.core.transfer import rates
from glance_geo.core.transfer.blocks import EncodingMode
from glance_geo.core.transfer.rates import RateSchedule

_UNITS = (
    'The suffixes K, M and G are decimal multiples of bytes, so 100 Mbit/s '
    'is ``12.5M``'
)

transfer_opts = [
    cfg.ListOpt(
        'transfer_rate',
        default=[],
        mutable=True,
        sample_default='20M,22:00-06:00 100M',
        help='Total bandwidth limit for image data between this node and '
        'all other sites, in bytes per second in each direction, or '
        '``unlimited``. Prefix a value with a local time range to schedule '
        'it, as in ``20M,22:00-06:00 100M``. If ranges overlap, the first '
        f'match applies. {_UNITS}. Downloads by users take priority over '
        'background replication. If empty, there is no limit.',
    ),
    cfg.ListOpt(
        'site_transfer_rate',
        default=[],
        mutable=True,
        sample_default='paris 2M,paris 22:00-06:00 10M,rennes 500K',
        help='Bandwidth limits for image data between this node and '
        'individual sites. Each entry is a site name followed by a limit in '
        'the format of ``transfer_rate``, as in ``paris 2M,paris '
        '22:00-06:00 10M``. Sites that are not listed are limited only by '
        '``transfer_rate``.',
    ),
    cfg.StrOpt(
        'transfer_encoding',
        default=EncodingMode.AUTO.value,
        choices=[
            (
                EncodingMode.AUTO.value,
                'Use compressed blocks and deltas if they are ready, and this '
                'node decodes them as fast as they arrive.',
            ),
            (
                EncodingMode.SMALLEST.value,
                'Wait for compressed blocks and deltas, even if the download '
                'takes longer. Use this on a link that is billed by volume.',
            ),
            (
                EncodingMode.STORED.value,
                'Download chunks as they are stored, which uses the least CPU '
                'time.',
            ),
        ],
        help='The form in which this node downloads image data from other '
        'sites.',
    ),
    cfg.IntOpt(
        'transfer_cache_size',
        default=4096,
        min=0,
        help='Maximum size in MiB of the compressed blocks and deltas that '
        'this node keeps for other sites, in the directory ``encoded`` of its '
        'chunk store. The cache never takes more than a quarter of the free '
        'space. With 0, the node encodes nothing, and sends all chunks as '
        'they are stored.',
    ),
]


def transfer_rates(
    conf: cfg.ConfigOpts,
) -> tuple[RateSchedule, Mapping[str, RateSchedule]]:
    """Return this node's total bandwidth schedule, and the schedules by site.

    :raises ConfigurationInvalid: ``transfer_rate`` or ``site_transfer_rate``
        is malformed
    """
    return total_rate(conf), site_rates(conf)


def total_rate(conf: cfg.ConfigOpts) -> RateSchedule:
    """Parse the option ``transfer_rate``.

    :raises ConfigurationInvalid: the value is malformed
    """
    try:
        return rates.parse(conf[GROUP].transfer_rate)
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] transfer_rate: {error}'
        ) from error


def site_rates(conf: cfg.ConfigOpts) -> Mapping[str, RateSchedule]:
    """Parse the option ``site_transfer_rate``, as site name -> schedule.

    :raises ConfigurationInvalid: a value is malformed
    """
    try:
        return rates.parse_by_site(conf[GROUP].site_transfer_rate)
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] site_transfer_rate: {error}'
        ) from error
