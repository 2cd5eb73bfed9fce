# SPDX-License-Identifier: Apache-2.0
"""Opens the node's chunk store, and says where images may be stored and
read."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.assembly import glance
from glance_geo.assembly.metadata import records
from glance_geo.conf import options, registration, store_options
from glance_geo.core import errors, user_messages

if TYPE_CHECKING:
    from glance_geo.core.decisions import Placement
    from glance_geo.core.images.image_info import ImageInfo
    from glance_geo.core.interfaces.chunks import LocalChunks
    from glance_geo.core.records.record import Record
    from glance_geo.store.chunks.chunkstore import ChunkStore


def location_metadata(conf: cfg.ConfigOpts) -> dict[str, str]:
    """Return the metadata of a new location. It names the site where no record
    does: in Glance's own database."""
    registration.register(conf)
    group = conf[options.GROUP]
    if group.metadata_backend != options.SQL:
        return {}
    return {'site': group.site_name}


def chunk_store(conf: cfg.ConfigOpts) -> ChunkStore:
    """Open the node's chunk store.

    :raises ConfigurationInvalid, StoreUnusable: naming what is wrong
    """
    from glance_geo.store.chunks.chunkstore import ChunkStore

    name, folder = store_options.store_directory(conf)
    return ChunkStore(
        folder,
        store_options.store_owner(conf, name),
        **store_options.store_limits(conf, name),
    )


def dedup_project(
    conf: cfg.ConfigOpts, store: str, image: str, context: Any = None
) -> str:
    """Return the project among whose chunks an image's are stored.

    '' for what all projects share: public images, and with
    ``geo_dedup_scope = site`` all.

    :param context: says whose an image is that metadata does not know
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
    """Open the node's chunk store, or what stands in where it has none."""
    if store_options.geo_store(conf) is None and store_options.ipfs_store(
        conf
    ):
        from glance_geo.store.chunks.null_store import NullChunkStore

        return NullChunkStore()
    return chunk_store(conf)


def _known_images(
    conf: cfg.ConfigOpts, image: str
) -> Iterator[tuple[ImageInfo, Placement]]:
    """Yield the images whose locations may name an id, with their placement.

    The image with that id is first. Finding the others takes an index query,
    which a caller avoids by stopping early.

    Yields nothing if the site has no records (Glance's SQL without an agent).
    """
    from glance_geo.core.decisions import Placement
    from glance_geo.core.images.image_info import read_image_info

    try:
        known = records(conf)
    except errors.ConfigurationInvalid:
        return

    def candidates() -> Iterator[Record]:
        if record := known.get('image', image):
            yield record
        yield from (
            each for each in known.images_of(image) if each.id != image
        )

    for bits in map(read_image_info, candidates()):
        yield bits, Placement(known, bits, include_prefetch=False)


def check_placement(conf: cfg.ConfigOpts, image: str, cid: str) -> None:
    """Refuse to read a file of IPFS that placement keeps from this site.

    :raises BitsElsewhere: saying why
    """
    site = conf[options.GROUP].site_name
    for bits, placement in _known_images(conf, image):
        decision = placement.at(site)
        if not decision.allowed and any(its.cid == cid for its in bits.files):
            raise user_messages.read_forbidden_error(
                image, site, decision.reason
            )


def check_read_zone(conf: cfg.ConfigOpts, image: str, manifest: bytes) -> None:
    """Refuse to serve data at a site outside the image's ``geo_zones``, even
    if this node has a replica.

    :raises BitsElsewhere: the site is outside the zones
    """
    site = conf[options.GROUP].site_name
    for bits, placement in _known_images(conf, image):
        if bits.ready and manifest in bits.manifests:
            if placement.is_in_zones(site):
                return
            raise user_messages.read_forbidden_error(
                image, site, placement.at(site).reason
            )


def check_upload_zone(conf: cfg.ConfigOpts, image: str) -> None:
    """Refuse to store data at a site outside the image's ``geo_zones``.

    The data API checks this earlier, except with ``metadata_backend = sql``.

    :raises BitsElsewhere: the site is outside the zones
    """
    for bits, placement in _known_images(conf, image):
        if bits.image == image:
            placement.check_upload(conf[options.GROUP].site_name)
            return


def is_local(conf: cfg.ConfigOpts, bits: ImageInfo) -> bool:
    """Return True if this node has all data of an image in one store."""
    if bits.manifests and store_options.geo_store(conf) is not None:
        with contextlib.closing(chunk_store(conf)) as chunks:
            for manifest in bits.manifests:
                here, total, _ = chunks.view(
                    bits.names, manifest
                ).chunk_counts()
                if here == total > 0:
                    return True
    ipfs_store = store_options.ipfs_store(conf)
    if not bits.files or ipfs_store is None:
        return False
    from glance_geo.assembly import ipfs
    from glance_geo.store.ipfs.pins import PinReferences

    cids = {file.cid for file in bits.files}
    return any(
        pin.image in bits.names and pin.cid in cids
        for pin in PinReferences(ipfs.node(conf, ipfs_store), ipfs_store).all()
    )
