# SPDX-License-Identifier: Apache-2.0
"""Bundles: what one site lacks, in a folder that a person carries there.

Made while the node runs. One that was cut off, or found its medium full, goes
on with the files that it has.
"""

from __future__ import annotations

import dataclasses
import itertools
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

from glance_geo.core import errors, units
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.sources import ChunkSource
from glance_geo.core.records import vectors
from glance_geo.core.records.record import Context
from glance_geo.db.records.record_store import RecordStore
from glance_geo.disk import exclusive_directory, free_space
from glance_geo.operations import bundle_files, missing_data, stores
from glance_geo.operations.bundle_files import Bundle, ChunkFile
from glance_geo.operations.missing_data import Lacking
from glance_geo.operations.site_inventory import SiteChunks
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki.signing import Signer
from glance_geo.replication.rpc.peer_server import sendable
from glance_geo.store.chunks.check import StoreProblem
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import disk_errors, sync_directory

# Chunks that are read at a time.
_LOADED = 64
_ALL = 1 << 62


@dataclasses.dataclass(frozen=True)
class Made:
    """A bundle, or what one would be.

    :ivar records: None: as many as there are, since nobody counted yet
    :ivar chunk_bytes: what the chunks take in a chunk store; in the folder it
        is less
    :ivar kept_bytes: of files that were in the folder already
    :ivar not_here: ids of images that are not whole at this node
    :ivar left_out: ids of images for which the medium has no room
    """

    site: str
    images: int
    records: int | None
    chunks: int
    chunk_bytes: int
    kept_bytes: int
    not_here: Sequence[str]
    left_out: Sequence[str] = ()


class Maker:
    """Makes bundles at one site.

    :param site: this one
    :param known: sites that may have no record yet
    """

    def __init__(
        self,
        site: str,
        records: RecordStore,
        store: ChunkStore,
        known: Collection[str] = (),
    ):
        self._site = site
        self._records = records
        self._store = store
        self._known = known

    def plan(
        self,
        site: str,
        others: Collection[str] = (),
        listed: SiteChunks | None = None,
    ) -> Lacking:
        """Find out what a site lacks.

        :param others: ids of images that it is to have beside those that
            placement wants there
        :param listed: what it says that it has; None: by its last holdings
        :raises ConfigurationInvalid: there is no such site, or one of the
            images may not be there
        :raises SiteRetired: it does not take part any more
        """
        self._members(site)
        images, held = missing_data.find_images(
            self._records, site, others, listed is not None
        )
        found = Lacking(self._store, images)
        if listed is None:
            found.leave_out_images(held)
        else:
            found.leave_out_listed(listed)
        found.begin()
        return found

    def fetch(
        self,
        found: Lacking,
        source: ChunkSource,
        progress: ProgressReporter = ignore_progress,
    ) -> dict[str, str]:
        """Bring what is not whole at this node, to be carried on; ``plan`` has
        it then. May be repeated.

        :returns: id of an image -> why that could not be
        """
        failed = {}
        for image in found.not_here:
            record = self._records.get('image', image)
            bits = None if record is None else read_image_info(record)
            for manifest in bits.manifests if bits else ():
                assert bits is not None
                try:
                    stores.repair(
                        self._store,
                        source,
                        StoreProblem(
                            'image', bits.location_image_id, '', manifest
                        ),
                        progress,
                    )
                except errors.GeoError as error:
                    failed[image] = str(error)
        return failed

    def _members(self, site: str) -> Collection[str]:
        """Return the sites that take part; raises unless one is among them
        that can be given something."""
        if self._records.stale_reason:
            raise errors.SiteStale(
                f'the metadata of site {self._site} is an older copy '
                f'({self._records.stale_reason}): make the bundle at another site'
            )
        since = membership.retired(self._records.get('site', site))
        if since:
            raise errors.SiteRetired(
                membership.refusal(self._records, site, since)
            )
        members = membership.members(self._records, self._known)
        others = [each for each in members if each != self._site]
        if site not in others:
            raise errors.ConfigurationInvalid(
                f'no other site {site!r} is known: there are '
                f'{", ".join(others) or "none"}'
            )
        return members

    def estimate(self, site: str, found: Lacking) -> Made:
        """Return how large a bundle would be."""
        return Made(
            site,
            len(found.images),
            None,
            found.count,
            found.left_bytes,
            0,
            found.not_here,
        )

    def make(
        self,
        folder: Path,
        site: str,
        found: Lacking,
        signer: Signer,
        listed: SiteChunks | None = None,
        progress: ProgressReporter = ignore_progress,
        in_bytes: ProgressReporter = ignore_progress,
    ) -> Made:
        """Write a bundle. May be repeated: what is in the folder already, and
        is still lacking, is not written again.

        :param found: what the site lacks
        :param listed: as ``plan`` had it
        :raises ConfigurationInvalid: the folder holds something else, or the
            site can't sign
        :raises DiskFull, StoreFull: the medium has no room for any image, or
            none was left; what is there stays for the next time
        """
        made = time.time_ns() // 1000
        with (
            disk_errors(str(folder)),
            exclusive_directory.locked(folder, 'bundle'),
        ):
            # Its files may go now.
            (folder / bundle_files.BUNDLE).unlink(missing_ok=True)
            done = self.estimate(site, found)
            files = _keep(folder, found, in_bytes, done.chunk_bytes)
            kept, lacked = done.chunk_bytes - found.left_bytes, found.count
            left_out = _fit(folder, found)
            # If it can't be signed that is known before hours of writing.
            bundle_files.signed(
                Bundle(site, made, {}, {}, b'', found.images, files), signer
            )
            done = dataclasses.replace(
                done,
                images=len(found.images),
                chunks=done.chunks - lacked + found.count,
                chunk_bytes=kept + found.left_bytes,
                kept_bytes=kept,
                left_out=left_out,
            )
            lost = set[bytes]()
            files.update(
                _write(folder, found, done.chunk_bytes, in_bytes, lost)
            )
            done = dataclasses.replace(
                done, not_here=sorted({*done.not_here, *found.needing(lost)})
            )
            base, vector, digest, count = self._write_records(
                folder, site, listed, progress
            )
            sync_directory(folder)
            bundle_files.sign(
                folder,
                Bundle(site, made, base, vector, digest, found.images, files),
                signer,
            )
            sync_directory(folder)
        return dataclasses.replace(done, records=count)

    def _write_records(
        self,
        folder: Path,
        site: str,
        listed: SiteChunks | None,
        progress: ProgressReporter,
    ) -> tuple[Context, Context, bytes, int]:
        """Write the records that the site lacks; return what it is taken to
        have, up to where all is in them, their digest, and how many."""
        records, count = self._records, 0
        if records.replicates:
            return {}, {}, b'', 0  # the engine brings them
        base: Context = (
            # Nobody told yet what a new one has.
            records.stable_vector(self._members(site)) or {}
            if listed is None
            else listed.vector
        )
        # What is closed here may not be there, and comes in full then.
        base = vectors.without_seals(base)
        mine = records.vector()
        page = records.newer_page(
            base,
            _ALL,
            # Who is new can't know what is long gone.
            None if base.keys() & mine.keys() else b'',
        )

        def encoded() -> Iterator[bytes]:
            nonlocal count
            for each in sendable(page.records, base):
                count += 1
                progress('records', count, None)
                yield each
            progress('records', count, count)

        digest = bundle_files.write_records(folder, encoded())
        return base, page.vector, digest, count


def _keep(
    folder: Path, found: Lacking, progress: ProgressReporter, total: int
) -> dict[str, int]:
    """Return the files of earlier runs that are whole and lacking still, with
    their sizes; remove the others."""
    files = {}
    done = 0
    for path in sorted(folder.iterdir()):
        name = path.name
        if bundle_files.kind_of(name.removesuffix('.part')) is None:
            continue
        taken = _take(path, found) if not name.endswith('.part') else None
        if taken is None:
            path.unlink()
            continue
        done += taken
        progress('verify', done, total)
        files[name] = path.stat().st_size
    progress('verify', done, done)
    return files


def _take(path: Path, found: Lacking) -> int | None:
    """Take what a file has from what is lacking; return its stored bytes, or
    None if it is of no use."""
    try:
        with ChunkFile(path) as file:
            if not found.lacks(file.names) or len(file.names) != sum(
                1 for _ in file.chunks()
            ):
                return None
            return found.take(file.names)
    except errors.BundleInvalid:
        return None


def _fit(folder: Path, found: Lacking) -> list[str]:
    """Leave out the images for which there is no room; return their ids.

    :raises DiskFull: none fits
    """
    free = free_space.free(folder) - free_space.RESERVE
    size = found.left_bytes
    left_out = found.fit(free)
    if left_out and not found.images:
        raise errors.DiskFull(
            f'{folder}: no image fits. What is still to be written takes up '
            f'to {units.size(size)}, and {units.size(max(0, free))} are free: '
            f'make room and repeat this, what is there stays'
        )
    return left_out


def _write(
    folder: Path,
    found: Lacking,
    total: int,
    progress: ProgressReporter,
    lost: set[bytes],
) -> Iterator[tuple[str, int]]:
    """Write what is lacking; yield the name and size of each file.

    :param lost: gets the chunks that turn out to be damaged here
    """
    for kind, each in (
        (bundle_files.TABLES, found.tables()),
        (bundle_files.CHUNKS, found.chunks()),
    ):
        while batch := list(
            itertools.islice(each, bundle_files.CHUNKS_MAXIMUM)
        ):
            yield bundle_files.write_chunks(
                folder, kind, [name for _, name in batch], _load(batch, lost)
            )
            progress('write', total - found.left_bytes, total)
    progress('write', total, total)


def _load(
    batch: Iterable[missing_data.Place], lost: set[bytes]
) -> Iterator[bytes]:
    """Yield the bytes of chunks; b'' for those that are damaged here."""
    for view, its in itertools.groupby(batch, lambda each: each[0]):
        names = [name for _, name in its]
        for start in range(0, len(names), _LOADED):
            some = names[start : start + _LOADED]
            here, damaged = view.load(some)
            lost.update(damaged)
            yield from (here.get(name, b'') for name in some)
