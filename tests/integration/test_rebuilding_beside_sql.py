# SPDX-License-Identifier: Apache-2.0
"""P8: a chunk store's index made anew, where images are in Glance's own
database."""

import types

from glance_geo.assembly import image_data
from glance_geo.conf import options
from glance_geo.core import errors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import stores
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support import chunks
from tests.support.chunks import IMAGE, OTHER, data_of, put
from tests.support.packs import copied, entry_at, flip, upload_as
from tests.unit.test_store_damage import record_image

store = chunks.store  # a fixture

CONF = {
    options.GROUP: types.SimpleNamespace(
        metadata_backend=options.SQL, site_name='paris', node_name=None
    ),
    'geo': types.SimpleNamespace(geo_dedup_scope='project'),
}


def rebuild(store):
    """Make the index anew; return what is kept, after a collection."""
    store.close()
    store.directory.index.unlink()
    stores.rebuild_index(
        str(store.path), '', image_data.referenced_image_data(CONF, 'geo')
    )
    again = ChunkStore(store.path)
    again.collect()
    return again


def damaged_upload(store):
    """Store an image of which one chunk is lost then."""
    mine = upload_as(store, data_of(900_000, holes=False), IMAGE, 'red')
    path, entry = entry_at(store, 5)
    flip(path, entry.offset - packs.HEADER_BYTES + 39)  # the stored length
    return mine.manifest


def test_p8_what_a_site_has_of_its_images_stays(store, tmp_path, monkeypatch):
    """A copy too, and an upload that is damaged in part; but nothing of an
    image that the database does not have."""
    glance = RecordStore(MemoryBackend(), 'paris')
    log = SQLRecords(MemoryBackend(), 'paris', None)
    monkeypatch.setattr(log, '_images', lambda where: glance.list('image'))
    monkeypatch.setattr(image_data, 'records', lambda conf: log)
    mine = damaged_upload(store)
    other = ChunkStore(tmp_path / 'other')
    copy = put(other, data_of(250_000, 4, False), image=OTHER).manifest
    copied(other, store, copy, OTHER, OTHER)
    record_image(glance, IMAGE, mine, 'red')
    record_image(glance, OTHER, copy, 'blue', 'rennes')
    again = rebuild(store)
    here, total, _ = again.view([IMAGE], mine).chunk_counts()
    assert here == total - 1
    assert (
        again.view([OTHER], copy).chunk_counts()[:2]
        == (other.view([OTHER], copy).chunk_counts()[:2])
    )
    assert {ref.image for ref in again.refs.all()} == {IMAGE, OTHER}
    again.close()


def test_p8_where_no_agent_reads_the_database_uploads_stay(store, monkeypatch):
    def refuse(conf):
        raise errors.ConfigurationInvalid('no agent follows it')

    monkeypatch.setattr(image_data, 'records', refuse)
    mine = damaged_upload(store)
    again = rebuild(store)
    here, total, _ = again.view([IMAGE], mine).chunk_counts()
    assert here == total - 1
    again.close()
