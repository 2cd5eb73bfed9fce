# SPDX-License-Identifier: Apache-2.0
"""P8: image data restored from a backup is kept until the metadata shows that
its image was deleted, however late the metadata arrives.
"""

import io
import types

import pytest
from geolab import uploads

from glance_geo.operations import backups
from glance_geo.operations import restore as operations_restore
from glance_geo.replication.replicas.release import Releaser
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.store.chunks import pack_backup
from glance_geo.store.upload import upload
from tests.support.backups import Paris
from tests.support.chunks import IMAGE, OTHER, data_of


@pytest.fixture
def paris(tmp_path):
    site = Paris(tmp_path / 'data', tmp_path / 'backup')
    yield site
    site.close()


def collect(paris):
    """Release obsolete data and run garbage collection, as the agent does."""
    inventory = types.SimpleNamespace(withdraw=lambda image: None)
    releaser = Releaser(
        SystemClock(), 'paris', paris.records, paris.store, inventory, 0
    )
    for _ in range(2):
        list(releaser.release_due(True))
        paris.store.collect()


def restore(paris, with_metadata, with_packs):
    """Restore the selected parts of the backup."""
    paris.close()
    backup = operations_restore.select_backup(
        paris.backup, with_metadata, with_packs
    )
    operations_restore.restore(paris.backup, backup, paris.node())
    paris.open()


def test_p8_metadata_may_come_after_the_packs(paris):
    """The metadata comes from another site, or from its own backup."""
    paris.create(IMAGE, data_of(400_000))
    paris.save()
    paris.lose()
    paris.open()
    node = paris.node()
    node.records()
    paris.store.close()
    operations_restore.restore(
        paris.backup,
        operations_restore.select_backup(paris.backup, False, True),
        node,
    )
    paris.open()
    collect(paris)
    restore(paris, True, False)
    assert paris.read() == paris.told


def test_p8_an_upload_while_the_backup_was_made_stays(paris, monkeypatch):
    """The backup has the packs, but its metadata predates the upload. Other
    sites deliver the newer record later.
    """
    paris.records.create(
        'image', IMAGE, lambda present: {'name': 'x', 'home': 'paris'}
    )
    late = data_of(400_000)

    def save(store, *arguments):
        manifest = upload(
            store, IMAGE, '0' * 16, io.BytesIO(late), len(late), 'sha512'
        ).manifest
        fields = uploads.fields('paris', IMAGE, manifest, len(late))
        paris.records.update('image', IMAGE, lambda present: fields)
        return real(store, *arguments)

    real = pack_backup.save
    monkeypatch.setattr(backups.pack_backup, 'save', save)
    paris.save()
    expected, newer_record = paris.read(), paris.records.get('image', IMAGE)
    assert expected
    paris.lose()
    paris.restore()
    collect(paris)
    assert not paris.read()
    paris.records.merge(newer_record)
    assert paris.read() == expected


def test_p8_data_of_an_image_with_only_a_deletion_marker_is_freed(paris):
    """The packs have the data, and the metadata only a deletion marker."""
    paris.create(IMAGE, data_of(400_000))
    paris.create(OTHER, data_of(400_000, 2))
    paris.delete(IMAGE)
    entry = paris.records.backend.get(f'image/{IMAGE}')
    assert paris.records.gc.compact_tombstone(
        paris.records.get('image', IMAGE), entry.token
    )
    paris.save()
    paris.lose()
    paris.restore()
    (left,) = paris.records.states([f'image/{IMAGE}'])
    assert left.is_marker
    collect(paris)
    assert {ref.image for ref in paris.store.refs.all()} == {OTHER}
    assert paris.read() == paris.told
