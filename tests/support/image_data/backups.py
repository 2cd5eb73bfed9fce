# SPDX-License-Identifier: Apache-2.0
"""A node that is backed up, lost and restored."""

import hashlib
import shutil

from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.db.backends import open_backend
from glance_geo.db.migration.read_only import open_reader
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups, referenced_data, restore
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource

NODE = 'paris/paris'
OWNER = f'geo at {NODE}'


class Paris:
    """The node, and the uploads that it acknowledged.

    :ivar expected: image -> digest of its data, unless it was deleted
    """

    def __init__(self, directory, backup):
        self.directory, self.backup = directory, backup
        self.expected = {}
        self.open()

    @property
    def url(self):
        return f'sqlite:///{self.directory}/m.db'

    def open(self):
        self.directory.mkdir(exist_ok=True)
        self.records = self.open_records()
        self.store = ChunkStore(self.directory / 'chunks', OWNER)

    def open_records(self):
        return RecordStore(
            open_backend(self.url), 'paris', fence_dir=str(self.directory)
        )

    def close(self):
        self.records.backend.close()
        self.store.close()

    def lose(self):
        self.close()
        shutil.rmtree(self.directory)
        self.directory.mkdir()

    # -- clients ----------------------------------------------------------
    def create(self, image, data):
        uploads.create(self.records, self.store, 'paris', image, data)
        self.expected[image] = hashlib.sha256(data).hexdigest()

    def delete(self, image):
        uploads.delete(self.records, image)
        del self.expected[image]

    def read(self):
        """Return the images that clients can read now, in the form of
        ``expected``.
        """
        digests = {}
        for record in self.records.list('image'):
            image_info = read_image_info(record)
            if image_info.ready:
                (manifest,) = image_info.manifests
                stream, _ = ImageReader(
                    self.store, record.id, manifest, NoSource()
                ).read()
                digests[record.id] = hashlib.sha256(
                    b''.join(stream)
                ).hexdigest()
        return digests

    # -- operators --------------------------------------------------------
    def save(self, packs=True, **options):
        reader = open_reader(self.url, 'paris')
        try:
            return backups.create(
                self.backup,
                'paris',
                NODE,
                reader,
                self.store if packs else None,
                **options,
            )
        finally:
            reader.backend.close()

    def node(self):
        """Return the restore target for this node."""
        opened = []

        def records():
            opened.append(self.open_records())
            return opened[0]

        return restore.RestoreTarget(
            NODE,
            str(self.directory / 'chunks'),
            OWNER,
            records,
            lambda: referenced_data.ReferencedData(
                referenced_data.list_locations(
                    opened[0], 'paris', NODE, False
                ),
                lambda image: referenced_data.has_image_record(
                    opened[0], image
                ),
            ),
        )

    def restore_blockers(self, merge=False):
        backup = restore.select_backup(self.backup, True, True)
        present = None
        if (self.directory / 'm.db').exists():
            present = open_reader(self.url, 'paris')
        try:
            return restore.find_blockers(
                self.backup, backup, self.node(), present, merge
            )
        finally:
            if present is not None:
                present.backend.close()

    def restore(self, merge=False):
        """Restore the closed node from the backup, and open it."""
        assert not self.restore_blockers(merge)
        backup = restore.select_backup(self.backup, True, True)
        backups.verify(self.backup, backup)
        done = restore.restore(self.backup, backup, self.node())
        self.open()
        return done
