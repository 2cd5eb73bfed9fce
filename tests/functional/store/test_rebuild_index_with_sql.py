# SPDX-License-Identifier: Apache-2.0
"""P8: rebuilding a chunk store index when Glance uses its SQL database."""

import types

from glance_geo.assembly import image_data
from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.operations import stores
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE, OTHER, data_of, put
from tests.support.image_data.packs import copied, entry_at, flip, upload_as
from tests.support.records.stored_records import memory_store
from tests.unit.store.chunks.test_store_damage import record_image

store = chunks.store  # a fixture

CONF = {
    options.GROUP: types.SimpleNamespace(
        metadata_backend=options.SQL, site_name='paris', node_name=None
    ),
    'geo': types.SimpleNamespace(geo_dedup_scope='project'),
}


def rebuild(store):
    """Rebuild the index, run GC and return the reopened store."""
    store.close()
    store.directory.index.unlink()
    stores.rebuild_index(
        str(store.path), '', image_data.referenced_image_data(CONF, 'geo')
    )
    rebuilt = ChunkStore(store.path)
    rebuilt.collect()
    return rebuilt


def damaged_upload(store):
    """Store an image, then corrupt one of its chunks."""
    uploaded = upload_as(store, data_of(900_000, holes=False), IMAGE, 'red')
    path, entry = entry_at(store, 5)
    flip(path, entry.offset - packs.HEADER_BYTES + 39)  # the stored length
    return uploaded.manifest


def test_p8_a_rebuild_keeps_the_data_of_existing_images(
    store, tmp_path, monkeypatch
):
    """Replicas and partly damaged uploads stay. Images that are not in the
    database do not.
    """
    glance = memory_store('paris')
    sql_records = SQLRecords(MemoryBackend(), 'paris', None)
    monkeypatch.setattr(
        sql_records, 'images_where', lambda where: glance.list('image')
    )
    monkeypatch.setattr(image_data, 'records', lambda conf: sql_records)
    uploaded = damaged_upload(store)
    other = ChunkStore(tmp_path / 'other')
    copy = put(other, data_of(250_000, 4, False), image=OTHER).manifest
    copied(other, store, copy, OTHER, OTHER)
    record_image(glance, IMAGE, uploaded, 'red')
    record_image(glance, OTHER, copy, 'blue', 'rennes')
    rebuilt = rebuild(store)
    present, total, _ = rebuilt.view([IMAGE], uploaded).chunk_counts()
    assert present == total - 1
    assert (
        rebuilt.view([OTHER], copy).chunk_counts()[:2]
        == (other.view([OTHER], copy).chunk_counts()[:2])
    )
    assert {ref.image for ref in rebuilt.refs.all()} == {IMAGE, OTHER}
    rebuilt.close()


def test_p8_a_rebuild_without_database_access_keeps_uploads(
    store, monkeypatch
):
    def refuse(conf):
        raise errors.ConfigurationInvalid('no agent follows it')

    monkeypatch.setattr(image_data, 'records', refuse)
    monkeypatch.setattr(image_data.sql, 'supports_agents', lambda conf: False)
    uploaded = damaged_upload(store)
    rebuilt = rebuild(store)
    present, total, _ = rebuilt.view([IMAGE], uploaded).chunk_counts()
    assert present == total - 1
    rebuilt.close()
