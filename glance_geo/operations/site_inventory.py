# SPDX-License-Identifier: Apache-2.0
"""What a site has, in a file that a person carries to another one.

For ``bundle create``: what is in the file is left out. It is no promise, and
nobody signs it: who takes a wrong one gets less, and the rest by a link.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from pathlib import Path

from glance_geo.core import errors
from glance_geo.core.images.manifest import NAME_BYTES
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
    with_progress,
)
from glance_geo.core.records import fields, validation
from glance_geo.core.records.record import Context
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import bundle_files
from glance_geo.replication.rpc import framing
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import disk_errors

_FORMAT = 'glance_geo holdings 1'


@dataclasses.dataclass(frozen=True)
class SiteChunks:
    """What a site had when it wrote the file.

    :ivar vector: of its records
    """

    site: str
    vector: Context
    path: Path

    def chunks(self) -> Iterator[tuple[str, list[bytes]]]:
        """Yield chunks' names, each time with the project that has them; ''
        for what all share.

        :raises BundleInvalid: the file is damaged
        """
        for found in _frames(self.path, 1):
            project, names = (
                found
                if isinstance(found, list) and len(found) == 2
                else (None, None)
            )
            if not (isinstance(project, str) and isinstance(names, bytes)):
                raise errors.BundleInvalid(f'{self.path} is damaged')
            yield (
                project,
                [
                    names[at : at + NAME_BYTES]
                    for at in range(0, len(names), NAME_BYTES)
                ],
            )


def write(
    path: Path,
    site: str,
    records: RecordStore,
    store: ChunkStore,
    progress: ProgressReporter = ignore_progress,
) -> tuple[int, int]:
    """Write what this site has; return how many images, and chunks.

    :raises SiteBehind: its records are an older copy
    :raises DiskFull: there is no room for the file
    """
    if records.stale_reason:
        raise errors.SiteStale(
            f'the metadata of site {site} is an older copy ({records.stale_reason})'
        )
    # Before the bits are looked at: what comes meanwhile comes again.
    head = {'format': _FORMAT, 'site': site, 'vector': records.vector()}
    domains = {
        (ref.manifest, ref.domain): ref.image for ref in store.refs.all()
    }
    count = 0

    def frames() -> Iterator[bytes]:
        nonlocal count
        yield framing.pack(head)
        for (manifest, domain), image in with_progress(
            sorted(domains.items()), 'images', len(domains), progress
        ):
            project = store.index.project(domain)
            view = store.view([image], manifest)
            for names, _ in view.walk():
                present = view.locate(names)
                count += len(present)
                yield framing.pack([project, b''.join(present)])

    with disk_errors(str(path)):
        bundle_files.put(path, framing.frames(frames(), b''))
    return len({image for image in domains.values()}), count


def read(path: Path, site: str) -> SiteChunks:
    """Return what a file says that a site has.

    :param site: of which it has to be
    :raises BundleInvalid: it is no such file
    """
    head = next(_frames(path, 0), None)
    if (
        not isinstance(head, dict)
        or head.get('format') != _FORMAT
        or not fields.is_name(head.get('site'))
    ):
        raise errors.BundleInvalid(
            f'{path} is no file of "glance-geo bundle inventory" of this '
            f'release'
        )
    if head['site'] != site:
        raise errors.BundleInvalid(
            f'{path} says what site {head["site"]} has, and not {site}'
        )
    try:
        return SiteChunks(
            site, validation.parse_vector(head.get('vector')), path
        )
    except errors.PeerMisbehaved as error:
        raise errors.BundleInvalid(f'{path} is damaged: {error}') from error


def _frames(path: Path, first: int) -> Iterator[object]:
    """Yield what a file has from a frame on."""
    with bundle_files.opened(path) as file:
        try:
            for place, frame in enumerate(
                framing.FrameReader(
                    bundle_files.pieces(file), framing.REQUEST_MAXIMUM
                )
            ):
                if place >= first:
                    yield framing.unpack(frame)
        except (errors.Unreachable, errors.PeerMisbehaved) as error:
            raise errors.BundleInvalid(
                f'{path} is damaged: {error}'
            ) from error
