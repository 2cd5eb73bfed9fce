# SPDX-License-Identifier: Apache-2.0
"""Builds, starts and reloads the agent, and creates clients for peer sites."""

from __future__ import annotations

import functools
import logging
import os
import socket
from pathlib import Path
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.assembly.glance import record_keys
from glance_geo.assembly.metadata import records
from glance_geo.assembly.stores import local_chunks
from glance_geo.conf import (
    agent_options,
    location_keys,
    options,
    registration,
    store_options,
    transfer_options,
)
from glance_geo.conf.glance_directories import glance_directories
from glance_geo.core import errors
from glance_geo.core.roles import Role
from glance_geo.core.topology import Address, NodeName
from glance_geo.core.transfer.blocks import EncodingMode
from glance_geo.replication.runtime.clock import SystemClock

if TYPE_CHECKING:
    from glance_geo.core.interfaces.nodes import SiteNodes
    from glance_geo.replication.agent import Agent
    from glance_geo.replication.pki.certificates import Certificate
    from glance_geo.replication.pki.tls import Credentials
    from glance_geo.replication.replicas.chunk_backend import ReplicaSettings
    from glance_geo.replication.rpc.peer_client import PeerClient
    from glance_geo.replication.rpc.transport import Transport
    from glance_geo.replication.settings import AgentSettings

LOG = logging.getLogger(__name__)


def credentials(conf: cfg.ConfigOpts) -> Credentials:
    """Load this node's TLS certificate, private key and trusted CAs.

    :raises ConfigurationInvalid: a file is missing, or the files do not match
    """
    from glance_geo.replication.pki.tls import Credentials

    registration.register(conf)
    options.check_site(conf)
    group = conf[options.GROUP]
    return Credentials(
        SystemClock(),
        group.site_name,
        group.ca_file,
        group.cert_file,
        group.key_file,
    )


def peer(
    conf: cfg.ConfigOpts, site: str, address: Address | None = None
) -> PeerClient:
    """Return an RPC client for the agent of another site.

    :param address: the agent's address; by default it is taken from the
        ``peers`` option or from the site's record
    :raises ConfigurationInvalid: the address is unknown, or this node's
        certificates are invalid
    """
    node_credentials = credentials(conf)
    if address is not None:
        return _client(conf, node_credentials, site, address)
    for peer_site, host, port in agent_options.peers(conf):
        if peer_site == site:
            return _client(conf, node_credentials, site, Address(host, port))
    from glance_geo.replication.cluster import trust

    record = records(conf).get('site', site)
    advertised_address = None if record is None else trust.address_of(record)
    if advertised_address is None:
        raise errors.ConfigurationInvalid(
            f'[glance_geo] peers lists no site {site!r}, and no site of that '
            'name has advertised an address: check the name, or add the '
            'site to peers. "glance-geo site bootstrap" also accepts an '
            f'address: --from {site}@HOST:PORT'
        )
    return _client(conf, node_credentials, site, advertised_address)


def certificate(conf: cfg.ConfigOpts, site: str) -> Certificate:
    """Return the TLS certificate that a site (local or remote) currently uses.

    If the site has several nodes, the oldest of their certificates is
    returned.

    :raises Unreachable: one of the site's nodes cannot be contacted
    """
    from glance_geo.replication.cluster import membership

    node_credentials = credentials(conf)
    nodes = membership.nodes_of(records(conf).get('site', site), site)
    clients = [
        _client(conf, node_credentials, site, address)
        for address in nodes.values()
        if address is not None and len(nodes) > 1
    ]
    if not clients and site == conf[options.GROUP].site_name:
        return node_credentials.certificate
    return min(
        map(_fetch_certificate, clients or [peer(conf, site)]),
        key=lambda presented: presented.issued,
    )


def _fetch_certificate(client: PeerClient) -> Certificate:
    client.get_site_status()
    assert client.certificate is not None  # set by the TLS handshake above
    return client.certificate


def _client(
    conf: cfg.ConfigOpts,
    node_credentials: Credentials,
    site: str,
    address: Address,
) -> PeerClient:
    """Return an RPC client for a site's agent at the given address."""
    from glance_geo.replication.cluster import trust

    local_site = conf[options.GROUP].site_name
    return trust.ClientFactory(
        SystemClock(),
        records(conf),
        trust.Admission(SystemClock(), records(conf), local_site, [site]),
        functools.partial(https_transport, conf, node_credentials),
        lambda: agent_options.advertised(conf, node_credentials.addresses),
    ).connect(site, address)


def https_transport(
    conf: cfg.ConfigOpts, node_credentials: Credentials
) -> Transport:
    """Return new mutual TLS connections for one RPC client."""
    from glance_geo.replication.rpc.limits import MinimumRatePolicy
    from glance_geo.replication.rpc.transport import HTTPSTransport

    return HTTPSTransport(
        node_credentials.client,
        conf[options.GROUP].peer_timeout,
        MinimumRatePolicy(),
    )


def assemble(conf: cfg.ConfigOpts, node_credentials: Credentials) -> Agent:
    """Build this node's agent from the configuration, without starting it.

    :param node_credentials: the TLS credentials that the agent presents to
        peers
    :raises ConfigurationInvalid: an option is invalid
    :raises StoreUnusable: the chunk store cannot be opened
    """
    from glance_geo.assembly import encoder, ipfs, site_local_stores
    from glance_geo.replication.agent import Agent
    from glance_geo.replication.runtime.runtime import Runtime

    registration.register(conf)
    options.check_site(conf)
    settings = _settings(conf)
    if warning := check_record_keys(conf):
        LOG.warning('%s', warning)
    chunks = local_chunks(conf)
    # A node without a chunk store has no cache, and so runs no encoder.
    child = encoder.ChildEncoder(os.path.dirname(chunks.cache_directory or ''))
    agent = Agent(
        Runtime.system(),
        settings,
        records(conf),
        chunks,
        {
            site: Address(host, port)
            for site, host, port in agent_options.peers(conf)
        },
        functools.partial(https_transport, conf, node_credentials),
        ipfs.assemble(conf),
        site_local_stores.assemble(conf),
        location_keys.of(conf).status,
        lambda: agent_options.advertised(conf, node_credentials.addresses),
        discovers=True,
        nodes=_nodes(conf),
        keys=node_credentials,
        run_encoder=child,
        stop_encoder=child.stop,
    )

    return agent


def check_record_keys(conf: cfg.ConfigOpts) -> str | None:
    """Fail now if this node cannot sign records, not at every later sync.

    :returns: a warning if the certificate's role makes an option ineffective
    :raises ConfigurationInvalid: the certificate cannot sign records
    """
    group = conf[options.GROUP]
    credential, _ = record_keys(conf).sign(b'')
    if group.zone and credential.role is Role.EDGE:
        return (
            'The option [glance_geo] zone is ignored at an edge site. Remove '
            f'it, and run "glance-geo site set {group.site_name} --zone '
            f'{group.zone}" at a core site'
        )
    return None


def reload(conf: cfg.ConfigOpts, agent: Agent) -> None:
    """Reread the configuration, and apply changes to a running agent.

    Only the bandwidth limits and ``geo_fill`` are applied. That option decides
    whether the rest of a partially read image is downloaded in the background.

    :raises ConfigurationInvalid: the files are invalid; the agent keeps its
        previous settings
    """
    try:
        conf.mutate_config_files()
    except cfg.Error as error:
        raise errors.ConfigurationInvalid(str(error)) from error
    agent.transfers.traffic.set_limits(*transfer_options.transfer_rates(conf))
    agent.chunks.set_default_fill(conf[options.GROUP].geo_fill)


def _nodes(conf: cfg.ConfigOpts) -> SiteNodes | None:
    """Return the registry of this site's nodes, or None if the metadata
    backend cannot be shared between nodes.
    """
    from glance_geo.core.interfaces.backend import Trait
    from glance_geo.db.records import node_registry

    record_store = records(conf)
    if Trait.SHARED not in record_store.backend.traits:
        return None
    return node_registry.BackendNodeRegistry(
        record_store.local_state,
        NodeName(options.node_name(conf)),
        f'{_host()} {conf[options.GROUP].agent_socket}',
        node_registry.ACROSS_SITES
        if record_store.replicates
        else node_registry.AT_SITE,
    )


def _host() -> str:
    """Return a string that identifies this host or container."""
    from glance_geo.db.records import fence

    try:
        machine = Path('/etc/machine-id').read_text().strip()
    except OSError:
        machine = fence.boot_id()
    return f'{socket.gethostname()} {machine}'.strip()


def _settings(conf: cfg.ConfigOpts) -> AgentSettings:
    from glance_geo.replication.rpc.local_client import retired_path
    from glance_geo.replication.settings import AgentSettings
    from glance_geo.replication.sync.peer_sync import Intervals

    group = conf[options.GROUP]
    transfer_rate, site_transfer_rates = transfer_options.transfer_rates(conf)
    return AgentSettings(
        site=group.site_name,
        node=options.node_name(conf),
        zone=group.zone,
        intervals=Intervals(
            group.sync_interval,
            group.audit_interval,
            group.tombstone_gc_interval,
            group.peer_timeout,
        ),
        replicas=_replica_settings(conf),
        transfer_rate=transfer_rate,
        site_transfer_rates=site_transfer_rates,
        transfer_encoding=EncodingMode(group.transfer_encoding),
        transfer_cache_size=group.transfer_cache_size * 1024 * 1024,
        default_fill=group.geo_fill,
        site_dead_after=group.site_dead_after_hours * 3600,
        retired_marker=Path(retired_path(group.agent_socket)),
        read_stall_timeout=group.read_stall_timeout,
    )


def _replica_settings(conf: cfg.ConfigOpts) -> ReplicaSettings:
    from glance_geo.replication.replicas.chunk_backend import ReplicaSettings

    group, name = conf[options.GROUP], store_options.geo_store(conf)
    if name is None:
        return ReplicaSettings(
            group.gc_interval,
            glance_directories=glance_directories(conf),
            deletion_alert_threshold=group.deletion_alert_threshold,
        )
    return ReplicaSettings(
        group.gc_interval,
        conf[name].geo_dedup_scope == 'site',
        conf[name].geo_compact_rate * 1024 * 1024,
        glance_directories(conf),
        conf[name].geo_scrub_rate * 1024 * 1024,
        deletion_alert_threshold=group.deletion_alert_threshold,
    )


def start(
    conf: cfg.ConfigOpts, agent: Agent, node_credentials: Credentials
) -> None:
    """Start an agent on the configured addresses, and notify systemd."""
    group = conf[options.GROUP]
    agent.start(
        agent_options.address(conf, 'listen'),
        node_credentials,
        group.agent_socket,
        group.peer_timeout,
        metrics_listen=agent_options.address(conf, 'metrics_listen')
        if group.metrics_listen
        else None,
        status_listen=agent_options.address(conf, 'status_listen')
        if group.status_listen
        else None,
    )
    agent.monitor.notify(os.environ)
