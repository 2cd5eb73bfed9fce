# SPDX-License-Identifier: Apache-2.0
"""Options for the default placement of images and for replica quotas."""

from __future__ import annotations

from collections.abc import Sequence

from oslo_config import cfg, types

from glance_geo.conf.options import GROUP, SQL
from glance_geo.core import errors
from glance_geo.core.placement import defaults
from glance_geo.core.placement.defaults import DefaultPlacement
from glance_geo.core.placement.quota import ReplicaQuotas

_GIB = 1 << 30

placement_opts = [
    cfg.MultiStrOpt(
        'default_placement',
        default=[],
        sample_default=[
            'image_type=snapshot geo_policy=local',
            'visibility=public geo_policy=replicas geo_replicas=3',
        ],
        help='Default placement rule for images that have no placement '
        'properties. A rule lists conditions on image attributes or '
        'properties, such as ``owner=PROJECT``, followed by the ``geo_`` '
        'properties to apply. The option can be given more than once, and '
        'the first matching rule applies. The result is stored with the '
        'image when this site creates the image or changes its owner or '
        'visibility, so all sites use the same placement.',
    ),
    cfg.IntOpt(
        'project_replica_quota',
        default=0,
        min=0,
        help="Maximum total size in GiB of one project's replicas at other "
        'sites. An image is charged its size once for each site that its '
        'placement policy requires, except its home site. A placement that '
        'exceeds the quota is rejected with HTTP 403. If the size is not '
        'yet known, or the placement is a default, the image is accepted '
        'but not replicated, and ``glance-geo image show`` reports the '
        'reason. Each glance-api process measures usage about every 10 '
        'seconds. Set the same value at every site. 0 means unlimited.',
    ),
    cfg.Opt(
        'project_replica_quotas',
        type=types.Dict(types.Integer(min=0)),
        default={},
        sample_default='6f1e5b0c2d7a4e89b3c1d0f2a4e6c8b0:500',
        help='Replica quotas in GiB for individual projects, as '
        'comma-separated ``project_id:GiB`` pairs. Each entry overrides '
        '``project_replica_quota`` for that project.',
    ),
]


def default_placement(conf: cfg.ConfigOpts) -> Sequence[DefaultPlacement]:
    """Parse the ``default_placement`` option into a list of rules, in order.

    :raises ConfigurationInvalid: a rule is malformed
    """
    return [
        parse_rule(line)
        for line in conf[GROUP].default_placement
        if line.strip()
    ]


def parse_rule(line: str) -> DefaultPlacement:
    """Parse one value of the ``default_placement`` option.

    :raises ConfigurationInvalid: the rule is malformed
    """
    try:
        return defaults.parse(line)
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] default_placement: {error}'
        ) from error


def replica_quotas(conf: cfg.ConfigOpts) -> ReplicaQuotas:
    """Return the configured per-project limits, in bytes, on replicas at other
    sites.
    """
    group = conf[GROUP]
    return ReplicaQuotas(
        group.project_replica_quota * _GIB,
        {
            project: limit * _GIB
            for project, limit in group.project_replica_quotas.items()
        },
    )


def check(conf: cfg.ConfigOpts, has_agents: bool) -> None:
    """Validate the default placement and replica quota options.

    :param has_agents: False if agents cannot use the metadata database, so
        that no image is ever replicated
    :raises ConfigurationInvalid: an option is malformed, or is set although
        there are no agents
    """
    configured = {
        'default_placement': bool(default_placement(conf)),
        'project_replica_quota': replica_quotas(conf).is_enabled,
    }
    for name, is_set in configured.items():
        if is_set and not has_agents:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] {name} is set, but metadata_backend = {SQL} '
                'replicates images only if [database] connection is a '
                'cockroachdb:// URL: unset the option or use another '
                'metadata backend'
            )
