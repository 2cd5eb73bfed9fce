# SPDX-License-Identifier: Apache-2.0
"""Builds the IPFS clients from the configuration."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo import drivers
from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.operations.ipfs import StoreNode
from glance_geo.replication.replicas.ipfs_backend import IPFSStores

if TYPE_CHECKING:
    from glance_geo.store.ipfs.node import IPFSNode


def node(conf: cfg.ConfigOpts, store: str) -> IPFSNode:
    """Return a client for the IPFS node of the named store, without checking
    that the node is running.

    :raises ConfigurationInvalid: an option is invalid, or the client library
        is not installed
    """
    with drivers.required('ipfs', f'[{store}] uses IPFS, which'):
        from glance_geo.store.ipfs.node import IPFSNode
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


def assemble(conf: cfg.ConfigOpts) -> IPFSStores:
    """Build the clients with which the agent pins, publishes and fetches data.

    :raises ConfigurationInvalid: an option is invalid
    """
    files, geo = store_options.ipfs_store(conf), store_options.geo_store(conf)
    clients = IPFSStores()
    if files is not None:
        file_node = node(conf, files)
        from glance_geo.store.ipfs.pins import PinReferences

        clients = IPFSStores(
            files,
            PinReferences(file_node, files),
            probes={files: file_node.state},
        )
    if geo is None or not conf[geo].geo_ipfs_api:
        return clients
    chunk_node = node(conf, geo)
    from glance_geo.store.ipfs.chunks import (
        IPFSChunkProvider,
        IPFSChunkPublisher,
    )
    from glance_geo.store.ipfs.pins import PinReferences

    return dataclasses.replace(
        clients,
        publisher=(
            IPFSChunkPublisher(chunk_node, PinReferences(chunk_node, geo))
            if conf[geo].geo_ipfs_publish
            else None
        ),
        chunks=IPFSChunkProvider(chunk_node),
        is_preferred=conf[geo].geo_ipfs_prefer,
        probes={**clients.probes, geo: chunk_node.state},
    )
