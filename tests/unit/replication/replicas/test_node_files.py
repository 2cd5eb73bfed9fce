# SPDX-License-Identifier: Apache-2.0
"""Glance's staging and cache files are removed when any site deletes the
image.
"""

import logging

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records.record import Record
from glance_geo.replication.replicas.maintenance import NodeFileCleaner
from tests.support.records import conflicts
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import (
    ID,
    delayed_deletion,
    merge_all,
    scrub,
)
from tests.support.records.locations import GEO, create

URL = 'http://rennes:9292'
UNKNOWN = '99999999-2222-3333-4444-555555555555'


sites = conflicts.sites  # a fixture


def delete(*sites):
    sites[0].image_destroy(ADMIN, ID)
    merge_all(*sites)


def show(files, record):
    files.image_changed(record, read_image_info(record))


def test_files_of_a_deleted_image_are_removed(runtime, sites, tmp_path):
    paris, rennes = sites
    directories = [tmp_path / 'staging', tmp_path / 'cache']
    for directory in directories:
        directory.mkdir()
        (directory / ID).write_text('x')
    files = NodeFileCleaner(
        runtime,
        [*map(str, directories), str(tmp_path / 'none')],
        rennes.records,
    )
    create(paris, GEO)
    merge_all(*sites)
    show(files, rennes.records.get('image', ID))
    assert all((directory / ID).exists() for directory in directories)
    delete(*sites)
    for _ in range(2):
        show(files, rennes.records.get('image', ID))
        assert not any((directory / ID).exists() for directory in directories)


def test_files_of_a_restorable_image_are_kept(runtime, sites, tmp_path):
    """Glance still lists the image as cached and reads the file after a
    restore.
    """
    paris, _ = sites
    create(paris, GEO)
    delayed_deletion(paris)
    (tmp_path / ID).write_text('x')
    files = NodeFileCleaner(runtime, [str(tmp_path)], paris.records)
    show(files, paris.records.get('image', ID))
    assert (tmp_path / ID).exists()
    scrub(paris)
    show(files, paris.records.get('image', ID))
    assert not (tmp_path / ID).exists()


def test_p7_invalid_id_cannot_name_a_file(runtime, sites, tmp_path):
    paris, _ = sites
    create(paris, GEO)
    delete(paris)
    fields = paris.records.get('image', ID).fields
    (tmp_path / 'staging').mkdir()
    (tmp_path / 'x').write_text('x')
    for name in ('../x', str(tmp_path / 'x')):
        show(
            NodeFileCleaner(
                runtime, [str(tmp_path / 'staging')], paris.records
            ),
            Record('image', name, fields=fields),
        )
    assert (tmp_path / 'x').exists()


def test_failed_removal_is_logged(runtime, sites, tmp_path, caplog):
    paris, _ = sites
    create(paris, GEO)
    delete(paris)
    (tmp_path / ID).mkdir()
    with caplog.at_level(logging.WARNING):
        show(
            NodeFileCleaner(runtime, [str(tmp_path)], paris.records),
            paris.records.get('image', ID),
        )
    assert ID in caplog.text


def test_files_of_a_purged_image_are_removed(
    runtime, simulation, sites, tmp_path
):
    """The node was offline until only a deletion marker remained."""
    paris, rennes = sites
    directory = tmp_path / 'cache'
    directory.mkdir()
    create(paris, GEO)
    merge_all(*sites)
    for name in (ID, UNKNOWN, 'cache.db'):
        (directory / name).write_text('x')
    files = NodeFileCleaner(
        runtime, [str(tmp_path / 'none'), str(directory)], rennes.records
    )
    (task,) = files.workers
    task.start()
    simulation.run(1)
    assert (directory / ID).exists()
    delete(*sites)
    record, token = next(rennes.records.gc.tombstones(1 << 60))
    assert rennes.records.gc.compact_tombstone(record, token)
    assert rennes.records.get('image', ID) is None
    simulation.run(86_400)
    assert sorted(path.name for path in directory.iterdir()) == [
        UNKNOWN,
        'cache.db',
    ]
    assert task.status().runs == 2


def test_the_cache_lists_no_image_that_another_site_deleted(sites):
    paris, rennes = sites
    create(paris, GEO)
    merge_all(*sites)
    rennes.node_reference_create(ADMIN, URL)
    for image in (ID, 'unknown'):
        rennes.insert_cache_details(ADMIN, URL, image, 5)
    delete(*sites)
    assert [
        entry['image_id'] for entry in rennes.get_cached_images(ADMIN, URL)
    ] == ['unknown']
    # The stale entry is removed at the next insertion.
    assert rennes.is_image_cached_for_node(ADMIN, URL, ID)
    rennes.insert_cache_details(ADMIN, URL, 'other', 5)
    assert not rennes.is_image_cached_for_node(ADMIN, URL, ID)
