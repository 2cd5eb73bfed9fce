# SPDX-License-Identifier: Apache-2.0
"""Options on where images are to be."""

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
        help='Placement of images that do not say it themselves: properties '
        'that begin with ``geo_``, after the attributes and properties that '
        'an image must have for it, such as ``owner=PROJECT``. It may be '
        'there several times: the first that fits counts. Written down with '
        'the image when it is created here, or gets another owner or '
        'visibility here, so that all sites go by it.',
    ),
    cfg.IntOpt(
        'project_replica_quota',
        default=0,
        min=0,
        help="GiB that copies of a project's images may take at other sites: "
        'of each image its size, for each site but its home at which its '
        'placement wants it. To set a placement that asks for more is refused '
        'with 403. Where the size is known later only, or the placement is '
        'the default, the image gets no such copies, and ``glance-geo image '
        'show`` says so. Counted every ten seconds or so in each process of '
        'glance-api. The same at every site. 0: any.',
    ),
    cfg.Opt(
        'project_replica_quotas',
        type=types.Dict(types.Integer(min=0)),
        default={},
        sample_default='6f1e5b0c2d7a4e89b3c1d0f2a4e6c8b0:500',
        help='The same for single projects, by their ids, instead.',
    ),
]


def default_placement(conf: cfg.ConfigOpts) -> Sequence[DefaultPlacement]:
    """Return the placement of images that do not say it.

    :raises ConfigurationInvalid: a line of the option can't be meant
    """
    try:
        return [
            defaults.parse(line)
            for line in conf[GROUP].default_placement
            if line.strip()
        ]
    except ValueError as error:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] default_placement: {error}'
        ) from error


def allowances(conf: cfg.ConfigOpts) -> ReplicaQuotas:
    """Return how much projects may ask of other sites, in bytes."""
    group = conf[GROUP]
    return ReplicaQuotas(
        group.project_replica_quota * _GIB,
        {
            project: limit * _GIB
            for project, limit in group.project_replica_quotas.items()
        },
    )


def check(conf: cfg.ConfigOpts) -> None:
    """Check what is said of where images are to be.

    :raises ConfigurationInvalid: it can't be meant, or nobody would follow it
    """
    says = {
        'default_placement': bool(default_placement(conf)),
        'project_replica_quota': allowances(conf).is_enabled,
    }
    for name, is_set in says.items():
        if is_set and conf[GROUP].metadata_backend == SQL:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] {name} is set, and metadata_backend = {SQL}: '
                f"Glance's own database stores properties as they come"
            )
