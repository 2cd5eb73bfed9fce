# SPDX-License-Identifier: Apache-2.0
"""Builds the IPFS clients and the agent's IPFS backend from the
configuration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.conf import options, store_options
from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.operations.ipfs import StoreNode
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend, Probe
from glance_geo.replication.replicas.pins import PinBackend
from glance_geo.replication.replicas.publisher import ReplicaPublisher

if TYPE_CHECKING:
    from glance_geo.store.ipfs.chunks import IPFSChunkProvider
    from glance_geo.store.ipfs.node import IPFSNode


def node(conf: cfg.ConfigOpts, store: str) -> IPFSNode:
    """Return a client for the IPFS node of the named store, without checking
    that the node is running.

    :raises ConfigurationInvalid: an option is invalid, or the client library
        is not installed
    """
    try:
        from glance_geo.store.ipfs.node import IPFSNode
    except ImportError as error:
        raise errors.ConfigurationInvalid(
            f'[{store}] uses IPFS, which needs a client library: {error}. '
            f'Install glance_geo[ipfs]'
        ) from error
    return IPFSNode(*store_options.ipfs_node(conf, store))


def stores(conf: cfg.ConfigOpts) -> list[StoreNode]:
    """Return this site's stores that use IPFS, each with its IPFS client.

    :raises ConfigurationInvalid: no store uses IPFS
    """
    files, geo = store_options.ipfs_store(conf), store_options.geo_store(conf)
    store_nodes = []
    if files is not None:
        store_nodes.append(StoreNode(files, False, node(conf, files)))
    if geo is not None and conf[geo].geo_ipfs_api:
        store_nodes.append(StoreNode(geo, True, node(conf, geo)))
    if not store_nodes:
        raise errors.ConfigurationInvalid(
            'no store of this site uses IPFS: enabled_backends names none '
            'of type ipfs, and the geo store has no geo_ipfs_api'
        )
    return store_nodes


def assemble(
    conf: cfg.ConfigOpts, records: SiteRecords, chunks: LocalChunks
) -> IPFSBackend:
    """Build the agent component that pins, publishes and fetches data in IPFS.

    The component is inactive if no store uses IPFS.

    :raises ConfigurationInvalid: an option is invalid
    """
    probes: dict[str, Probe] = {}
    files, geo = store_options.ipfs_store(conf), store_options.geo_store(conf)
    pinner = None if files is None else _pinner(conf, records, files, probes)
    if geo is None or not conf[geo].geo_ipfs_api:
        return IPFSBackend(pinner, probes=probes)
    publications, provider = _for_chunks(conf, records, chunks, geo, probes)
    return IPFSBackend(
        pinner, publications, provider, conf[geo].geo_ipfs_prefer, probes
    )


def _pinner(
    conf: cfg.ConfigOpts,
    records: SiteRecords,
    store: str,
    probes: dict[str, Probe],
) -> PinBackend:
    ipfs_node = node(conf, store)
    from glance_geo.store.ipfs.pins import PinReferences

    probes[store] = ipfs_node.state
    group = conf[options.GROUP]
    return PinBackend(
        group.site_name,
        options.node_name(conf),
        store,
        records,
        PinReferences(ipfs_node, store),
        group.geo_trash_days,
    )


def _for_chunks(
    conf: cfg.ConfigOpts,
    records: SiteRecords,
    chunks: LocalChunks,
    store: str,
    probes: dict[str, Probe],
) -> tuple[ReplicaPublisher | None, IPFSChunkProvider]:
    ipfs_node = node(conf, store)
    from glance_geo.store.ipfs.chunks import (
        IPFSChunkProvider,
        IPFSChunkPublisher,
    )
    from glance_geo.store.ipfs.pins import PinReferences

    probes[store] = ipfs_node.state
    if not conf[store].geo_ipfs_publish:
        return None, IPFSChunkProvider(ipfs_node)
    publisher = IPFSChunkPublisher(ipfs_node, PinReferences(ipfs_node, store))
    return ReplicaPublisher(
        records, chunks, publisher, publisher.repair
    ), IPFSChunkProvider(ipfs_node)
