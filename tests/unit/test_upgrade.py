# SPDX-License-Identifier: Apache-2.0
"""What an earlier release left at a site works on.

``tests/data/site-1.tar.gz`` was made by the release before packages had their
rooms (``doc/decisions/0038-rooms.rst``): metadata of site paris, which has a
conflict with rennes, its chunk store, and what that release showed of it all.
"""

import hashlib
import json
import tarfile
from pathlib import Path

import pytest
from glance.context import get_admin_context

from glance_geo.core.images.bits import image_bits
from glance_geo.db import api
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader

DATA = Path(__file__).parents[1] / 'data'
ADMIN = get_admin_context()
FIRST = '00000000-0000-4000-8000-000000000000'


class Away:
    """Other sites, of which none is there."""


def plain(found):
    return json.loads(json.dumps(found, default=str, sort_keys=True))


@pytest.fixture
def site(tmp_path):
    with tarfile.open(DATA / 'site-1.tar.gz') as archive:
        archive.extractall(tmp_path)
    made = api.load(
        f'sqlite:///{tmp_path}/site/paris.db',
        site='paris',
        fence_dir=str(tmp_path / 'fence'),
    )
    yield made, tmp_path / 'site'
    made.close()


def test_p4_all_metadata_is_shown_as_before(site):
    paris, folder = site
    before = json.loads((folder / 'expected.json').read_text())
    assert {
        'images': plain(paris.image_get_all(ADMIN)),
        'members': plain(paris.image_member_find(ADMIN, image_id=FIRST)),
        'namespaces': plain(paris.metadef_namespace_get_all(ADMIN)),
        'objects': plain(paris.metadef_object_get_all(ADMIN, 'N')),
        'task': plain(paris.task_get(ADMIN, FIRST[:-1] + '9')),
    } == {
        name: before[name]
        for name in ('images', 'members', 'namespaces', 'objects', 'task')
    }
    # Others ask for what is newer by these names.
    assert before['vector'].items() <= paris.records.vector().items()


def test_p2_its_bits_are_read(site):
    paris, folder = site
    store = ChunkStore(folder / 'chunks', 'geo at paris/paris')
    (manifest,) = image_bits(paris.records.get('image', FIRST)).manifests
    content, *_ = ImageReader(store, FIRST, manifest, Away()).read()
    before = json.loads((folder / 'expected.json').read_text())
    assert hashlib.sha256(b''.join(content)).hexdigest() == before['sha256']
    store.close()


def test_p1_it_writes_on(site):
    """Its data was copied: it asks the sites that it knows before it writes,
    or is told that there are none."""
    paris, _ = site
    paris.records.insist()
    paris.image_update(ADMIN, FIRST, {'name': 'after the upgrade'})
    assert paris.image_get(ADMIN, FIRST)['name'] == 'after the upgrade'
    assert not paris.records.check_index().hidden
