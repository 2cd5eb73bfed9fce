# SPDX-License-Identifier: Apache-2.0
"""Imports a bundle that another site created for this site.

Image data is imported before the records. An image is therefore never listed
before it can be read, and the agent does not download it over the network. The
bundle is trusted exactly as much as a peer that sends the same data.
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any

from glance_geo.core import decisions, errors, units
from glance_geo.core.images.image_info import chunk_project, read_image_info
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.records import codec, validation
from glance_geo.core.records.record import Context, Record, includes
from glance_geo.core.records.vectors import Vector
from glance_geo.core.topology import incarnation_site
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import bundle_files
from glance_geo.operations.bundle_chunks import ChunkImporter, ImportCandidate
from glance_geo.operations.bundle_files import Bundle, BundleImage
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.pki.signing import Signer
from glance_geo.replication.rpc import framing, local_messages
from glance_geo.replication.sync import attestation
from glance_geo.replication.sync.attestation import LatestWrite
from glance_geo.replication.sync.pull import pull
from glance_geo.store.chunks.chunkstore import ChunkStore

# Number of images that are examined, or reported to the agent, at a time.
_BATCH_SIZE = 1000


@dataclasses.dataclass(frozen=True)
class ImportTarget:
    """The node that imports a bundle (images carried on removable media).

    :ivar site_wide: chunks are deduplicated across all projects of the site,
        instead of within each project
    """

    site: str
    records: RecordStore
    store: ChunkStore
    site_wide: bool = False


@dataclasses.dataclass(frozen=True)
class BundleImportResult:
    """The actual or predicted result of importing a bundle.

    A bundle is a directory that carries metadata and image data between sites
    on removable media. A dry run returns a prediction.

    :ivar source_site: the site that created the bundle
    :ivar made: creation time of the bundle, formatted for display
    :ivar images: IDs of the images that are now complete on this node
    :ivar rejected: image ID -> why its data was not imported
    :ivar incomplete: IDs of the images whose remaining data must be downloaded
    :ivar records: number of local records that changed
    :ivar stored_bytes: size of the chunks that were added to the store
    :ivar damaged: one error message for each damaged file of the bundle
    :ivar store_full_error: the error if the chunk store filled up; otherwise
        ''
    :ivar stale_reason: why this site does not accept writes; '' if it does
    """

    source_site: str
    made: str
    images: Sequence[str]
    rejected: Mapping[str, str]
    incomplete: Sequence[str] = ()
    records: int = 0
    stored_bytes: int = 0
    damaged: Sequence[str] = ()
    store_full_error: str = ''
    stale_reason: str = ''


@dataclasses.dataclass(frozen=True)
class VerifiedBundle:
    """An offline transfer bundle that this site may import.

    A bundle is a directory that carries metadata and image data between sites
    on removable media. Its signature and destination site have been verified.

    :ivar bundle: the bundle's table of contents
    :ivar source_site: the site that created the bundle
    :ivar records: verified copy of the bundle's metadata file; None if the
        bundle has no metadata records because the metadata backend replicates
        them
    """

    directory: Path
    bundle: Bundle
    source_site: str
    records: IO[bytes] | None


def open_bundle(
    directory: Path,
    node: ImportTarget,
    signer: Signer,
    check: Callable[[Certificate], object],
) -> VerifiedBundle:
    """Open an offline transfer bundle, and verify that it may be imported.

    :param directory: the bundle, which another site wrote to a removable
        medium
    :param node: the importing node, whose site must be the bundle's
        destination
    :param signer: verifies the bundle's signature against the trusted CAs
    :param check: raises an error unless the signing certificate belongs to a
        member site
    :raises BundleInvalid: the bundle is missing, damaged or for another site
    :raises PeerRefused, SiteRetired: the source site is not a member
    :raises SiteStale: this site's metadata is stale
    """
    bundle, certificate = bundle_files.read(directory, signer)
    check(certificate)
    if bundle.site != node.site:
        raise errors.BundleInvalid(
            f'the bundle in {directory} is for site {bundle.site}, but this '
            f'site is {node.site}'
        )
    if node.records.replication.stale_reason:
        # Only a live site can report the deletions whose tombstones were
        # garbage-collected in the meantime.
        raise errors.SiteStale(
            f'the metadata of site {node.site} is stale '
            f'({node.records.replication.stale_reason}): '
            'import the bundle after the '
            'site has synchronized, or run "glance-geo site resume" first '
            'if no other site is reachable'
        )
    return VerifiedBundle(
        directory,
        bundle,
        certificate.site,
        bundle_files.read_records(directory, bundle.records)
        if bundle.records
        else None,
    )


# -- previewing the records ---------------------------------------------------
class _BundleRecordSource:
    """Presents a bundle's records through the interface of a replication
    peer.
    """

    def __init__(self, verified: VerifiedBundle, local_vector: Context):
        bundle = verified.bundle
        self.site = verified.source_site
        self._file = verified.records
        self._local_vector = Vector(local_vector)
        # The bundle omits the writes in its base vector. If some writes of a
        # site are missing locally, the import must not advance that site's
        # vector entries.
        sites_with_gaps = {
            incarnation_site(name)
            for name, number in bundle.base.items()
            if number > self._local_vector.get(name, 0)
        }
        self.last = framing.pack(
            {
                name: number
                for name, number in bundle.vector.items()
                if incarnation_site(name) not in sites_with_gaps
            }
        )

    @contextlib.contextmanager
    def records(
        self,
        vector: dict[str, int],
        bootstrap: bool | str = False,
        **resume_options: Any,
    ) -> Iterator[_BundleRecordSource]:
        """Open a stream of the bundle's records, like
        ``PeerClient.records``.
        """
        yield self

    def __iter__(self) -> Iterator[bytes]:
        """Yield the encoded records that have writes that this site has not
        seen.

        Without this filter, an old bundle would resurrect records whose
        tombstones were garbage-collected.
        """
        for frame in (
            bundle_files.iter_records(self._file) if self._file else ()
        ):
            try:
                record = codec.decode_frame(frame)
            except (errors.RecordCorrupt, errors.RecordTooNew):
                yield frame  # the receiver quarantines it
                continue
            if (
                isinstance(record, Record)
                and not record.is_marker
                and includes(self._local_vector, record.seen)
            ):
                continue
            yield frame


def _collect_image_records(
    bundle: Bundle, frames: Iterable[bytes], site: str
) -> Mapping[str, list[bytes]]:
    """Return the encoded records that determine the placement of the images.

    :returns: record key -> valid encoded records from the bundle
    """
    frames_by_key: dict[str, list[bytes]] = {f'site/{site}': []}
    for entry in bundle.images:
        frames_by_key.update((key, []) for key in _keys(entry))
    for frame in frames:
        with contextlib.suppress(
            errors.RecordCorrupt, errors.RecordTooNew, errors.RecordInvalid
        ):
            record = codec.decode_frame(frame)
            if isinstance(record, Record) and record.key in frames_by_key:
                validation.check_received(record, time.time_ns() // 1000)
                frames_by_key[record.key].append(frame)
    return frames_by_key


def _keys(image: BundleImage) -> tuple[str, str]:
    return f'image/{image.image}', f'placement/{image.image}'


def _preview(
    node: ImportTarget,
    images: Iterable[BundleImage],
    frames: Mapping[str, list[bytes]],
    sender: str,
) -> RecordStore:
    """Return an in-memory store with the images' records as after the
    import.
    """
    keys = [f'site/{node.site}', *itertools.chain(*map(_keys, images))]
    preview = RecordStore(MemoryBackend(), node.site, keys=node.records.keys)
    for record in node.records.states(keys):
        if isinstance(record, Record):
            preview.merge(record)
    for frame in itertools.chain(*(frames[key] for key in keys)):
        record = codec.decode_frame(frame)
        assert isinstance(record, Record)
        with contextlib.suppress(errors.RecordInvalid):
            preview.receive(record, sender)
    return preview


def _select_images(
    node: ImportTarget, images: Iterable[BundleImage], records: RecordStore
) -> tuple[list[ImportCandidate], dict[str, str]]:
    """Return the images that this site may store, and why others are
    rejected.
    """
    selected, rejected = [], {}
    for entry in images:
        try:
            record = records.get('image', entry.image)
        except (errors.RecordCorrupt, errors.RecordTooNew) as error:
            rejected[entry.image] = str(error)
            continue
        image_info = None if record is None else read_image_info(record)
        if image_info is None or entry.manifest not in image_info.manifests:
            rejected[entry.image] = (
                'the image was deleted, or its data was replaced'
            )
            continue
        decision = decisions.decide(records, image_info, node.site)
        if not decision.allowed:
            rejected[entry.image] = (
                f'the image is not allowed at this site: {decision.reason}'
            )
            continue
        selected.append(
            ImportCandidate(
                entry,
                image_info.location_image_id,
                chunk_project(image_info, node.site_wide),
                node.store.find_image_id(image_info.names, entry.manifest)
                is None,
            )
        )
    return selected, rejected


def _prepare(
    verified: VerifiedBundle, node: ImportTarget
) -> tuple[_BundleRecordSource, list[ImportCandidate], dict[str, str]]:
    """Return the bundle's record source, and the selected and rejected
    images.
    """
    source = _BundleRecordSource(verified, node.records.replication.vector())
    images = verified.bundle.images
    frames = _collect_image_records(verified.bundle, source, node.site)
    selected: list[ImportCandidate] = []
    rejected: dict[str, str] = {}
    for start in range(0, len(images), _BATCH_SIZE):
        # Previewing all records at once would use ten times as much memory.
        batch = images[start : start + _BATCH_SIZE]
        accepted, batch_rejected = _select_images(
            node, batch, _preview(node, batch, frames, source.site)
        )
        selected += accepted
        rejected |= batch_rejected
    return source, selected, rejected


# -- importing ----------------------------------------------------------------
def plan_import(
    verified: VerifiedBundle, node: ImportTarget
) -> BundleImportResult:
    """Predict the result of importing an offline transfer bundle.

    This is a dry run: it reports which images the node would accept, and
    changes nothing.
    """
    _, selected, rejected = _prepare(verified, node)
    return BundleImportResult(
        verified.source_site,
        units.moment(verified.bundle.made),
        [image.id for image in selected],
        rejected,
    )


def import_bundle(
    verified: VerifiedBundle,
    node: ImportTarget,
    agent: AgentCalls | None = None,
    progress: ProgressReporter = ignore_progress,
    in_bytes: ProgressReporter = ignore_progress,
) -> BundleImportResult:
    """Import the image data and metadata of an offline transfer bundle.

    Safe to run while glance-api and the agent are running. An interrupted
    import resumes when it is run again.

    :param agent: this node's agent, which announces the new replicas and
        verifies the bundle's claims about other sites
    :param progress: receives the number of records merged
    :param in_bytes: receives the number of bytes processed
    :raises PeerMisbehaved: the bundle's metadata records are invalid. Imported
        data of images that have no record is discarded.
    """
    source, selected, rejected = _prepare(verified, node)
    importer = ChunkImporter(
        verified.directory, verified.bundle, node.store, in_bytes
    )
    store_full_error, changed = '', 0
    try:
        missing = importer.import_chunks(selected, rejected)
    except errors.StoreFull as error:
        # Import the records anyway: they may contain deletions that free
        # space.
        store_full_error = str(error)
        missing = {
            image.key
            for image in selected
            if node.store.cached_count(*image.key) is None
        }
    try:
        if verified.records and not node.records.replicates:
            changed = _pull(node.records, source, agent, progress)
    finally:
        imported = _drop_unreferenced(node, selected, rejected)
    if agent is not None:
        _notify_agent(agent, imported)
    return BundleImportResult(
        verified.source_site,
        units.moment(verified.bundle.made),
        [image.id for image in imported if image.key not in missing],
        rejected,
        [image.id for image in imported if image.key in missing],
        changed,
        importer.stored_bytes,
        importer.damaged,
        store_full_error,
        node.records.replication.stale_reason,
    )


def _pull(
    records: RecordStore,
    source: _BundleRecordSource,
    agent: AgentCalls | None,
    progress: ProgressReporter,
) -> int:
    """Merge the bundle's records, and return how many local records
    changed.
    """
    done = 0

    def ask(site: str) -> LatestWrite | None:
        # If a site is reachable, only its own statement about its writes is
        # trusted.
        return None if agent is None else attestation.ask_by(agent, site)

    def step() -> None:
        nonlocal done
        done += 1
        progress('records', done, None)

    changed = pull(records, source, progress=step, ask=ask)
    progress('records', done, done)
    records.changed()
    return changed


def _drop_unreferenced(
    node: ImportTarget,
    images: Iterable[ImportCandidate],
    rejected: dict[str, str],
) -> list[ImportCandidate]:
    """Drop new replicas that no record refers to, and return the other images.

    Nothing would ever free the data of an image whose record was not imported.
    """
    referenced = []
    for image in images:
        if image.id in rejected:
            continue
        if image.is_new and not _is_listed(node.records, image):
            node.store.drop_replica(*image.key)
            rejected[image.id] = "the image's record was not imported"
        else:
            referenced.append(image)
    return referenced


def _notify_agent(
    agent: AgentCalls, images: Sequence[ImportCandidate]
) -> None:
    """Notify the node's agent of the imported replicas."""
    for start in range(0, len(images), _BATCH_SIZE):
        batch = images[start : start + _BATCH_SIZE]
        # An agent that is not running scans the store when it starts.
        with contextlib.suppress(errors.GeoError):
            local_messages.IMPORTED.call(
                agent,
                local_messages.ImportNotice(
                    [(image.id, image.entry.manifest) for image in batch]
                ),
            )


def _is_listed(records: RecordStore, image: ImportCandidate) -> bool:
    try:
        return any(
            image.entry.manifest in read_image_info(record).manifests
            for record in records.images_of(image.location_image_id)
        )
    except (errors.RecordCorrupt, errors.RecordTooNew):
        return True  # the record is unreadable, so keep the data
