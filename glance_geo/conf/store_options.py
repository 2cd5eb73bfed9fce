# SPDX-License-Identifier: Apache-2.0
"""Options of the ``geo`` and ``ipfs`` stores, and functions that read them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from oslo_config import cfg

from glance_geo.conf.options import node_name
from glance_geo.conf.registration import register
from glance_geo.core import errors
from glance_geo.core.placement.capacity import UPLOAD_RESERVE_FRACTION

store_opts = [
    cfg.StrOpt(
        'geo_store_datadir',
        default='/var/lib/glance-geo/chunks',
        help='Directory in which this node stores image data. It must be on '
        'a local file system, must not be used by another store, and must '
        'be writable by glance-api and the agent.',
    ),
    cfg.StrOpt(
        'geo_dedup_scope',
        default='project',
        choices=[
            (
                'project',
                "Deduplicate among a project's own images and public images.",
            ),
            ('site', 'Deduplicate among all images of the site.'),
        ],
        help='Set of images among which identical chunks of data are stored '
        'and downloaded only once. With ``site``, a project can infer from '
        'the duration of an upload that another project has the same data.',
    ),
    cfg.IntOpt(
        'geo_store_size_limit',
        default=0,
        min=0,
        help='Maximum size in MiB of the image data in this store. 0 means '
        'the entire disk, except for a reserve. Above 90% of the limit, the '
        'agent evicts replicas that the placement policy does not require '
        'at this site, least recently read first. It evicts a replica only '
        'after another site has committed to keeping its own.',
    ),
    cfg.IntOpt(
        'geo_upload_reserve',
        default=round(100 * UPLOAD_RESERVE_FRACTION),
        min=0,
        max=90,
        help="Percentage of the store's capacity (its size limit, or else "
        'the disk size) that is reserved for uploads. The agent does not '
        'start a replica that would use this reserved space.',
    ),
    cfg.FloatOpt(
        'geo_compact_rate',
        default=32.0,
        min=0,
        help='Maximum rate in MiB per second at which the agent rewrites '
        'pack files to reclaim the space of deleted chunks. 0 means '
        'unlimited. Lower it if compaction slows down other disk access. '
        'Advanced option.',
    ),
    cfg.FloatOpt(
        'geo_scrub_rate',
        default=4.0,
        min=0,
        help='Rate in MiB per second at which the agent reads stored data '
        'in the background to detect corruption (scrubbing). Corrupt data '
        'that the placement policy requires at this site is downloaded '
        'again from another site. A scrub starts every 7 days and resumes '
        'after a restart. 0 disables scrubbing, so data is verified only '
        'when it is read.',
    ),
]


ipfs_opts = [
    cfg.StrOpt(
        'ipfs_api',
        default='/ip4/127.0.0.1/tcp/5001/http',
        help="Address of the RPC API of this site's IPFS node (Kubo), "
        'as a multiaddr: ``/ip4/127.0.0.1/tcp/5001/http``, '
        '``/dns/host/tcp/443/https`` or ``/unix/run/ipfs/api.sock``. '
        'The store keeps its images on that node.',
    ),
    cfg.StrOpt(
        'ipfs_auth_file',
        default='',
        sample_default='/etc/glance-geo/ipfs.auth',
        help='Path of a file with the credentials for the IPFS RPC API: '
        '``basic:<user>:<password>`` or ``bearer:<token>``, as in the '
        "node's ``API.Authorizations`` setting. If empty, no "
        'credentials are sent.',
    ),
    cfg.StrOpt(
        'ipfs_ca_file',
        default='',
        help='Path of the CA certificate used to verify an IPFS node '
        "that is reached over HTTPS. If empty, the system's trusted "
        'CAs are used.',
    ),
    cfg.FloatOpt(
        'ipfs_timeout',
        default=30.0,
        min=1.0,
        help='Seconds to wait for the IPFS node. After this time, a '
        'block that no peer provides is treated as missing, and a node '
        'that does not respond is treated as down.',
    ),
]


def _only_store(
    conf: cfg.ConfigOpts, kind: str, opts: list[Any]
) -> str | None:
    """Return the name of this node's store of type ``kind``, or None.

    Also registers the store's options.

    :raises ConfigurationInvalid: several stores have that type
    """
    backends: Any = conf.enabled_backends or {}
    names = [
        name for name, store_type in backends.items() if store_type == kind
    ]
    if len(names) > 1:
        raise errors.ConfigurationInvalid(
            f'enabled_backends names several stores of type {kind}, but a '
            'node supports only one: remove the others'
        )
    if not names:
        return None
    conf.register_opts(opts, group=names[0])
    return names[0]


def geo_store(conf: cfg.ConfigOpts) -> str | None:
    """Return the name of the ``geo`` store in ``enabled_backends``, or None.

    :raises ConfigurationInvalid: several stores have that type
    """
    return _only_store(conf, 'geo', store_opts)


def ipfs_store(conf: cfg.ConfigOpts) -> str | None:
    """Return the name of the ``ipfs`` store in ``enabled_backends``, or None.

    :raises ConfigurationInvalid: several stores have that type
    """
    return _only_store(conf, 'ipfs', ipfs_opts)


def enabled_scheme(conf: cfg.ConfigOpts) -> str | None:
    """Return ``geo`` or ``ipfs``, whichever store type is enabled on this
    node.

    Returns ``geo`` if both are enabled, and None if neither is.
    """
    try:
        backends: Any = conf.enabled_backends or {}
    except cfg.NoSuchOptError:
        return None  # not a Glance process
    return next(
        (kind for kind in ('geo', 'ipfs') if kind in backends.values()), None
    )


def ipfs_node(conf: cfg.ConfigOpts, store: str) -> tuple[str, str, str, float]:
    """Return the settings that connect a store to its IPFS node.

    :returns: (API address, credentials, CA file, timeout in seconds)
    :raises ConfigurationInvalid: the credentials file cannot be read
    """
    group = conf[store]
    path, secret = group.ipfs_auth_file, ''
    if path:
        try:
            secret = Path(path).read_text().strip()
        except OSError as error:
            raise errors.ConfigurationInvalid(
                f'[{store}] ipfs_auth_file {path}: {error.strerror}'
            ) from error
    return (group.ipfs_api, secret, group.ipfs_ca_file, group.ipfs_timeout)


def store_directory(conf: cfg.ConfigOpts, store: str = '') -> tuple[str, str]:
    """Return (store name, data directory) of this node's ``geo`` store.

    :param store: the store's name, if it is known
    :raises ConfigurationInvalid: no such store is enabled, or
        ``geo_store_datadir`` is not set
    """
    name = store or geo_store(conf)
    if name is None:
        raise errors.ConfigurationInvalid(
            'this node has no geo store: enabled_backends must name one '
            'store of type geo, such as enabled_backends = geo:geo'
        )
    directory = conf[name].geo_store_datadir
    if not directory:
        raise errors.ConfigurationInvalid(
            f'[{name}] geo_store_datadir is not set: set it to the directory '
            'for image data'
        )
    return name, directory


def store_owner(conf: cfg.ConfigOpts, store: str) -> str:
    """Return the label (store and node name) that marks a data directory as
    belonging to this store.
    """
    register(conf)
    return f'{store} at {node_name(conf)}'


def store_limits(conf: cfg.ConfigOpts, store: str) -> dict[str, Any]:
    """Return a geo store's size limits as ``ChunkStore`` arguments.

    :param store: the store's name in ``enabled_backends``
    :returns: ``limit``, the maximum size in bytes, and ``upload_share``, the
        fraction of the capacity that is reserved for uploads
    """
    return {
        'limit': conf[store].geo_store_size_limit * 1024 * 1024,
        'upload_share': conf[store].geo_upload_reserve / 100,
    }
