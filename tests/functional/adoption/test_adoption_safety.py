# SPDX-License-Identifier: Apache-2.0
"""An image keeps a healthy copy whatever happens during ``store adopt``."""

import contextlib
import dataclasses
import hashlib

import pytest
import sqlalchemy as sa
import webob.exc
from geolab.uploads import KEY
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import defaults
from glance_geo.db import api
from glance_geo.db.calls.placement import ImagePlacement
from glance_geo.db.migration.sources import open_source
from glance_geo.operations.adoption.cleanup import OldCopyDeleter
from glance_geo.operations.adoption.copier import ImageCopier, migrate
from glance_geo.operations.adoption.verification import GeoStore
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.download import ImageReader, NoSource
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import merge_all
from tests.support.sites import migrations
from tests.support.sites.migrations import Files

sql = migrations.sql  # a fixture


class Site:
    """Metadata, a geo store, and one file in the old store."""

    def __init__(self, directory, data, name='paris'):
        self.api = api.load(f'sqlite:///{directory}/m.db', site=name)
        self.records = self.api.records
        self.chunks = ChunkStore(directory / 'chunks')
        self.data, self.file = data, directory / 'old'
        self.file.write_bytes(data)
        parts = self.records, Files(), GeoStore('geo', self.chunks, False)
        placement = ImagePlacement(self.records)
        self.copier = ImageCopier(*parts, lambda: ('k1', KEY), placement)
        self.deleter = OldCopyDeleter(*parts)

    def image(self, file=None, **values):
        url = f'file://{file or self.file}'
        default_values = {
            'status': 'active',
            'owner': 'demo',
            'size': len(self.data),
            'os_hash_algo': 'sha256',
            'os_hash_value': hashlib.sha256(self.data).hexdigest(),
            'locations': [{'url': url, 'metadata': {}, 'status': 'active'}],
        }
        return self.api.image_create(ADMIN, default_values | values)['id']

    def copy(self, *images, **options):
        return [
            outcome.state for outcome in self.copier.run(images, **options)
        ]

    def delete(self, *images, **options):
        return [
            outcome.state for outcome in self.deleter.run(images, **options)
        ]

    def locations(self, image):
        return self.api.image_get(ADMIN, image)['locations']

    def image_info(self, image):
        return read_image_info(self.records.get('image', image))

    def serves(self, image):
        (manifest,) = self.image_info(image).manifests
        reader = ImageReader(self.chunks, image, manifest, NoSource())
        return b''.join(reader.read()[0]) == self.data

    def damage_a_chunk(self):
        part = self.data[:64]
        for path in self.file.with_name('chunks').rglob('*.pack'):
            if (at := path.read_bytes().find(part)) >= 0:
                with open(path, 'r+b') as file:
                    file.seek(at)
                    file.write(bytes(len(part)))
                return
        pytest.fail('no pack has the chunk')


@pytest.fixture
def site(tmp_path, rng):
    new_site = Site(tmp_path, rng.randbytes(300_000))
    yield new_site
    new_site.chunks.close()
    new_site.api.close()


def run_once_on_progress(action):
    """Return a progress function that acts once, in the middle of the work."""
    pending = [action]
    return lambda *_: pending and pending.pop()()


def failing(error):
    def fail(*_):
        raise error

    return fail


def test_a_dry_run_changes_nothing(site):
    image = site.image()
    assert site.copy(dry_run=True) == ['planned']
    assert not site.chunks.refs.all()
    site.copy()
    assert site.delete(dry_run=True) == ['planned']
    assert site.file.exists() and len(site.locations(image)) == 2


@pytest.mark.parametrize(
    'values',
    [
        {'size': 299_999},
        {'size': 300_001, 'os_hash_value': None},
        {'os_hash_value': '0' * 64},
        {'os_hash_value': None, 'checksum': '0' * 32},
    ],
)
def test_p2_mismatched_data_is_neither_copied_nor_deleted(site, values):
    image = site.image(**values)
    assert site.copy() + site.delete() == ['damaged', 'kept']
    assert site.file.exists() and len(site.locations(image)) == 1
    assert not site.chunks.refs.all()


def test_copies_of_an_image_without_a_hash_are_compared(site):
    image = site.image(os_hash_value=None)
    assert site.copy() == ['copied']
    site.file.write_bytes(site.data[::-1])
    assert site.delete() == ['kept']
    site.file.write_bytes(site.data)
    assert site.delete() == ['deleted'] and site.serves(image)


def test_p8_a_damaged_new_copy_is_repaired_before_cleanup(site):
    image = site.image()
    site.copy()
    site.damage_a_chunk()
    site.file.write_bytes(site.data[::-1])
    assert site.delete() == ['damaged'] and site.file.exists()
    site.file.write_bytes(site.data)
    assert site.delete() == ['deleted'] and site.serves(image)


def test_p2_a_copy_that_shares_a_damaged_chunk_is_not_listed(site):
    site.copy(site.image())
    site.damage_a_chunk()
    image = site.image()
    assert (
        site.copy(image) == ['failed'] and not site.image_info(image).locations
    )
    assert site.copy(image) == ['copied'] and site.serves(image)
    assert len(site.chunks.refs.all(image)) == 1


@pytest.mark.parametrize('linked', [False, True])
def test_p8_a_file_stays_while_another_image_needs_it(site, linked):
    link = site.file.with_name('link')
    link.symlink_to(site.file)
    path = link if linked else site.file
    first, _ = site.image(), site.image(path)
    assert site.copy(first) + site.delete(first) == ['copied', 'deleted']
    assert path.read_bytes() == site.data
    assert site.copy() + site.delete() == ['copied', 'deleted']
    assert not path.exists()


@pytest.mark.parametrize('status', ['deleted', 'pending_delete'])
def test_p8_the_old_copy_stays_if_the_new_one_is_deleted_concurrently(
    site, status
):
    image = site.image(properties={'geo_policy': 'local'})
    site.copy()
    old, new = site.locations(image)

    def remove():
        site.api.image_location_delete(ADMIN, image, new['id'], status)
        site.api.image_update(ADMIN, image, {'locations': [old]})

    assert site.delete(progress=run_once_on_progress(remove)) == ['kept']
    assert site.file.exists() and site.locations(image) == [old]
    assert site.copy() + site.delete() == ['copied', 'deleted']


def test_p1_a_slow_request_does_not_bring_the_old_location_back(site):
    image = site.image(properties={'geo_policy': 'local'})
    read_before = site.locations(image)
    assert site.copy() + site.delete() == ['copied', 'deleted']
    with pytest.raises(webob.exc.HTTPConflict):
        site.api.image_update(ADMIN, image, {'locations': read_before})
    assert site.serves(image)


def test_an_image_that_is_deleted_meanwhile_gets_no_location(site):
    image = site.image()
    destroy = run_once_on_progress(
        lambda: site.api.image_destroy(ADMIN, image)
    )
    assert site.copy(progress=destroy) == ['deleted']
    deleted = site.api.image_get(ADMIN, image, force_show_deleted=True)
    assert len(deleted['locations']) == 1


def test_two_runs_at_once_make_one_copy(site):
    image = site.image()
    site.copy(progress=run_once_on_progress(site.copy))
    assert len(site.locations(image)) == 2
    assert len(site.chunks.refs.all()) == 1 and site.serves(image)


def test_a_deletion_that_fails_is_finished_by_the_next_run(site, monkeypatch):
    site.copy(site.image())
    with monkeypatch.context() as patch:
        patch.setattr(Files, 'delete', failing(errors.StoreUnusable('in use')))
        assert site.delete() == ['failed']
    assert site.delete() == ['deleted'] and not site.file.exists()
    assert site.delete() == []


def test_a_full_store_ends_the_run_with_a_complete_report(site, monkeypatch):
    site.image()
    site.image()
    monkeypatch.setattr(GeoStore, 'write', failing(errors.StoreFull('full')))
    assert site.copy() + site.delete() == ['failed'] * 2 + ['kept'] * 2


def test_copies_that_guests_are_cloned_from_stay(site):
    site.copy(site.image(properties={'geo_materialize': 'file'}))
    assert site.delete() == ['kept'] and site.file.exists()


def test_an_adopted_image_gets_the_default_placement(site):
    image = site.image()
    default_placement = [defaults.parse('owner=demo geo_policy=everywhere')]
    site.copier = dataclasses.replace(
        site.copier, placement=ImagePlacement(site.records, default_placement)
    )
    site.copy()
    assert site.image_info(image).properties['geo_policy'] == 'everywhere'


def test_an_id_that_another_site_uses_is_reported(site, sql):
    with contextlib.closing(open_source(sql, 'paris')) as source:
        assert not migrate(source, site.records).problems
        image = next(site.records.list('image')).id
        site.records.update('image', image, lambda _: {'home': 'rennes'})
        (problem,) = migrate(source, site.records).problems
    assert problem.image == image and 'site rennes' in problem.detail


def test_p7_data_is_not_adopted_outside_its_zones(site):
    image = site.image(properties={'geo_zones': 'eu-*'})
    (outcome,) = site.copier.run([image])
    assert outcome.state == 'failed' and 'geo_zones=eu-*' in outcome.detail
    assert not site.chunks.replicas()


@pytest.mark.parametrize('is_same', [True, False])
def test_a_second_region_adopts_the_same_image_as_a_replica(
    site, sql, tmp_path, is_same
):
    (tmp_path / 'rennes').mkdir()
    data = site.data if is_same else site.data[::-1]
    second = Site(tmp_path / 'rennes', data, 'rennes')
    image = site.image(id='00000000-0000-4000-8000-000000000000')
    assert site.copy(image) == ['copied']
    merge_all(site.api, second.api)
    engine = sa.create_engine(sql.removeprefix('sql+'))
    with engine.begin() as connection:
        connection.execute(
            models.Image.__table__.update().values(
                size=len(data),
                os_hash_algo='sha256',
                os_hash_value=hashlib.sha256(data).hexdigest(),
            )
        )
        locations = models.ImageLocation.__table__
        connection.execute(
            locations.update().values(value=f'file://{second.file}')
        )
    engine.dispose()
    with (
        contextlib.closing(open_source(sql, 'rennes')) as source,
        contextlib.closing(second.chunks),
        contextlib.closing(second.api),
    ):
        problems = migrate(source, second.records).problems
        if not is_same:
            assert [each.image for each in problems] == [image]
            assert not second.copy(image)
            return
        assert not problems and not migrate(source, second.records).problems
        assert second.copy(image) == ['copied']
        assert second.copy(image) == ['present']
        assert second.delete(image) == ['deleted']
        assert second.serves(image)
        assert (
            second.image_info(image).locations
            == site.image_info(image).locations
        )
        assert len(second.chunks.cached_replicas(image)) == 1
