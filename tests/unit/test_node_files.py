# SPDX-License-Identifier: Apache-2.0
"""What Glance keeps at a node goes with the image, wherever it was deleted."""

import logging

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.record import Record
from glance_geo.db import api
from glance_geo.replication.replicas.node_files import NodeFileCleaner
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, delayed_deletion, meet, scrub
from tests.support.locations import GEO, create

URL = 'http://rennes:9292'
UNKNOWN = '99999999-2222-3333-4444-555555555555'


@pytest.fixture
def sites():
    made = [api.load('memory://', site=name) for name in ('paris', 'rennes')]
    yield made
    for data_api in made:
        data_api.close()


def delete(*sites):
    sites[0].image_destroy(ADMIN, ID)
    meet(*sites)


def show(files, record):
    files.image_changed(record, read_image_info(record))


def test_files_of_a_deleted_image_go(sites, tmp_path):
    paris, rennes = sites
    folders = [tmp_path / 'staging', tmp_path / 'cache']
    for folder in folders:
        folder.mkdir()
        (folder / ID).write_text('x')
    files = NodeFileCleaner(
        [*map(str, folders), str(tmp_path / 'none')], rennes.records
    )
    create(paris, GEO)
    meet(*sites)
    show(files, rennes.records.get('image', ID))
    assert all((folder / ID).exists() for folder in folders)
    delete(*sites)
    for _ in range(2):
        show(files, rennes.records.get('image', ID))
        assert not any((folder / ID).exists() for folder in folders)


def test_those_of_an_image_that_can_be_restored_stay(sites, tmp_path):
    """Glance's list has it as cached here, and it is read from there then."""
    paris, _ = sites
    create(paris, GEO)
    delayed_deletion(paris)
    (tmp_path / ID).write_text('x')
    files = NodeFileCleaner([str(tmp_path)], paris.records)
    show(files, paris.records.get('image', ID))
    assert (tmp_path / ID).exists()
    scrub(paris)
    show(files, paris.records.get('image', ID))
    assert not (tmp_path / ID).exists()


def test_p7_an_id_that_is_none_names_no_file(sites, tmp_path):
    paris, _ = sites
    create(paris, GEO)
    delete(paris)
    fields = paris.records.get('image', ID).fields
    (tmp_path / 'staging').mkdir()
    (tmp_path / 'x').write_text('x')
    for name in ('../x', str(tmp_path / 'x')):
        show(
            NodeFileCleaner([str(tmp_path / 'staging')], paris.records),
            Record('image', name, fields=fields),
        )
    assert (tmp_path / 'x').exists()


def test_a_file_that_can_not_be_removed_is_told(sites, tmp_path, caplog):
    paris, _ = sites
    create(paris, GEO)
    delete(paris)
    (tmp_path / ID).mkdir()
    with caplog.at_level(logging.WARNING):
        show(
            NodeFileCleaner([str(tmp_path)], paris.records),
            paris.records.get('image', ID),
        )
    assert ID in caplog.text


def test_those_of_an_image_that_all_sites_forgot_go_too(sites, tmp_path):
    """The node was off until only a marker was left."""
    paris, rennes = sites
    folder = tmp_path / 'cache'
    folder.mkdir()
    create(paris, GEO)
    meet(*sites)
    for name in (ID, UNKNOWN, 'cache.db'):
        (folder / name).write_text('x')
    files = NodeFileCleaner(
        [str(tmp_path / 'none'), str(folder)], rennes.records
    )
    files.sweep()
    assert (folder / ID).exists()
    delete(*sites)
    record, token = next(rennes.records.tombstones(1 << 60))
    assert rennes.records.compact_tombstone(record, token)
    assert rennes.records.get('image', ID) is None
    # The follower asks for this every two seconds.
    for _, work in files.due():
        work()
    assert sorted(path.name for path in folder.iterdir()) == [
        UNKNOWN,
        'cache.db',
    ]
    assert not files.due()


def test_the_cache_lists_no_image_that_another_site_deleted(sites):
    paris, rennes = sites
    create(paris, GEO)
    meet(*sites)
    rennes.node_reference_create(ADMIN, URL)
    for image in (ID, 'unknown'):
        rennes.insert_cache_details(ADMIN, URL, image, 5)
    delete(*sites)
    assert [
        each['image_id'] for each in rennes.get_cached_images(ADMIN, URL)
    ] == ['unknown']
    # It takes no room in the list for good.
    assert rennes.is_image_cached_for_node(ADMIN, URL, ID)
    rennes.insert_cache_details(ADMIN, URL, 'other', 5)
    assert not rennes.is_image_cached_for_node(ADMIN, URL, ID)
