# SPDX-License-Identifier: Apache-2.0
"""Golden files: the stored formats of the first release must stay readable.

``tests/data/formats-1.tar.gz`` holds the state of a site with one image: the
SQLite metadata file, a chunk store (pack and index), one encoded record and
the image as the API returned it. Never regenerate this archive to make a test
pass. For a new format, keep it and add another one with::

    python -m tests.unit.test_formats tests/data/formats-N.tar.gz
"""

import json
import sys
import tarfile
import tempfile
from pathlib import Path

import pytest
from glance.context import get_admin_context

from glance_geo.core.images import location
from glance_geo.core.records import codec
from glance_geo.db import api
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.chunks import IMAGE, data_of, get, put

ARCHIVE = Path(__file__).parents[1] / 'data' / 'formats-1.tar.gz'
ADMIN = get_admin_context()
CONTENT = data_of(3000) + bytes(300_000) + b'text ' * 60_000
NONCE = '0' * 16
KEY_ID, KEY = 'k1', bytes(range(32))


def open_metadata(directory):
    return api.load(f'sqlite:///{directory}/paris.db', site='paris')


def sign(manifest):
    return location.issue('geo', IMAGE, manifest, NONCE, KEY_ID, KEY)


def image_as_json(metadata):
    return json.dumps(
        metadata.image_get(ADMIN, IMAGE), default=str, indent=1, sort_keys=True
    )


def write_archive(path):
    """Write the state of a site, in the current formats, to an archive."""
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        store = ChunkStore(directory / 'chunks')
        uri = sign(put(store, CONTENT, nonce=NONCE).manifest).uri
        store.close()
        metadata = open_metadata(directory)
        metadata.image_create(
            ADMIN,
            {
                'id': IMAGE,
                'name': 'golden',
                'owner': 'demo',
                'status': 'active',
                'size': len(CONTENT),
                'properties': {'os_distro': 'debian'},
                'locations': [
                    {'url': uri, 'metadata': {}, 'status': 'active'}
                ],
            },
        )
        (directory / 'location').write_text(uri)
        (directory / 'image.json').write_text(image_as_json(metadata))
        (directory / 'record').write_bytes(
            codec.encode(metadata.records.get('image', IMAGE))
        )
        metadata.close()
        with tarfile.open(path, 'w:gz') as archive:
            archive.add(directory, 'site')


@pytest.fixture
def site(tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path)
    return tmp_path / 'site'


@pytest.fixture
def metadata(site):
    opened = open_metadata(site)
    yield opened
    opened.close()


@pytest.fixture
def signed(site):
    return location.parse((site / 'location').read_text())


def test_p4_a_record_is_encoded_to_the_same_bytes(site, metadata):
    encoded = (site / 'record').read_bytes()
    assert codec.decode(encoded) == metadata.records.get('image', IMAGE)
    assert codec.encode(codec.decode(encoded)) == encoded


def test_p1_the_metadata_file_is_read_and_written(site, metadata):
    assert image_as_json(metadata) == (site / 'image.json').read_text()
    assert [image['id'] for image in metadata.image_get_all(ADMIN)] == [IMAGE]
    # A copied database accepts writes only after this confirmation.
    metadata.records.rollbacks.force_writes()
    metadata.image_update(ADMIN, IMAGE, {'name': 'renamed'})
    assert metadata.image_get(ADMIN, IMAGE)['name'] == 'renamed'
    assert not metadata.records.audit.check_index().missing_entries


def test_p7_a_location_keeps_its_signature(site, signed):
    location.verify(signed, {KEY_ID: KEY})
    assert sign(signed.manifest).uri == (site / 'location').read_text()


def test_p2_the_chunk_store_is_read(site, signed):
    store = ChunkStore(site / 'chunks')
    assert get(store, signed) == CONTENT
    (pack,) = store.pack_files()
    store.close()
    damage = []
    entries = packs.entries(pack, lambda *problem: damage.append(problem))
    assert signed.manifest in {entry.name for entry in entries}
    assert not damage


def test_p2_the_same_data_gets_the_same_manifest(tmp_path, signed):
    store = ChunkStore(tmp_path / 'new')
    assert put(store, CONTENT).manifest == signed.manifest
    store.close()


if __name__ == '__main__':
    write_archive(sys.argv[1])
