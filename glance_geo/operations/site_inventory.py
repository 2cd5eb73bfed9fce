# SPDX-License-Identifier: Apache-2.0
"""Inventory files, which list the chunks that a site has.

An operator takes the file to another site, where ``bundle create`` omits the
listed chunks. The file is not signed: a wrong inventory only makes the bundle
incomplete, and the site downloads the rest over the network.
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
class SiteInventory:
    """A file that lists the chunks and metadata that a site had at one time.

    A disconnected site writes this file, so that another site can send it
    exactly the missing data on removable media.

    :ivar vector: version vector of the site's metadata
    """

    site: str
    vector: Context
    path: Path

    def chunks(self) -> Iterator[tuple[str, list[bytes]]]:
        """Yield the chunks that the site had when it wrote this file.

        Each item is a batch of (project ID, content hashes of chunks). The
        project ID is '' for chunks that all projects share.

        :raises BundleInvalid: the file is damaged
        """
        for frame in _frames(self.path, 1):
            project, names = (
                frame
                if isinstance(frame, list) and len(frame) == 2
                else (None, None)
            )
            if not (isinstance(project, str) and isinstance(names, bytes)):
                raise errors.BundleInvalid(
                    f'the inventory {self.path} is damaged: its chunk list '
                    'is malformed; write a new one with "glance-geo bundle '
                    'inventory"'
                )
            yield (
                project,
                [
                    names[offset : offset + NAME_BYTES]
                    for offset in range(0, len(names), NAME_BYTES)
                ],
            )


def write(
    path: Path,
    site: str,
    records: RecordStore,
    store: ChunkStore,
    progress: ProgressReporter = ignore_progress,
) -> tuple[int, int]:
    """Write an inventory file that lists the chunks in this node's store.

    Another site uses the file to send only the missing data on removable
    media.

    :returns: the number of images and the number of chunks listed
    :raises SiteStale: the site's metadata is out of date, for example after a
        restore
    :raises DiskFull: there is not enough free space for the file
    """
    if records.replication.stale_reason:
        raise errors.SiteStale(
            f'cannot write an inventory: the metadata of site {site} is '
            f'stale ({records.replication.stale_reason})'
        )
    # Read the vector before the chunks, so that concurrent changes are sent
    # again.
    head = {
        'format': _FORMAT,
        'site': site,
        'vector': records.replication.vector(),
    }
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
        bundle_files.write_atomically(path, framing.frames(frames(), b''))
    return len({image for image in domains.values()}), count


def read(path: Path, site: str) -> SiteInventory:
    """Open a file in which another site has listed its chunks.

    ``glance-geo bundle inventory`` writes the file at a disconnected site, so
    that an offline transfer to that site can omit the data that is already
    there.

    :param site: the site that the file must describe
    :raises BundleInvalid: the file is not a valid inventory of that site
    """
    head = next(_frames(path, 0), None)
    if (
        not isinstance(head, dict)
        or head.get('format') != _FORMAT
        or not fields.is_name(head.get('site'))
    ):
        raise errors.BundleInvalid(
            f'{path} was not written by "glance-geo bundle inventory" of '
            'this release'
        )
    if head['site'] != site:
        raise errors.BundleInvalid(
            f'{path} is the inventory of site {head["site"]}, not of site '
            f'{site}'
        )
    try:
        return SiteInventory(
            site, validation.parse_vector(head.get('vector')), path
        )
    except errors.PeerMisbehaved as error:
        raise errors.BundleInvalid(f'{path} is damaged: {error}') from error


def _frames(path: Path, first: int) -> Iterator[object]:
    """Yield the decoded frames of a file, starting at index ``first``."""
    with bundle_files.open_file(path) as file:
        try:
            for index, frame in enumerate(
                framing.FrameReader(
                    bundle_files.read_blocks(file), framing.REQUEST_MAXIMUM
                )
            ):
                if index >= first:
                    yield framing.unpack(frame)
        except (errors.Unreachable, errors.PeerMisbehaved) as error:
            raise errors.BundleInvalid(
                f'{path} is damaged: {error}'
            ) from error
