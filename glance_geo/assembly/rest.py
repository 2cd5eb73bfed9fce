# SPDX-License-Identifier: Apache-2.0
"""Builds the site object on which the ``/v2/geo`` HTTP API operates."""

import functools

from oslo_config import cfg

from glance_geo.assembly import local, metadata, stores
from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.rest.calls import Site

# The timeout prevents a hung agent from blocking the threads of glance-api.
_REQUEST_SECONDS = 10.0


def site(conf: cfg.ConfigOpts) -> Site:
    """Build the object through which the ``/v2/geo`` API uses this site.

    The object provides the site's metadata and a client for the local agent.

    :raises ConfigurationInvalid: Glance is not configured to use glance_geo
    """
    if options.GROUP not in conf.config_source:
        raise errors.ConfigurationInvalid(
            '[DEFAULT] config_source does not name glance_geo, so the geo '
            'API is unavailable: add glance_geo to config_source in '
            'glance-api.conf'
        )
    records, group = metadata.records(conf), conf[options.GROUP]
    is_sql = group.metadata_backend == options.SQL
    return Site(
        group.site_name,
        local.known_sites(conf),
        records,
        LocalAgent(group.agent_socket, timeout=_REQUEST_SECONDS),
        None if is_sql else metadata.installed_data_api(conf),
        functools.partial(stores.is_local, conf),
    )
