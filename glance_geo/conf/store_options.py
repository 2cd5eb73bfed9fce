# SPDX-License-Identifier: Apache-2.0
"""Options of the geo and ipfs stores, and what follows from them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from oslo_config import cfg

from glance_geo.conf.options import node_name
from glance_geo.conf.registration import register
from glance_geo.core import errors
from glance_geo.core.placement.capacity import UPLOAD_RESERVE_FRACTION

_chunk_opts = [
    cfg.StrOpt(
        'geo_store_datadir',
        sample_default='/var/lib/glance-geo/chunks',
        help="Folder of this node's chunk store, on a local file system, "
        'which no other store uses. Glance and the agent must both be '
        'able to write to it. Required.',
    ),
    cfg.StrOpt(
        'geo_dedup_scope',
        default='project',
        choices=[
            ('project', "a project's own images and public ones"),
            ('site', 'all images of the site'),
        ],
        help='Among which images equal chunks are stored and fetched once. '
        'With ``site``, how long an upload takes can tell a project '
        'whether another one has the same bytes.',
    ),
    cfg.IntOpt(
        'geo_store_size_limit',
        default=0,
        min=0,
        help='MiB that the packs of the store may take; 0: all of the disk '
        'but a reserve. When they take more than nine tenths of it, the '
        'agent evicts copies that placement does not want here, the '
        'least recently read first, each once another site has promised '
        'to keep its own.',
    ),
    cfg.IntOpt(
        'geo_upload_reserve',
        default=round(100 * UPLOAD_RESERVE_FRACTION),
        min=0,
        max=90,
        help='Percent of what the store may take (by its limit, or by the end '
        'of the disk) that copies from other sites leave to uploads. An '
        'image that placement wants here and that does not fit before '
        'is not begun.',
    ),
    cfg.FloatOpt(
        'geo_compact_rate',
        default=32.0,
        min=0,
        help='MiB that the agent copies in a second when it rewrites packs '
        'that are partly dead; 0: as fast as the disk goes.',
    ),
    cfg.FloatOpt(
        'geo_scrub_rate',
        default=4.0,
        min=0,
        help='MiB that the agent reads in a second to find what the disk has '
        'damaged, before somebody needs it; what placement wants here is then '
        'fetched from another site. It begins anew every week, and goes on '
        'where it was after a restart. 0: only what is read is verified.',
    ),
]


def _node_opts(prefix: str, address: str, use: str) -> list[Any]:
    """Return the options that say which node of IPFS a store uses.

    :param prefix: glance_store registers all drivers' options in one group,
        where those of two must not have one name
    """
    return [
        cfg.StrOpt(
            f'{prefix}ipfs_api',
            default=address,
            sample_default='/ip4/127.0.0.1/tcp/5001/http',
            help="Address of the RPC of this site's node of IPFS (Kubo), as "
            'a multiaddr: ``/ip4/127.0.0.1/tcp/5001/http``, '
            '``/dns/host/tcp/443/https`` or '
            f'``/unix/run/ipfs/api.sock``. {use}',
        ),
        cfg.StrOpt(
            f'{prefix}ipfs_auth_file',
            default='',
            sample_default='/etc/glance-geo/ipfs.auth',
            help='File with what the RPC wants: ``basic:<user>:<password>`` '
            "or ``bearer:<token>``, as in the node's "
            '``API.Authorizations``. Empty: nothing.',
        ),
        cfg.StrOpt(
            f'{prefix}ipfs_ca_file',
            default='',
            help='Certificate of the authority of an https node. Empty: the '
            "system's.",
        ),
        cfg.FloatOpt(
            f'{prefix}ipfs_timeout',
            default=30.0,
            min=1.0,
            help='Seconds after which a block that nobody gives counts as '
            'missing, and a node that does not answer as down.',
        ),
    ]


ipfs_opts = _node_opts(
    '', '/ip4/127.0.0.1/tcp/5001/http', 'The images are kept there.'
)


store_opts = [
    *_chunk_opts,
    *_node_opts(
        'geo_',
        '',
        "With it, chunks can come from the swarm beside other sites' "
        'agents. Empty: no IPFS.',
    ),
    cfg.BoolOpt(
        'geo_ipfs_publish',
        default=True,
        help='With ``geo_ipfs_api``: offer the chunks of the images that this '
        'site holds whole, and whose placement lets every site have '
        'them, to the swarm. They are kept once more there, not '
        'compressed.',
    ),
    cfg.BoolOpt(
        'geo_ipfs_prefer',
        default=False,
        help='With ``geo_ipfs_api``: ask the swarm for missing chunks before '
        "other sites' agents, not after them.",
    ),
]


def _only_store(
    conf: cfg.ConfigOpts, kind: str, opts: list[Any]
) -> str | None:
    """Return the name of the node's store of a type, if it has one.

    :raises ConfigurationInvalid: it has several
    """
    backends: Any = conf.enabled_backends or {}
    names = [name for name, its in backends.items() if its == kind]
    if len(names) > 1:
        raise errors.ConfigurationInvalid(
            f'enabled_backends names several stores of type {kind}: a node '
            f'has one'
        )
    if not names:
        return None
    conf.register_opts(opts, group=names[0])
    return names[0]


def geo_store(conf: cfg.ConfigOpts) -> str | None:
    """Return the node's geo store; raises as ``_only_store``."""
    return _only_store(conf, 'geo', store_opts)


def ipfs_store(conf: cfg.ConfigOpts) -> str | None:
    """Return the node's ipfs store; raises as ``_only_store``."""
    return _only_store(conf, 'ipfs', ipfs_opts)


def answering_scheme(conf: cfg.ConfigOpts) -> str | None:
    """Return the scheme of a driver of ours that the node has, if any."""
    try:
        backends: Any = conf.enabled_backends or {}
    except cfg.NoSuchOptError:
        return None  # no process of Glance
    return next(
        (kind for kind in ('geo', 'ipfs') if kind in backends.values()), None
    )


def ipfs_node(conf: cfg.ConfigOpts, store: str) -> tuple[str, str, str, float]:
    """Return (address, secret, authority's file, time limit in seconds) of
    the node of IPFS that a store uses; the address is '' where it uses none.

    :raises ConfigurationInvalid: a file can't be read; no secret is shown
    """
    prefix = 'geo_' if store == geo_store(conf) else ''
    group = conf[store]
    path, secret = group[f'{prefix}ipfs_auth_file'], ''
    if path:
        try:
            secret = Path(path).read_text().strip()
        except OSError as error:
            raise errors.ConfigurationInvalid(
                f'[{store}] {prefix}ipfs_auth_file {path}: {error.strerror}'
            ) from error
    return (
        group[f'{prefix}ipfs_api'],
        secret,
        group[f'{prefix}ipfs_ca_file'],
        group[f'{prefix}ipfs_timeout'],
    )


def store_folder(conf: cfg.ConfigOpts) -> tuple[str, str]:
    """Return (store name, folder) of the node's geo store.

    :raises ConfigurationInvalid: there is none, or it has no folder
    """
    name = geo_store(conf)
    if name is None:
        raise errors.ConfigurationInvalid(
            'enabled_backends must name one store of type geo, such as '
            'enabled_backends = geo:geo'
        )
    folder = conf[name].geo_store_datadir
    if not folder:
        raise errors.ConfigurationInvalid(
            f'[{name}] geo_store_datadir is not set'
        )
    return name, folder


def store_owner(conf: cfg.ConfigOpts, store: str) -> str:
    """Return the owner's name with which the folder of a geo store is
    marked."""
    register(conf)
    return f'{store} at {node_name(conf)}'


def store_limits(conf: cfg.ConfigOpts, store: str) -> dict[str, Any]:
    """Return the size limits of a geo store, as arguments of
    ``ChunkStore``."""
    return {
        'limit': conf[store].geo_store_size_limit * 1024 * 1024,
        'upload_share': conf[store].geo_upload_reserve / 100,
    }
