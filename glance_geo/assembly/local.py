# SPDX-License-Identifier: Apache-2.0
"""Connects glance-api and the command-line tool to the agent on the same
node.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.conf import agent_options, options, registration
from glance_geo.core import errors
from glance_geo.store.stall_limit import StallLimit

if TYPE_CHECKING:
    from glance_geo.replication.rpc.local_client import LocalAgent

LOG = logging.getLogger(__name__)

_local_agents: dict[str, LocalAgent] = {}
_stall_limits: dict[str, StallLimit] = {}


def local_agent(conf: cfg.ConfigOpts) -> LocalAgent:
    """Return the process-wide client for the agent's Unix socket on this
    node.
    """
    from glance_geo.replication.rpc.local_client import LocalAgent

    registration.register(conf)
    group = conf[options.GROUP]
    path = group.agent_socket
    if path not in _local_agents:
        _local_agents[path] = LocalAgent(
            path,
            group.read_stall_timeout,
            catch_up_timeout=group.unknown_image_timeout,
        )
    return _local_agents[path]


def reachable_nodes(conf: cfg.ConfigOpts) -> frozenset[str]:
    """Return the names of the nodes that respond to a probe by this node's
    agent. Empty, with a warning, if the agent itself does not respond.
    """
    try:
        return local_agent(conf).reachable_nodes()
    except errors.GeoError as error:
        LOG.warning('No replica can be confirmed without the agent: %s', error)
        return frozenset()


def stall_limit(conf: cfg.ConfigOpts) -> StallLimit:
    """Return the limit that all stores of this node's process share."""
    registration.register(conf)
    group = conf[options.GROUP]
    return _stall_limits.setdefault(
        group.agent_socket, StallLimit(group.max_stalled_downloads)
    )


def known_sites(conf: cfg.ConfigOpts) -> set[str]:
    """Return the names of this site and of all sites in the ``peers``
    option.
    """
    return {
        conf[options.GROUP].site_name,
        *(site for site, _, _ in agent_options.peers(conf)),
    }


def chunk_source(conf: cfg.ConfigOpts) -> LocalAgent | None:
    """Return the local agent client, which fetches chunks that this node
    lacks, or None if ``agent_socket`` is empty.
    """
    registration.register(conf)
    return local_agent(conf) if conf[options.GROUP].agent_socket else None


def request_space(conf: cfg.ConfigOpts, is_replica: bool) -> None:
    """Ask the agent to free space in the chunk store, and wait for up to 30
    seconds. A failure is only logged.

    :param is_replica: the data is also stored elsewhere, unlike an upload
    """
    from glance_geo.replication.rpc import local_messages

    try:
        if agent := chunk_source(conf):
            request = local_messages.SpaceRequest(is_replica)
            local_messages.FREE_SPACE.call(agent, request)
    except errors.GeoError as error:
        LOG.warning('The agent could not free disk space: %s', error)


def require_agent_stopped(conf: cfg.ConfigOpts) -> None:
    """Check that this node's agent is stopped, before an offline operation.

    :raises ConfigurationInvalid: the agent is running
    """
    if local_agent(conf).runs():
        raise errors.ConfigurationInvalid(
            'this operation is refused while the agent of this node is '
            'running: stop glance-geo-agent and glance-api, then try again'
        )
