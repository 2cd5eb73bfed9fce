# SPDX-License-Identifier: Apache-2.0
"""Creates bundles, for replication on removable media instead of the network.

A bundle is a directory with the records and chunks that another site is
missing. It is created while the node is running. If the creation is
interrupted or the medium fills up, the next run reuses the files that are
already written.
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
from glance_geo.operations.missing_data import MissingChunks
from glance_geo.operations.site_inventory import SiteInventory
from glance_geo.replication.api.record_handlers import encode_for_peer
from glance_geo.replication.cluster import membership
from glance_geo.replication.pki.signing import Signer
from glance_geo.store.chunks.check import StoreProblem
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.directory import disk_errors, sync_directory

# Number of chunks that are read from the store at a time.
_READ_BATCH_SIZE = 64
_ALL = 1 << 62


@dataclasses.dataclass(frozen=True)
class BundleSummary:
    """The actual or estimated contents of an offline transfer bundle.

    :ivar site: name of the destination site
    :ivar records: number of metadata records; None in an estimate
    :ivar chunk_bytes: size of the chunks in a chunk store; the bundle is
        smaller
    :ivar reused_bytes: part of ``chunk_bytes`` that an earlier run had written
    :ivar unavailable: IDs of the images that are incomplete on this node
    :ivar omitted: IDs of the images that did not fit on the removable medium
    """

    site: str
    images: int
    records: int | None
    chunks: int
    chunk_bytes: int
    reused_bytes: int
    unavailable: Sequence[str]
    omitted: Sequence[str] = ()


class BundleBuilder:
    """Creates bundles, which carry data to a site without a network link.

    A bundle is a directory with the metadata and image data that the
    destination site is missing.

    :param site: name of this site
    :param configured_sites: sites from the configuration, which count as
        cluster members even if they have no metadata record yet
    """

    def __init__(
        self,
        site: str,
        records: RecordStore,
        store: ChunkStore,
        configured_sites: Collection[str] = (),
    ):
        self._site = site
        self._records = records
        self._store = store
        self._configured_sites = configured_sites

    def plan(
        self,
        site: str,
        extra_images: Collection[str] = (),
        inventory: SiteInventory | None = None,
    ) -> MissingChunks:
        """Determine which chunks an offline transfer to a site must carry.

        :param site: name of the destination site
        :param extra_images: IDs of images to include in addition to those that
            the placement policy requires there
        :param inventory: the destination's list of its chunks; None to rely on
            the replicas that the destination last reported in the metadata
        :returns: the chunks that the destination is missing
        :raises ConfigurationInvalid: the site is unknown, or an extra image is
            not allowed there
        :raises SiteRetired: the destination site was retired
        """
        self._members(site)
        images, complete = missing_data.find_images(
            self._records, site, extra_images, inventory is not None
        )
        missing = MissingChunks(self._store, images)
        if inventory is None:
            missing.exclude_images(complete)
        else:
            missing.exclude_inventory(inventory)
        missing.finalize()
        return missing

    def fetch(
        self,
        missing: MissingChunks,
        source: ChunkSource,
        progress: ProgressReporter = ignore_progress,
    ) -> dict[str, str]:
        """Download images to this node so that it can export them offline.

        A bundle, the directory that carries data to another site on removable
        media, can contain only data that this node has. Call
        ``BundleBuilder.plan`` again afterwards to include the downloaded
        images. Safe to run again.

        :param missing: the planned contents of the bundle, which name the
            images that are incomplete on this node
        :param source: provides the chunks from other nodes
        :returns: image ID -> error message for each download that failed
        """
        failed = {}
        for image in missing.unavailable:
            record = self._records.get('image', image)
            image_info = None if record is None else read_image_info(record)
            for manifest in image_info.manifests if image_info else ():
                assert image_info is not None
                try:
                    stores.repair(
                        self._store,
                        source,
                        StoreProblem(
                            'image', image_info.location_image_id, '', manifest
                        ),
                        progress,
                    )
                except errors.GeoError as error:
                    failed[image] = str(error)
        return failed

    def _members(self, site: str) -> Collection[str]:
        """Return the member sites, after checking that ``site`` can receive a
        bundle.
        """
        if self._records.replication.stale_reason:
            raise errors.SiteStale(
                f'the metadata of site {self._site} is stale '
                f'({self._records.replication.stale_reason}): '
                'create the bundle at '
                'another site'
            )
        since = membership.retired(self._records.get('site', site))
        if since:
            raise errors.SiteRetired(
                membership.refusal(self._records, site, since)
            )
        members = membership.members(self._records, self._configured_sites)
        others = [member for member in members if member != self._site]
        if site not in others:
            raise errors.ConfigurationInvalid(
                f'{site!r} is not another member site; the other members '
                f'are: {", ".join(others) or "none"}'
            )
        return members

    def estimate(self, site: str, missing: MissingChunks) -> BundleSummary:
        """Estimate the size of an offline transfer bundle without writing it.

        :param site: name of the destination site
        :param missing: the chunks that the destination site lacks
        """
        return BundleSummary(
            site,
            len(missing.images),
            None,
            missing.count,
            missing.remaining_bytes,
            0,
            missing.unavailable,
        )

    def create(
        self,
        directory: Path,
        site: str,
        missing: MissingChunks,
        signer: Signer,
        inventory: SiteInventory | None = None,
        progress: ProgressReporter = ignore_progress,
        in_bytes: ProgressReporter = ignore_progress,
    ) -> BundleSummary:
        """Write and sign a bundle: the data that another site is missing.

        Safe to run again: files in the directory that are still needed are
        reused.

        :param directory: output directory, usually on removable media
        :param site: name of the destination site
        :param missing: the chunks that the destination site lacks
        :param inventory: the destination's list of its data, if ``missing``
            was computed from one
        :param progress: receives the number of records written
        :param in_bytes: receives the number of bytes verified and written
        :raises ConfigurationInvalid: the directory contains unrelated files,
            or the site's key cannot sign
        :raises DiskFull, StoreFull: no image fits on the medium, or the medium
            filled up; the files written so far are kept for the next run
        """
        created_at = time.time_ns() // 1000
        with (
            disk_errors(str(directory)),
            exclusive_directory.locked(directory, 'bundle'),
        ):
            # Invalidate the previous bundle before its files are removed.
            (directory / bundle_files.BUNDLE).unlink(missing_ok=True)
            result = self.estimate(site, missing)
            files = _reuse_files(
                directory, missing, in_bytes, result.chunk_bytes
            )
            reused_bytes, missing_count = (
                result.chunk_bytes - missing.remaining_bytes,
                missing.count,
            )
            omitted = _fit_to_medium(directory, missing)
            # Detect a signing failure now, not after hours of writing.
            bundle_files.encode_signed(
                Bundle(site, created_at, {}, {}, b'', missing.images, files),
                signer,
            )
            result = dataclasses.replace(
                result,
                images=len(missing.images),
                chunks=result.chunks - missing_count + missing.count,
                chunk_bytes=reused_bytes + missing.remaining_bytes,
                reused_bytes=reused_bytes,
                omitted=omitted,
            )
            lost = set[bytes]()
            files.update(
                _write(directory, missing, result.chunk_bytes, in_bytes, lost)
            )
            result = dataclasses.replace(
                result,
                unavailable=sorted(
                    {*result.unavailable, *missing.find_images_using(lost)}
                ),
            )
            base, vector, digest, count = self._write_records(
                directory, site, inventory, progress
            )
            sync_directory(directory)
            bundle_files.sign(
                directory,
                Bundle(
                    site,
                    created_at,
                    base,
                    vector,
                    digest,
                    missing.images,
                    files,
                ),
                signer,
            )
            sync_directory(directory)
        return dataclasses.replace(result, records=count)

    def _write_records(
        self,
        directory: Path,
        site: str,
        inventory: SiteInventory | None,
        progress: ProgressReporter,
    ) -> tuple[Context, Context, bytes, int]:
        """Write the records that the destination site is missing.

        :returns: the version vector that the site is assumed to have, the
            vector up to which the file is complete, the file's hash, and the
            number of records
        """
        records, count = self._records, 0
        if records.replicates:
            # the metadata backend replicates the records
            return {}, {}, b'', 0
        base: Context = (
            # There is no stable vector yet if a member has just joined.
            records.rounds.stable_vector(self._members(site)) or {}
            if inventory is None
            else inventory.vector
        )
        # An incarnation that is sealed here may be unknown to the destination,
        # so its records are sent in full.
        base = vectors.without_seals(base)
        local_vector = records.replication.vector()
        page = records.replication.newer_page(
            base,
            _ALL,
            # A new site also needs the old deletion markers.
            None if base.keys() & local_vector.keys() else b'',
        )

        def encoded() -> Iterator[bytes]:
            nonlocal count
            for frame in encode_for_peer(page.records, base, records.sign):
                count += 1
                progress('records', count, None)
                yield frame
            progress('records', count, count)

        digest = bundle_files.write_records(directory, encoded())
        return base, page.vector, digest, count


def _reuse_files(
    directory: Path,
    missing: MissingChunks,
    progress: ProgressReporter,
    total: int,
) -> dict[str, int]:
    """Return name -> size of the reusable files of earlier runs; delete the
    rest.
    """
    files = {}
    done = 0
    for path in sorted(directory.iterdir()):
        name = path.name
        if bundle_files.kind_of(name.removesuffix('.part')) is None:
            continue
        reused_bytes = (
            _reuse_file(path, missing) if not name.endswith('.part') else None
        )
        if reused_bytes is None:
            path.unlink()
            continue
        done += reused_bytes
        progress('verify', done, total)
        files[name] = path.stat().st_size
    progress('verify', done, done)
    return files


def _reuse_file(path: Path, missing: MissingChunks) -> int | None:
    """Remove a file's chunks from the missing set, and return their stored
    size.

    :returns: None if the file is damaged or has chunks that are not needed
    """
    try:
        with ChunkFile(path) as file:
            if not missing.contains_all(file.names) or len(file.names) != sum(
                1 for _ in file.chunks()
            ):
                return None
            return missing.mark_written(file.names)
    except errors.BundleInvalid:
        return None


def _fit_to_medium(directory: Path, missing: MissingChunks) -> list[str]:
    """Omit the images that do not fit on the medium, and return their IDs.

    :raises DiskFull: no image fits
    """
    free = free_space.free(directory) - free_space.RESERVE
    size = missing.remaining_bytes
    omitted = missing.fit(free)
    if omitted and not missing.images:
        raise errors.DiskFull(
            f'{directory}: no image fits. The remaining data needs up to '
            f'{units.size(size)}, but only {units.size(max(0, free))} is '
            'free: free some space and run the command again; existing '
            'files are reused'
        )
    return omitted


def _write(
    directory: Path,
    missing: MissingChunks,
    total: int,
    progress: ProgressReporter,
    lost: set[bytes],
) -> Iterator[tuple[str, int]]:
    """Write the missing chunks, and yield the name and size of each file.

    :param lost: receives the names of the chunks that are damaged locally
    """
    for kind, chunks in (
        (bundle_files.TABLES, missing.pop_manifest_chunks()),
        (bundle_files.CHUNKS, missing.pop_data_chunks()),
    ):
        while batch := list(
            itertools.islice(chunks, bundle_files.CHUNKS_MAXIMUM)
        ):
            yield bundle_files.write_chunks(
                directory,
                kind,
                [name for _, name in batch],
                _load(batch, lost),
            )
            progress('write', total - missing.remaining_bytes, total)
    progress('write', total, total)


def _load(
    batch: Iterable[missing_data.ChunkHandle], lost: set[bytes]
) -> Iterator[bytes]:
    """Yield the content of each chunk; b'' for a chunk that is damaged
    locally.
    """
    for view, group in itertools.groupby(batch, lambda chunk: chunk[0]):
        names = [name for _, name in group]
        for start in range(0, len(names), _READ_BATCH_SIZE):
            batch_names = names[start : start + _READ_BATCH_SIZE]
            loaded, damaged = view.load(batch_names)
            lost.update(damaged)
            yield from (loaded.get(name, b'') for name in batch_names)
