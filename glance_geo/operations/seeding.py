# SPDX-License-Identifier: Apache-2.0
"""Stores an ordinary image file as this node's replica of an existing image.

The file is read twice. The first pass only compares it with the image's
record, so that a wrong file never reaches the chunk store. The second pass
stores the chunks that the node lacks.
"""

import contextlib
import dataclasses
import os
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import (
    ImageInfo,
    chunk_project,
    read_image_info,
)
from glance_geo.core.interfaces.agent import AgentCalls
from glance_geo.core.interfaces.progress import (
    ProgressReporter,
    ignore_progress,
)
from glance_geo.core.interfaces.records import RecordReader
from glance_geo.operations.adoption.source_store import NotAdopted
from glance_geo.operations.adoption.verification import (
    Digest,
    get_recorded_digest,
)
from glance_geo.replication.rpc import local_messages
from glance_geo.store import upload
from glance_geo.store.body import ImageBody
from glance_geo.store.chunks.chunkstore import ChunkStore

_READ_BACK_CHUNKS = 256
_ADVICE = (
    'Nothing was stored. Use the unconverted file that "openstack image save" '
    'writes for this image'
)


class _ImageFile:
    """An open regular file that can be read in several passes.

    :raises ConfigurationInvalid: the path is not a readable regular file
    """

    def __init__(self, path: Path, progress: ProgressReporter):
        self.path = path
        self._progress = progress
        self._label = ''
        with self._translate_errors():
            # Opening a pipe would block, and it could be read only once.
            if not stat.S_ISREG(path.stat().st_mode):
                raise errors.ConfigurationInvalid(
                    f'{path} is not a regular file: give the path of an image '
                    'file'
                )
            self._file: BinaryIO = path.open('rb')
        self.size = os.fstat(self._file.fileno()).st_size

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise errors.ConfigurationInvalid(
                f'cannot read {self.path}: {error.strerror}'
            ) from error

    def start_pass(self, label: str, image: str, algorithm: str) -> ImageBody:
        """Return the file's blocks from the start; ``label`` names the step in
        the progress reports.
        """
        self._label = label
        self._file.seek(0)
        return ImageBody(image, self, 0, algorithm)

    def read(self, size: int) -> bytes:
        with self._translate_errors():
            data = self._file.read(size)
        self._progress(self._label, self._file.tell(), self.size)
        return data

    def close(self) -> None:
        self._file.close()


@dataclasses.dataclass(frozen=True)
class Seeder:
    """Creates replicas on this node from image files.

    :ivar site_wide: all projects share chunks (``geo_dedup_scope = site``)
    :ivar agent: this node's agent, which need not be running
    :ivar progress: receives the bytes done in each pass over the data
    """

    site: str
    records: RecordReader
    store: ChunkStore
    site_wide: bool
    agent: AgentCalls
    progress: ProgressReporter = ignore_progress

    def seed(self, image: str, path: Path) -> int:
        """Check a file against an image's record, and store it as a replica.

        Completes a partial replica and repairs a damaged one. Safe to run
        while glance-api and the agent are running, and to run again after an
        interruption.

        :param image: the image's ID
        :returns: the compressed bytes that were added to the chunk store
        :raises ConfigurationInvalid: the file is unreadable or is not the
            image's data, or the image has no data in a ``geo`` store
        :raises PlacementForbidden: the image is not allowed at this site
        :raises StoreFull: there is too little free space for replicas
        :raises StoreUnusable: the stored data cannot be read back
        """
        image_info, digest = self._load_image(image)
        with contextlib.closing(_ImageFile(path, self.progress)) as file:
            manifest = _check_file(file, image_info, digest)
            stored_bytes = self._store_file(file, image_info, manifest)
            if not self._read_back(image_info, manifest):
                # Chunks that the store already had were corrupt. They are
                # quarantined now, so this pass replaces them.
                stored_bytes += self._store_file(file, image_info, manifest)
                if not self._read_back(image_info, manifest):
                    raise errors.StoreUnusable(
                        f'the data of image {image} cannot be read back from '
                        'the chunk store: run "glance-geo store check '
                        '--read-data", and then this command again'
                    )
        # Records that the replica is complete, for the agent's cached counts.
        self.store.count(image_info.names, manifest)
        # An agent that is not running scans the store when it starts.
        with contextlib.suppress(errors.AgentUnavailable):
            local_messages.SEEDED.call(
                self.agent, local_messages.ImageQuery(image)
            )
        return stored_bytes

    def _load_image(self, image: str) -> tuple[ImageInfo, Digest]:
        """Return an image's attributes and hash, if this site may store it."""
        record = self.records.get('image', image)
        if record is None or not (image_info := read_image_info(record)).ready:
            raise errors.ConfigurationInvalid(
                f'image {image} is not active at site {self.site}: it was '
                'deleted, or its upload has not finished or has not been '
                'replicated here yet. Check it with "openstack image show"'
            )
        if not image_info.manifests:
            raise errors.ConfigurationInvalid(
                f'image {image} is not in a store of type geo: copy it into '
                'that store with the copy-image import method first'
            )
        if reason := decisions.denial(self.records, image_info, self.site):
            raise errors.PlacementForbidden(
                f'image {image} is not allowed at site {self.site}: {reason}'
            )
        try:
            return image_info, get_recorded_digest(record)
        except NotAdopted as error:
            raise errors.ConfigurationInvalid(str(error)) from error

    def _store_file(
        self, file: _ImageFile, image_info: ImageInfo, manifest: bytes
    ) -> int:
        try:
            return self._write_replica(file, image_info, manifest)
        except errors.StoreFull as error:
            # Free the space that the failed attempt has filled.
            self.store.collect(always=False)
            raise errors.StoreFull(
                f'image {image_info.image} does not fit on this node '
                f'({error}). Check that the agent is running and can evict '
                'replicas, or free some space, and run the command again'
            ) from error

    def _write_replica(
        self, file: _ImageFile, image_info: ImageInfo, manifest: bytes
    ) -> int:
        name = (
            self.store.find_image_id(image_info.names, manifest)
            or image_info.location_image_id
        )
        # An existing replica is readable only in the domain that it is in.
        domains = self.store.refs.domains([name], manifest)
        project = (
            self.store.index.project(domains[0])
            if domains
            else chunk_project(image_info, self.site_wide)
        )
        session = self.store.session(project, is_replica=True)
        try:
            with file.start_pass('store', name, 'md5') as body:
                written = upload.write_chunks(session, body)
            if written != manifest:
                raise errors.ConfigurationInvalid(
                    f'{file.path} changed while it was being read: run the '
                    'command again'
                )
            # The image may have been deleted or restricted in the meantime.
            self._load_image(image_info.image)
            # The session protects the chunks until the reference exists.
            session.flush()
            self.store.add_replica(name, manifest, project)
            session.commit()
        except BaseException:
            session.abort()
            raise
        return session.stored_bytes

    def _read_back(self, image_info: ImageInfo, manifest: bytes) -> bool:
        """Return True if all chunks are intact; quarantine every other one."""
        view = self.store.view(image_info.names, manifest)
        is_intact, done = True, 0
        for names, is_readable in view.walk():
            is_intact &= is_readable
            for start in range(0, len(names), _READ_BACK_CHUNKS):
                chunks, lost = view.load(
                    names[start : start + _READ_BACK_CHUNKS]
                )
                is_intact &= not lost
                done += sum(map(len, chunks.values()))
                self.progress('verify', done, None)
        return is_intact


def _check_file(
    file: _ImageFile, image_info: ImageInfo, digest: Digest
) -> bytes:
    """Return the hash of the image's manifest that describes the file.

    :raises ConfigurationInvalid: the file is not the image's data
    """
    image = image_info.image
    mismatch = f'{file.path} is not the data of image {image}'
    if image_info.size not in (None, file.size):
        raise errors.ConfigurationInvalid(
            f'{mismatch}: the file has {file.size} bytes, but the image has '
            f'{image_info.size}. {_ADVICE}'
        )
    with file.start_pass('check', image, digest.algorithm) as body:
        manifest = upload.compute_manifest(body)
    if digest.value not in (None, body.multihash):
        raise errors.ConfigurationInvalid(
            f"{mismatch}: its {digest.algorithm} hash differs from the image's"
            f'. {_ADVICE}'
        )
    if manifest in image_info.manifests:
        return manifest
    if digest.value is None:
        raise errors.ConfigurationInvalid(
            f"{mismatch}: its chunks differ from the image's. {_ADVICE}"
        )
    raise errors.ConfigurationInvalid(
        f'{file.path} has the hash of image {image}, but this node splits it '
        f'into other chunks than site {image_info.home} did. Nothing was '
        'stored. Check that both sites run the same versions of glance_geo '
        'and pyfastcdc, or prefetch the image without --from-file'
    )
