# SPDX-License-Identifier: Apache-2.0
"""Lists the options that appear in the sample configuration file."""

from __future__ import annotations

from typing import Any

from oslo_config import cfg

from glance_geo.conf import limit_options
from glance_geo.conf.agent_options import agent_opts
from glance_geo.conf.options import GROUP, driver_opt, site_opts
from glance_geo.conf.placement_options import placement_opts
from glance_geo.conf.store_options import ipfs_opts, store_opts
from glance_geo.conf.transfer_options import transfer_opts

# Glance's own options. They appear only in the sample and are never
# registered.
_glance_opts = [
    cfg.ListOpt(
        'config_source',
        sample_default='glance_geo',
        help='Must include ``glance_geo``, so that Glance loads this '
        'package. Required.',
    ),
    cfg.DictOpt(
        'enabled_backends',
        sample_default='geo:geo',
        help='Glance stores of this site, as comma-separated ``name:type`` '
        'pairs. Give the store of type ``geo`` the same name at every site. '
        'Required.',
    ),
    cfg.ListOpt(
        'enabled_import_methods',
        bounds=True,
        sample_default='[glance-direct,web-download,copy-image]',
        help='Image import methods that Glance offers to users.',
    ),
    cfg.StrOpt(
        'worker_self_reference_url',
        sample_default='http://<this node>:9292',
        help='URL at which other nodes and the local agent can reach this '
        "node's glance-api.",
    ),
]


_default_store_opts = [
    cfg.StrOpt(
        'default_backend',
        sample_default='geo',
        help='Name of the store in ``enabled_backends`` that receives '
        'uploads by default. Required.',
    )
]


def _directory_opts(name: str) -> list[Any]:
    return [
        cfg.StrOpt(
            'filesystem_store_datadir',
            sample_default=f'/var/lib/glance/{name}',
            help='Directory in which Glance keeps temporary image files for '
            f'{name}.',
        )
    ]


def list_opts() -> list[tuple[str, list[Any]]]:
    """Return (group name, options) pairs for oslo-config-generator.

    Includes the Glance options that a site must set, so that the sample is a
    complete template for a site.
    """
    return [
        ('DEFAULT', _glance_opts),
        (
            GROUP,
            [
                driver_opt,
                *site_opts,
                *limit_options.limit_opts,
                *agent_opts,
                *transfer_opts,
                *placement_opts,
            ],
        ),
        ('glance_store', _default_store_opts),
        ('geo', store_opts),
        ('swarm', ipfs_opts),
        ('os_glance_staging_store', _directory_opts('staging')),
        ('os_glance_tasks_store', _directory_opts('tasks')),
    ]
