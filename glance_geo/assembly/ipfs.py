# SPDX-License-Identifier: Apache-2.0
"""Puts together what a site does with IPFS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo.conf import options, store_options
from glance_geo.core import errors
from glance_geo.core.interfaces.chunks import LocalChunks
from glance_geo.core.interfaces.records import SiteRecords
from glance_geo.operations.ipfs import StoreNode
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend, Probe
from glance_geo.replication.replicas.pins import PinHolder
from glance_geo.replication.replicas.publisher import Publisher

if TYPE_CHECKING:
    from glance_geo.store.ipfs.chunks import IPFSChunkProvider
    from glance_geo.store.ipfs.node import IPFSNode


def node(conf: cfg.ConfigOpts, store: str) -> IPFSNode:
    """Return the node of IPFS that a store uses; it may be down.

    :raises ConfigurationInvalid: naming the option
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
    """Return the stores of this site that use IPFS, with their nodes.

    :raises ConfigurationInvalid: there are none
    """
    files, geo = store_options.ipfs_store(conf), store_options.geo_store(conf)
    found = []
    if files is not None:
        found.append(StoreNode(files, False, node(conf, files)))
    if geo is not None and conf[geo].geo_ipfs_api:
        found.append(StoreNode(geo, True, node(conf, geo)))
    if not found:
        raise errors.ConfigurationInvalid(
            'no store of this site uses IPFS: enabled_backends names none '
            'of type ipfs, and the geo store has no geo_ipfs_api'
        )
    return found


def assemble(
    conf: cfg.ConfigOpts, log: SiteRecords, chunks: LocalChunks
) -> IPFSBackend:
    """Return the part of a node's agent that works with IPFS.

    :raises ConfigurationInvalid: naming the option
    """
    probes: dict[str, Probe] = {}
    files, geo = store_options.ipfs_store(conf), store_options.geo_store(conf)
    pinner = None if files is None else _pinner(conf, log, files, probes)
    if geo is None or not conf[geo].geo_ipfs_api:
        return IPFSBackend(pinner, probes=probes)
    publications, provider = _for_chunks(conf, log, chunks, geo, probes)
    return IPFSBackend(
        pinner, publications, provider, conf[geo].geo_ipfs_prefer, probes
    )


def _pinner(
    conf: cfg.ConfigOpts,
    log: SiteRecords,
    store: str,
    probes: dict[str, Probe],
) -> PinHolder:
    made = node(conf, store)
    from glance_geo.store.ipfs.pins import PinReferences

    probes[store] = made.state
    group = conf[options.GROUP]
    return PinHolder(
        group.site_name,
        options.node_name(conf),
        store,
        log,
        PinReferences(made, store),
        group.geo_trash_days,
    )


def _for_chunks(
    conf: cfg.ConfigOpts,
    log: SiteRecords,
    chunks: LocalChunks,
    store: str,
    probes: dict[str, Probe],
) -> tuple[Publisher | None, IPFSChunkProvider]:
    made = node(conf, store)
    from glance_geo.store.ipfs.chunks import (
        IPFSChunkProvider,
        IPFSChunkPublisher,
    )
    from glance_geo.store.ipfs.pins import PinReferences

    probes[store] = made.state
    if not conf[store].geo_ipfs_publish:
        return None, IPFSChunkProvider(made)
    publisher = IPFSChunkPublisher(made, PinReferences(made, store))
    return Publisher(
        log, chunks, publisher, publisher.repair
    ), IPFSChunkProvider(made)
