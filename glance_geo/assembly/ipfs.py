# SPDX-License-Identifier: Apache-2.0
"""Builds the client of the ``ipfs`` store from the configuration."""

from __future__ import annotations

from typing import TYPE_CHECKING

from oslo_config import cfg

from glance_geo import drivers
from glance_geo.conf import store_options
from glance_geo.core import errors
from glance_geo.operations.ipfs import StoreNode
from glance_geo.replication.replicas.ipfs_backend import IPFSStore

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


def store_node(conf: cfg.ConfigOpts) -> StoreNode:
    """Return this site's ``ipfs`` store with its IPFS client.

    :raises ConfigurationInvalid: the site has no such store
    """
    store = store_options.ipfs_store(conf)
    if store is None:
        raise errors.ConfigurationInvalid(
            'no store of this site uses IPFS: enabled_backends names none '
            'of type ipfs'
        )
    return StoreNode(store, node(conf, store))


def assemble(conf: cfg.ConfigOpts) -> IPFSStore | None:
    """Return the ``ipfs`` store for the agent, or None if there is none.

    :raises ConfigurationInvalid: an option is invalid
    """
    store = store_options.ipfs_store(conf)
    if store is None:
        return None
    client = node(conf, store)
    from glance_geo.store.ipfs.pins import PinReferences

    return IPFSStore(store, PinReferences(client, store), client.state)
