# SPDX-License-Identifier: Apache-2.0
"""Opens the node's chunk store, and enforces placement on reads and
uploads.
"""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.assembly import glance, local, sql
from glance_geo.assembly.metadata import records
from glance_geo.conf import options, registration, store_options
from glance_geo.core import errors, user_messages

if TYPE_CHECKING:
    from glance_geo.core.decisions import Placement
    from glance_geo.core.images.image_info import ImageInfo
    from glance_geo.core.interfaces.chunks import LocalChunks
    from glance_geo.core.records.record import Record
    from glance_geo.operations.store_identity import StoreIdentity
    from glance_geo.store.chunks.chunkstore import ChunkStore


def location_metadata(conf: cfg.ConfigOpts) -> dict[str, str]:
    """Return the metadata to store with a new image location.

    With ``metadata_backend = sql`` it names this site, because Glance's
    database does not record where an image was uploaded. Otherwise it is
    empty.
    """
    registration.register(conf)
    group = conf[options.GROUP]
    if group.metadata_backend != options.SQL:
        return {}
    return {'site': group.site_name}


def chunk_store(conf: cfg.ConfigOpts) -> ChunkStore:
    """Open this node's chunk store, which holds image data on the local disk.

    :raises ConfigurationInvalid: no geo store is configured
    :raises StoreUnusable: the store's directory cannot be used, or is not the
        one that the node used before
    """
    check_disk(conf)
    return open_for_writing(conf)


def open_for_writing(conf: cfg.ConfigOpts, name: str = '') -> ChunkStore:
    """Open a chunk store that asks the agent to free space when it is full.

    :param name: the store's name in ``enabled_backends``; '' for the only one
    """
    store = _open_store(conf, name)
    store.request_space = functools.partial(local.request_space, conf)
    return store


def service_store(conf: cfg.ConfigOpts) -> ChunkStore:
    """Open the chunk store when glance-api or the agent starts.

    The first start records the store in the metadata.

    :raises ConfigurationInvalid: an option or the metadata backend is invalid
    :raises StoreUnusable: the chunk store or the metadata is not the one that
        the node used before, or the store's directory cannot be used
    """
    identity = _identity(conf)
    if identity is None:
        return _open_store(conf)
    identity.check()
    identity.check_metadata()
    store = _open_store(conf)
    identity.register()
    records(conf).backend.close_idle()  # Some servers fork now.
    return store


def check_disk(conf: cfg.ConfigOpts) -> None:
    """Check that the chunk store is the one that this node used before.

    The check is skipped if the metadata is missing or cannot be read.

    :raises StoreUnusable: the directory is empty or has another store
    """
    database = options.database_file(conf)
    if database is not None and not os.path.exists(database):
        return  # Opening the database would create it.
    with contextlib.suppress(
        errors.ConfigurationInvalid, errors.BackendUnavailable
    ):
        if identity := _identity(conf):
            identity.check()


def accept_disk(conf: cfg.ConfigOpts) -> None:
    """Make the configured directory this node's chunk store from now on.

    An empty directory becomes a new store. Safe to run again.

    :raises GeoError: the directory or the metadata cannot be used
    """
    _open_store(conf).close()
    if identity := _identity(conf):
        identity.accept()
        records(conf).new_database.accept()


def _identity(conf: cfg.ConfigOpts) -> StoreIdentity | None:
    from glance_geo.assembly.image_data import site_records
    from glance_geo.operations.store_identity import StoreIdentity

    _, directory = store_options.store_directory(conf)
    record_store = site_records(conf)
    if record_store is None:
        return None
    node = options.node_name(conf)
    return StoreIdentity(record_store.backend, node, directory)


def _open_store(conf: cfg.ConfigOpts, name: str = '') -> ChunkStore:
    from glance_geo.store.chunks.chunkstore import ChunkStore

    name, directory = store_options.store_directory(conf, name)
    return ChunkStore(
        directory,
        store_options.store_owner(conf, name),
        **store_options.store_limits(conf, name),
    )


def dedup_project(
    conf: cfg.ConfigOpts, store: str, image: str, context: Any = None
) -> str:
    """Return the ID of the project within which an image is deduplicated.

    An image shares chunks only with that project's images and with the data
    that is common to all projects. The result is '' if the image belongs to
    this common data, which is true of public images, and of all images if
    ``geo_dedup_scope = site``.

    :param store: the store's name in ``enabled_backends``
    :param context: request context, whose project is used if the metadata has
        no record of the image
    """
    from glance_geo.core.images.image_info import (
        chunk_project,
        read_image_info,
    )

    site_wide = conf[store].geo_dedup_scope == 'site'
    data_api = glance.PROCESS.opened()
    if (
        not site_wide
        and data_api is not None
        and conf[options.GROUP].metadata_backend != options.SQL
    ):
        record = data_api.records.get('image', image)
        if record is not None:
            return chunk_project(read_image_info(record), site_wide)
    return '' if site_wide else getattr(context, 'project_id', None) or ''


def local_chunks(conf: cfg.ConfigOpts) -> LocalChunks:
    """Open this node's chunk store, or return an empty placeholder if the node
    has only an IPFS store, or a damaged index.
    """
    from glance_geo.store.chunks.null_store import NullChunkStore

    if store_options.geo_store(conf) is None and store_options.ipfs_store(
        conf
    ):
        return NullChunkStore()
    try:
        return service_store(conf)
    except errors.IndexDamaged as error:
        # The agent still replicates metadata, and reports the damage.
        return NullChunkStore(str(error))


def _known_images(
    conf: cfg.ConfigOpts, image: str
) -> Iterator[tuple[ImageInfo, Placement]]:
    """Yield the images whose locations may name an id, with their placement.

    The image with that id is first. Finding the others takes further reads,
    which a caller avoids by stopping early.

    Yields nothing if the site has no records (Glance's SQL without an agent).
    """
    from glance_geo.core.decisions import Placement
    from glance_geo.core.images.image_info import read_image_info

    try:
        record_store = records(conf)
    except errors.ConfigurationInvalid:
        # In the SQL mode, Glance can serve an image although the agents'
        # tables are unusable. That must not disable the zone checks.
        is_sql = conf[options.GROUP].metadata_backend == options.SQL
        if is_sql and sql.is_on(conf):
            raise
        return

    def candidates() -> Iterator[Record]:
        if record := record_store.get('image', image):
            yield record
        yield from (
            other
            for other in record_store.images_of(image)
            if other.id != image
        )

    for image_info in map(read_image_info, candidates()):
        yield (
            image_info,
            Placement(record_store, image_info, include_prefetch=False),
        )


def check_placement(conf: cfg.ConfigOpts, image: str, cid: str) -> None:
    """Check that the placement policy allows this site to read an image from
    IPFS.

    :param cid: the IPFS content ID of the image's file
    :raises PlacementForbidden: the policy excludes this site
    """
    site = conf[options.GROUP].site_name
    for image_info, placement in _known_images(conf, image):
        if any(file.cid == cid for file in image_info.files):
            denial = placement.denial(site)
            if denial is None:
                return  # An alias must not hide the image.
            raise user_messages.read_forbidden_error(image, site, denial)


def check_read_zone(conf: cfg.ConfigOpts, image: str, manifest: bytes) -> None:
    """Check that an image's placement lets this node serve its data.

    The image property ``geo_zones`` restricts the data to certain zones
    (groups of sites). A site outside them must not serve the data, even if
    this node has a replica. A site that only the policy excludes serves a
    complete replica. A partial one would fail in the middle of the response,
    because the agent may not download the rest.

    :param manifest: hash of the manifest of the data to be read
    :raises PlacementForbidden: the node must not serve the data
    """
    site = conf[options.GROUP].site_name
    for image_info, placement in _known_images(conf, image):
        if image_info.ready and manifest in image_info.manifests:
            denial = placement.denial(site)
            if denial is None or (
                placement.is_in_zones(site) and is_local(conf, image_info)
            ):
                return
            raise user_messages.read_forbidden_error(image, site, denial)


def check_upload_zone(conf: cfg.ConfigOpts, image: str) -> None:
    """Check that this site is in a zone where an image may be uploaded.

    The image property ``geo_zones`` restricts the data to certain zones
    (groups of sites). glance_geo's database API checks this earlier, except
    with ``metadata_backend = sql``.

    :raises PlacementForbidden: the site is outside the zones
    """
    for image_info, placement in _known_images(conf, image):
        if image_info.image == image:
            placement.check_upload(conf[options.GROUP].site_name)
            return


def has_data(conf: cfg.ConfigOpts, image: str) -> bool:
    """Return True if a store already has an image's data, as is the case for
    the copy-image import method.
    """
    for image_info, _ in _known_images(conf, image):
        return image_info.image == image and image_info.ready
    return False


def is_local(conf: cfg.ConfigOpts, image_info: ImageInfo) -> bool:
    """Return True if this node has a complete replica of an image.

    The replica must be entirely in the chunk store or entirely in the IPFS
    store.
    """
    if image_info.manifests and store_options.geo_store(conf) is not None:
        with contextlib.closing(_open_store(conf)) as chunks:
            for manifest in image_info.manifests:
                present, total, _ = chunks.view(
                    image_info.names, manifest
                ).chunk_counts()
                if present == total > 0:
                    return True
    ipfs_store = store_options.ipfs_store(conf)
    if not image_info.files or ipfs_store is None:
        return False
    from glance_geo.assembly import ipfs
    from glance_geo.store.ipfs.pins import PinReferences

    cids = {file.cid for file in image_info.files}
    return any(
        pin.image in image_info.names and pin.cid in cids
        for pin in PinReferences(ipfs.node(conf, ipfs_store), ipfs_store).all()
    )
