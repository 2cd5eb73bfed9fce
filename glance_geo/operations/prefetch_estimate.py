# SPDX-License-Identifier: Apache-2.0
"""Estimates the traffic of a prefetch without requesting or storing anything.

A site downloads only the chunks that it lacks. Sites report their replicas,
not their chunks, so the estimate subtracts the chunks of each site's complete
replicas, as listed by the manifests on this node. Further shared data and
deltas are not predicted. They can only make a transfer smaller.
"""

import contextlib
import functools
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import NamedTuple

from glance_geo.core import errors
from glance_geo.core.images import manifest as manifests
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.chunks import ChunkReader
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.core.transfer.priority import Priority
from glance_geo.operations.prefetch_status import read_reports
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.rpc import local_messages


class TransferEstimate(NamedTuple):
    """The expected download of one image to one site.

    :ivar sources: the other sites that have a complete replica or a shard
    :ivar missing_bytes: upper limit of the uncompressed data to download
    :ivar transfer_bytes: ``missing_bytes`` at the compression ratio of the
        image's existing replicas
    :ivar is_deduplicated: False if the image's chunks are unknown, so that
        both figures are the size of the part that the site lacks
    """

    image: str
    name: str | None
    site: str
    sources: list[str]
    total_bytes: int
    missing_bytes: int
    transfer_bytes: int
    is_deduplicated: bool


def _list_chunks(
    image: ImageInfo, read: Callable[[ImageInfo, bytes, bytes], bytes]
) -> dict[bytes, int] | None:
    """Return chunk name -> length; None if no manifest can be read."""
    for manifest in image.manifests:
        with contextlib.suppress(errors.GeoError, KeyError):
            root = manifests.parse_root(read(image, manifest, manifest))
            return {
                name: length
                for ref in root.distinct
                for length, name in manifests.parse_segment(
                    ref, read(image, manifest, ref.name)
                )
                if name
            }
    return None


def estimate_transfers(
    records: RecordReader,
    store: ChunkReader,
    agent: AgentCalls,
    targets: Sequence[tuple[ImageInfo, Collection[str]]],
    site_wide: bool,
) -> Iterator[TransferEstimate]:
    """Yield an estimate for each image and each of its sites.

    Chunks that several of the images share count once for each site. If this
    node lacks an image's manifest, the agent downloads it into memory.

    :param targets: each image, with the sites that would download it
    :param site_wide: the sites deduplicate across projects
    """

    def read_local(image: ImageInfo, manifest: bytes, name: bytes) -> bytes:
        return store.view(image.names, manifest).read(name)

    def read_anywhere(image: ImageInfo, manifest: bytes, name: bytes) -> bytes:
        with contextlib.suppress(errors.ChunkMissing):
            return read_local(image, manifest, name)
        request = local_messages.FetchRequest(
            image.location_image_id,
            manifest,
            [name],
            kept=False,
            purpose=Priority.PREFETCH.value,
        )
        return local_messages.FETCH.call(agent, request).chunks[name]

    listed = {i.image: _list_chunks(i, read_anywhere) for i, _ in targets}
    wanted = set[bytes]().union(*filter(None, listed.values()))
    known = {r.id: read_image_info(r) for r in records.list('image')}
    stored_at = dict(replica_status.complete_at(records))

    @functools.cache
    def relevant_chunks(id: str) -> set[bytes]:
        chunks = listed.get(id) or _list_chunks(known[id], read_local)
        return wanted.intersection(chunks or ())

    for image, sites in targets:
        chunks, size = listed[image.image], image.size or 0
        reports = read_reports(records, image) or []
        stored = max(
            (r.stored_bytes for r in reports if r.is_complete), default=0
        )
        unique = sum(chunks.values()) if chunks else 0
        ratio = min(1.0, stored / unique) if stored and unique else 1.0
        projects = ('', chunk_project(image, site_wide))
        for site in sites:
            lacking = set(chunks or ()).difference(
                *(
                    relevant_chunks(id)
                    for id, other in known.items()
                    if site in stored_at.get(id, ())
                    and chunk_project(other, site_wide) in projects
                )
            )
            present = (
                size if r.is_complete else r.present_bytes or 0
                for r in reports
                if r.site == site
            )
            missing = min(
                size if chunks is None else sum(chunks[n] for n in lacking),
                max(0, size - max(present, default=0)),
            )
            yield TransferEstimate(
                image.image,
                image.name,
                site,
                sorted({r.site for r in reports if r.is_healthy} - {site}),
                size,
                missing,
                math.ceil(missing * ratio),
                chunks is not None,
            )
        stored_at[image.image] = frozenset(
            [*stored_at.get(image.image, ()), *sites]
        )
