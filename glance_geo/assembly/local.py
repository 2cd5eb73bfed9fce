# SPDX-License-Identifier: Apache-2.0
"""This node's processes and its agent: how they find each other."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.conf import agent_options, options, registration
from glance_geo.core import errors

if TYPE_CHECKING:
    from glance_geo.replication.rpc.local import LocalAgent


_local_agents: dict[str, LocalAgent] = {}


def local_agent(conf: cfg.ConfigOpts) -> LocalAgent:
    """Return this process's way to the node's agent."""
    from glance_geo.replication.rpc.local import LocalAgent

    registration.register(conf)
    group = conf[options.GROUP]
    path = group.agent_socket
    if path not in _local_agents:
        _local_agents[path] = LocalAgent(path, group.read_stall_timeout)
    return _local_agents[path]


def known_sites(conf: cfg.ConfigOpts) -> set[str]:
    """Return the sites that this node knows of by its configuration."""
    return {
        conf[options.GROUP].site_name,
        *(site for site, _, _ in agent_options.peers(conf)),
    }


def chunk_source(conf: cfg.ConfigOpts) -> LocalAgent | None:
    """Return where this node's missing chunks come from; None: nowhere."""
    registration.register(conf)
    return local_agent(conf) if conf[options.GROUP].agent_socket else None


def refuse_running_agent(conf: cfg.ConfigOpts) -> None:
    """Refuse what can't be done under a running agent.

    :raises ConfigurationInvalid: saying what to do
    """
    if local_agent(conf).runs():
        raise errors.ConfigurationInvalid(
            'the agent of this node is running: stop glance-geo-agent and '
            'glance-api, then try again'
        )
