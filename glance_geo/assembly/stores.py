# SPDX-License-Identifier: Apache-2.0
"""Opens the node's chunk store, and says where images may be stored and
read."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING, Any

from oslo_config import cfg

from glance_geo.assembly import glance
from glance_geo.assembly.metadata import records
from glance_geo.conf import location_keys, options, registration, store_options
from glance_geo.core import errors, telling
from glance_geo.core.images import location

if TYPE_CHECKING:
    from glance_geo.core.images.bits import ImageBits
    from glance_geo.core.images.location import Location
    from glance_geo.core.interfaces.chunks import LocalChunks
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

    name, folder = store_options.store_folder(conf)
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
    from glance_geo.core.images.bits import chunk_project, image_bits

    site_wide = conf[store].geo_dedup_scope == 'site'
    data_api = glance.PROCESS.opened()
    if (
        not site_wide
        and data_api is not None
        and conf[options.GROUP].metadata_backend != options.SQL
    ):
        record = data_api.records.get('image', image)
        if record is not None:
            return chunk_project(image_bits(record), site_wide)
    return '' if site_wide else getattr(context, 'project_id', None) or ''


def local_chunks(conf: cfg.ConfigOpts) -> LocalChunks:
    """Open the node's chunk store, or what stands in where it has none."""
    if store_options.geo_store(conf) is None and store_options.ipfs_store(
        conf
    ):
        from glance_geo.store.chunks.absent import AbsentChunks

        return AbsentChunks()
    return chunk_store(conf)


def check_placement(conf: cfg.ConfigOpts, image: str, cid: str) -> None:
    """Refuse to read a file of IPFS that placement keeps from this site.

    Where nothing tells (Glance's own SQL without an agent), nothing is
    refused.

    :raises BitsElsewhere: saying why
    """
    from glance_geo.core import decisions
    from glance_geo.core.images.bits import image_bits

    site = conf[options.GROUP].site_name
    try:
        known = records(conf)
    except errors.ConfigurationInvalid:
        return
    for record in known.images_of(image):
        bits = image_bits(record)
        decision = decisions.decide(known, bits, site, staged=False)
        if not decision.allowed and any(its.cid == cid for its in bits.files):
            raise telling.not_readable(image, site, decision.why)


def keep_beside(conf: cfg.ConfigOpts, bits: ImageBits, image: str) -> Location:
    """Keep an image's bits at this node for another image too.

    :returns: their location, signed for that image
    :raises ConfigurationInvalid: the node has no such store
    """
    nonce = uuid.uuid4().hex[:16]
    signing = location_keys.of(conf).signing()
    if not bits.manifests:
        return _keep_file(conf, bits, image, nonce, signing)
    store, _ = store_options.store_folder(conf)
    manifest = bits.manifests[0]
    issued = location.issue(store, image, manifest, nonce, *signing)
    chunks = chunk_store(conf)
    try:
        chunks.keep_beside(image, bits.names, manifest)
    finally:
        chunks.close()
    return issued


def _keep_file(
    conf: cfg.ConfigOpts,
    bits: ImageBits,
    image: str,
    nonce: str,
    signing: tuple[str, bytes],
) -> Location:
    from glance_geo.assembly import ipfs
    from glance_geo.core.interfaces.pins import PinReference
    from glance_geo.store.ipfs.pins import PinReferences

    store = store_options.ipfs_store(conf)
    if store is None:
        raise errors.ConfigurationInvalid(
            'the image is in IPFS, and enabled_backends of this site names no '
            'store of type ipfs'
        )
    cid = min(bits.files, key=lambda its: its.uri).cid
    PinReferences(ipfs.node(conf, store), store).keep(
        PinReference(image, cid, nonce)
    )
    return location.issue_ipfs(store, image, cid, nonce, *signing)
