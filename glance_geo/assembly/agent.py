# SPDX-License-Identifier: Apache-2.0
"""Puts the agent together."""

from __future__ import annotations

import functools
import os
import socket
from pathlib import Path
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.assembly.metadata import records
from glance_geo.assembly.stores import local_chunks
from glance_geo.conf import (
    agent_options,
    location_keys,
    options,
    placement_options,
    registration,
    store_options,
    transfer_options,
)
from glance_geo.conf.glance_directories import glance_directories
from glance_geo.core import errors
from glance_geo.core.topology import Address, NodeName

if TYPE_CHECKING:
    from collections.abc import Callable

    from glance_geo.core.interfaces.nodes import SiteNodes
    from glance_geo.replication.agent import Agent
    from glance_geo.replication.pki.certificates import Certificate
    from glance_geo.replication.pki.credentials import Credentials
    from glance_geo.replication.replicas.chunk_backend import ReplicaSettings
    from glance_geo.replication.rpc.limits import Limits
    from glance_geo.replication.rpc.peer_client import PeerClient


def credentials(conf: cfg.ConfigOpts) -> Credentials:
    """Return this node's certificate and key, and the authority by which it
    knows others.

    :raises ConfigurationInvalid: a file is missing, or they do not fit
    """
    from glance_geo.replication.pki.credentials import Credentials

    registration.register(conf)
    options.check_site(conf)
    group = conf[options.GROUP]
    return Credentials(
        group.site_name, group.ca_file, group.cert_file, group.key_file
    )


def admission_check(conf: cfg.ConfigOpts) -> Callable[[Certificate], None]:
    """Return what raises PeerRefused, or SiteRetired, for the certificate of a
    site that is not let in here."""
    from glance_geo.replication.cluster.admission import Admission

    return Admission(
        records(conf),
        conf[options.GROUP].site_name,
        [site for site, _, _ in agent_options.peers(conf)],
    ).check


def key_files(conf: cfg.ConfigOpts) -> tuple[str, str, str, str]:
    """Return the paths of what ``NodeKeys`` has, in its order."""
    registration.register(conf)
    options.check_site(conf)
    group = conf[options.GROUP]
    return (
        group.ca_file,
        group.cert_file,
        group.key_file,
        group.location_keys_file,
    )


def peer(
    conf: cfg.ConfigOpts, site: str, address: Address | None = None
) -> PeerClient:
    """Return a client of one other site's agent.

    :param address: where it is; None: as ``peers`` or its record has it
    :raises ConfigurationInvalid: no such peer, or bad certificates
    """
    shows = credentials(conf)
    if address is not None:
        return _client(conf, shows, site, address)
    for named, host, port in agent_options.peers(conf):
        if named == site:
            return _client(conf, shows, site, Address(host, port))
    from glance_geo.replication.cluster import admission

    record = records(conf).get('site', site)
    said = None if record is None else admission.address_of(record)
    if said is None:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] peers lists no site {site!r}, and none is known '
            f'that says where it is'
        )
    return _client(conf, shows, site, said)


def certificate(conf: cfg.ConfigOpts, site: str) -> Certificate:
    """Return the certificate that a site shows now, this one or another; of
    several nodes the oldest.

    :raises Unreachable: one can't be asked
    """
    from glance_geo.replication.cluster import membership

    shows = credentials(conf)
    nodes = membership.nodes_of(records(conf).get('site', site), site)
    asked = [
        _client(conf, shows, site, address)
        for address in nodes.values()
        if address is not None and len(nodes) > 1
    ]
    if not asked and site == conf[options.GROUP].site_name:
        return shows.certificate
    return min(
        map(_shown, asked or [peer(conf, site)]), key=lambda its: its.issued
    )


def _shown(asked: PeerClient) -> Certificate:
    asked.status()
    assert asked.certificate is not None  # it has just shown it
    return asked.certificate


def _client(
    conf: cfg.ConfigOpts, shows: Credentials, site: str, address: Address
) -> PeerClient:
    """Return a client of a site's agent that is at an address."""
    from glance_geo.replication.cluster import admission
    from glance_geo.replication.rpc.peer_client import PeerClient

    return PeerClient(
        site,
        *address,
        shows.client,
        conf[options.GROUP].peer_timeout,
        limits(conf).pace,
        functools.partial(admission.check_peer, records(conf)),
        lambda: agent_options.advertised(conf, shows.addresses),
    )


def limits(conf: cfg.ConfigOpts) -> Limits:
    """Return the limits on what others may take of this node's agent."""
    from glance_geo.replication.rpc.deadlines import MinimumRatePolicy
    from glance_geo.replication.rpc.limits import Limits

    group = conf[options.GROUP]
    return Limits(
        group.handshake_timeout,
        group.request_timeout,
        group.handshakes_per_address,
        group.connections_per_site,
        group.connections,
        group.rpc_requests_per_site,
        group.metadata_threads,
        group.data_threads,
        group.local_fetches,
        MinimumRatePolicy(
            group.rpc_grace_period, group.rpc_min_rate, group.rpc_timeout
        ),
    )


def assemble(conf: cfg.ConfigOpts, shows: Credentials) -> Agent:
    """Return the node's agent, not started.

    :param shows: what it shows others
    :raises ConfigurationInvalid, StoreUnusable: naming what is wrong
    """
    from glance_geo.assembly import ipfs, site_local_stores
    from glance_geo.replication.agent import Agent
    from glance_geo.replication.sync.gossip import Intervals

    registration.register(conf)
    options.check_site(conf)
    group = conf[options.GROUP]
    transfers = transfer_options.transfer_rates(conf)
    chunks = local_chunks(conf)
    made = Agent(
        group.site_name,
        options.node_name(conf),
        records(conf),
        chunks,
        [
            _client(conf, shows, site, Address(host, port))
            for site, host, port in agent_options.peers(conf)
        ],
        Intervals(
            group.sync_interval,
            group.audit_interval,
            group.tombstone_gc_interval,
            group.peer_timeout,
        ),
        _holding_rules(conf),
        ipfs.assemble(conf, records(conf), chunks),
        site_local_stores.freeing(conf),
        location_keys.of(conf).status,
        lambda: agent_options.advertised(conf, shows.addresses),
        functools.partial(_client, conf, shows),
        _nodes(conf),
    )
    made.transfers.traffic.set_limits(*transfers)
    made.contacts.status.zone = group.zone
    made.chunks.filler.default_mode = group.geo_fill
    made.storage.allower.quotas = placement_options.replica_quotas(conf)
    made.exchange.absent.dead_after = group.site_dead_after_hours * 3600
    made.storage.passer.stall_timeout = group.read_stall_timeout
    materializer = made.storage.materializer
    materializer.stores = site_local_stores.names(conf)
    materializer.usual = site_local_stores.usual(conf)
    materializer.copy = site_local_stores.copying(conf)
    return made


def reload(conf: cfg.ConfigOpts, made: Agent) -> None:
    """Have an agent go by the options that may change while it runs, as the
    files have them now.

    :raises ConfigurationInvalid: it goes on as before
    """
    try:
        conf.mutate_config_files()
    except cfg.Error as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    made.transfers.traffic.set_limits(*transfer_options.transfer_rates(conf))
    made.chunks.filler.default_mode = conf[options.GROUP].geo_fill


def _nodes(conf: cfg.ConfigOpts) -> SiteNodes | None:
    """Return the nodes of this node's site, which share its records; None,
    where no other node can reach them."""
    from glance_geo.core.interfaces.backend import Trait
    from glance_geo.db.records import node_registry

    log = records(conf)
    if Trait.SHARED not in log.backend.traits:
        return None
    return node_registry.BackendNodeRegistry(
        log.local_state,
        NodeName(options.node_name(conf)),
        f'{_host()} {conf[options.GROUP].agent_socket}',
        node_registry.ACROSS_SITES
        if log.replicates
        else node_registry.AT_SITE,
    )


def _host() -> str:
    """Return what tells this host, or container, from others."""
    from glance_geo.db.records import fence

    try:
        machine = Path('/etc/machine-id').read_text().strip()
    except OSError:
        machine = fence.boot_id()
    return f'{socket.gethostname()} {machine}'.strip()


def _holding_rules(conf: cfg.ConfigOpts) -> ReplicaSettings:
    from glance_geo.replication.replicas.chunk_backend import ReplicaSettings

    group, name = conf[options.GROUP], store_options.geo_store(conf)
    if name is None:
        return ReplicaSettings(
            group.gc_interval,
            group.geo_trash_days,
            glance_directories=glance_directories(conf),
        )
    return ReplicaSettings(
        group.gc_interval,
        group.geo_trash_days,
        conf[name].geo_dedup_scope == 'site',
        conf[name].geo_compact_rate * 1024 * 1024,
        glance_directories(conf),
        conf[name].geo_scrub_rate * 1024 * 1024,
    )


def start(conf: cfg.ConfigOpts, made: Agent, shows: Credentials) -> None:
    """Start an agent on the configured addresses, and tell systemd."""
    group = conf[options.GROUP]
    made.start(
        agent_options.address(conf, 'listen'),
        shows,
        group.agent_socket,
        group.peer_timeout,
        limits(conf),
        agent_options.address(conf, 'metrics_listen')
        if group.metrics_listen
        else None,
        agent_options.address(conf, 'status_listen')
        if group.status_listen
        else None,
    )
    made.monitor.notify(os.environ)
