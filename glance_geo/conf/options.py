# SPDX-License-Identifier: Apache-2.0
"""Every option of glance_geo, its checks, and what follows from it."""

from __future__ import annotations

import re

from oslo_config import cfg

from glance_geo.core import errors

GROUP = 'glance_geo'
SQL = 'sql'
"""The ``metadata_backend`` that is Glance's own database."""
_NAME = re.compile(r'[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?')

driver_opt = cfg.StrOpt(
    'driver',
    sample_default='glance_geo',
    help='Must be ``glance_geo``. It makes oslo.config load this package '
    'when Glance reads ``[DEFAULT] config_source = glance_geo``.',
)

site_opts = [
    cfg.StrOpt(
        'site_name',
        sample_default='paris',
        help='Name of the site that this node belongs to: lower-case '
        'letters, digits and hyphens, unique among all sites. Required.',
    ),
    cfg.StrOpt(
        'node_name',
        help='Name of this node, unique within the site. Default: the '
        "site's name, which fits a site of one node.",
    ),
    cfg.StrOpt(
        'zone',
        default='',
        sample_default='eu-west',
        help='Name of the zone that this site is in: a country, a region, or '
        'what fails together. Images can be kept within zones, by their '
        'property ``geo_zones``. All nodes of a site have the same.',
    ),
    cfg.StrOpt(
        'metadata_backend',
        default='sqlite:////var/lib/glance-geo/metadata.db',
        secret=True,
        help='Where metadata lives. The scheme picks the engine: '
        '``sqlite:////path`` (embedded, one node), '
        '``redis://[user:password@]host``, '
        '``redis+sentinel://host,host/master``, '
        '``redis+cluster://host,host`` (``rediss`` for TLS), '
        '``riak://host,host/bucket?type=…``, '
        '``cockroachdb+psycopg2://…`` or ``memory://`` (tests). '
        'The operator guide has their options. ``sql`` leaves metadata '
        "to Glance's own database; on CockroachDB that is supported.",
    ),
    cfg.FloatOpt(
        'sql_retry_time',
        default=15.0,
        min=0,
        help='With ``metadata_backend = sql`` on CockroachDB: seconds for '
        'which a transaction is repeated that lost against others, or '
        'whose connection was lost, before a request answers 503.',
    ),
    cfg.FloatOpt(
        'sql_statement_timeout',
        default=10.0,
        min=0,
        help='Seconds after which a statement without an answer is given up: '
        'a cluster without a quorum answers nothing. 0: never. Changes '
        'of the schema are not limited.',
    ),
    cfg.BoolOpt(
        'sql_follower_reads',
        default=False,
        help='Let lists of images and metadata definitions read the nearest '
        'replica, as it was some seconds ago. What was just created may '
        'be missing in them.',
    ),
    cfg.StrOpt(
        'agent_socket',
        default='/run/glance-geo/agent.sock',
        help="Unix socket on which this node's glance-geo-agent serves "
        'glance-api.',
    ),
    cfg.StrOpt(
        'fence_dir',
        default='/run/glance-geo',
        help='Folder in which this node keeps what must not be put back '
        'together with the metadata: the last number that a write was '
        'given. On a tmpfs, writable to glance-api and the agent, and '
        'not removed while one of them runs. If it can not be written '
        "to, a folder of the user's in /dev/shm is made.",
    ),
    cfg.StrOpt(
        'location_keys_file',
        default='/etc/glance-geo/location.keys',
        help='File with the keys that sign image locations: one '
        '``<key id> <64 hex digits>`` per line. The first signs, all are '
        'accepted where a user sets a location. It may be replaced at '
        'any time, and at one site after the other.',
    ),
]


def check_site(conf: cfg.ConfigOpts) -> None:
    """Check what every process of a node needs.

    :raises ConfigurationInvalid: naming the option
    """
    group = conf[GROUP]
    for name in ('site_name', 'node_name', 'zone'):
        value = group[name]
        if name != 'site_name' and not value:
            continue
        if not value:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] {name} is not set: give this site a name'
            )
        if not is_name(value):
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] {name} = {value!r}: use lower-case letters, '
                f'digits and hyphens (32 at most)'
            )


def is_name(text: str) -> bool:
    """Say whether a site or a node can have a name."""
    return _NAME.fullmatch(text) is not None


def database_file(conf: cfg.ConfigOpts) -> str | None:
    """Return where the embedded metadata is; None: it is elsewhere."""
    scheme, _, path = conf[GROUP].metadata_backend.partition('://')
    return path if scheme == 'sqlite' else None


def node_name(conf: cfg.ConfigOpts) -> str:
    """Return the node's name, unique among all sites."""
    group = conf[GROUP]
    return f'{group.site_name}/{group.node_name or group.site_name}'
