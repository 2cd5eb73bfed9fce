# SPDX-License-Identifier: Apache-2.0
"""Retention of deleted images in a backup, and restoring single images."""

import contextlib
import io
from types import SimpleNamespace

import pytest
from geolab import uploads

from glance_geo.cmd.backup import BackupCreate
from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.records import deletion_markers, image_fields
from glance_geo.core.records.observed_time import DAY_US, START_US
from glance_geo.db import api
from glance_geo.operations import backups
from glance_geo.operations.adoption.verification import GeoStore
from glance_geo.operations.image_restore import ImageRestorer
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data.backups import Paris
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    read_local,
    release,
)
from tests.support.image_data.packs import THIRD, flip_data
from tests.support.records import signed_sites
from tests.support.records.callers import ADMIN
from tests.support.records.observed_time import observe
from tests.support.records.signed_sites import prop

cloud = signed_sites.cloud  # a fixture
DATA = data_of(1_200_000, holes=False) + bytes(2_500_000) + b'end'


@pytest.fixture
def paris(tmp_path):
    node = Paris(tmp_path / 'data', tmp_path / 'backup')
    node.create(IMAGE, DATA)
    node.create(OTHER, b'other')
    yield node
    node.close()


def change(node, changes):
    node.records.update('image', IMAGE, lambda present: changes)


def destroy(node, image=IMAGE):
    """Delete an image, dated 1970, and collect its tombstone and data."""
    uploads.delete(node.records, image)
    node.records.merge(
        deletion_markers.make_marker(node.records.get('image', image))
    )
    release(node.store, image)
    node.store.collect()


def save(node, day, **options):
    passed_us = node.records.observed.read().count_us - START_US
    observe(node.records, day - passed_us / DAY_US)
    return node.save(**options)


def restore(node, *images, at=None, **options):
    at = at or node
    return ImageRestorer(
        at.records,
        GeoStore('geo', at.store, False),
        lambda: ('0' * 8, b'k' * 32),
        api.DataAPI(at.records, api.NoAgent()).placement,
    ).restore(node.backup, backups.read(node.backup), images, **options)


@pytest.mark.parametrize('site', ['lille', 'rennes'])
def test_p10_a_destroyed_image_is_restored(paris, cloud, tmp_path, site):
    fields = {
        'name': 'debian',
        'owner': 'demo',
        'visibility': 'shared',
        'protected': True,
        'deactivated': True,
        'prop:long': prop('x' * 999),
        'prop:geo_policy': prop('sites'),
    }
    former = dict.fromkeys(
        ('prop:geo_sites', 'prop:geo_zones'), prop(f'{site},retired')
    )
    change(paris, {**fields, **former, 'tag:stable': [1, 0]})
    member = api.DataAPI(paris.records, api.NoAgent()).image_member_create(
        ADMIN, {'image_id': IMAGE, 'member': 'guest', 'status': 'accepted'}
    )
    save(paris, 0)
    destroy(paris)
    save(paris, 1)
    save(paris, 2)
    with contextlib.closing(ChunkStore(tmp_path / 'new', site)) as store:
        target = SimpleNamespace(records=cloud[site], store=store)
        result = restore(paris, IMAGE, at=target)
        assert not result.failed
        new = result.restored[IMAGE]
        assert read_local(target, new) == DATA
    cloud.converge()
    record, values = (
        cloud['paris'].get('image', new),
        cloud.values('paris', new),
    )
    assert values.items() >= {**fields, 'home': site}.items()
    assert all(values[name] == prop(site) for name in former)
    assert image_fields.tags(values) == ['stable']
    (row,) = image_fields.memberships(record)
    assert (row.member, row.status) == ('guest', 'accepted')
    assert row.id != member['id'] and 'moved_from' not in record.extra
    assert read_image_info(record).names == {new}


def test_retention_starts_with_the_first_backup_after_the_deletion(paris):
    save(paris, 0, retention_days=50)
    destroy(paris)
    assert [save(paris, day).deleted_images for day in (99, 148)] == [1, 1]
    assert backups.read(paris.backup).deleted.packs
    assert save(paris, 148).pack_bytes > 1_200_000
    assert save(paris, 149).deleted_images == 0
    assert IMAGE in restore(paris, IMAGE).failed
    assert sum(p.stat().st_size for p in paris.backup.rglob('*.*')) < 100_000


def test_an_image_that_is_deleted_during_a_backup_is_kept(paris, monkeypatch):
    paris.save()
    monkeypatch.setattr(
        backups, '_active_images', lambda _: destroy(paris) or set()
    )
    paris.save()
    assert read_local(paris, restore(paris, IMAGE).restored[IMAGE]) == DATA


def test_p4_a_full_restore_omits_retained_images(paris):
    paris.save()
    destroy(paris)
    paris.save()
    paris.lose()
    assert paris.restore().copied_bytes < 100_000
    assert set(paris.read()) == {OTHER}
    assert paris.save().deleted_images == 1


def test_an_interrupted_restore_creates_one_image(paris, monkeypatch):
    def interrupt(*arguments):
        raise KeyboardInterrupt

    paris.save()
    planned = restore(paris, IMAGE, dry_run=True).restored
    assert len([*paris.store.refs.all()]) == 2
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(paris.records, 'create', interrupt)
        restore(paris, IMAGE)
    assert restore(paris, IMAGE, IMAGE).restored == planned
    assert restore(paris, IMAGE).present == planned
    assert len(paris.read()) == len([*paris.store.refs.all()]) == 3
    destroy(paris, planned[IMAGE])
    assert restore(paris, IMAGE).restored[IMAGE] != planned[IMAGE]


def test_an_unrelated_image_with_the_new_id_is_not_the_copy(paris):
    paris.save()
    paris.create(restore(paris, IMAGE, dry_run=True).restored[IMAGE], b'evil')
    assert read_local(paris, restore(paris, IMAGE).restored[IMAGE]) == DATA


@pytest.mark.parametrize(
    'changes, reason',
    [
        ({'prop:geo_zones': prop('us-*')}, 'outside geo_zones'),
        ({'prop:geo_policy': prop('typo')}, 'typo is unknown'),
        ({'data': {**signed_sites.data('a'), 'size': len(DATA)}}, 'or hash'),
    ],
)
def test_a_rejected_image_does_not_stop_the_others(paris, changes, reason):
    change(paris, changes)
    paris.save()
    result = restore(paris, IMAGE, THIRD, OTHER)
    assert reason in result.failed[IMAGE]
    assert 'no image with this ID' in result.failed[THIRD]
    assert {ref.image for ref in paris.store.refs.all()} == {
        IMAGE,
        OTHER,
        result.restored[OTHER],
    }


def test_p2_damage_to_retained_images_is_reported(paris):
    paris.save()
    destroy(paris)
    paris.save()
    flip_data(paris.backup / 'packs', DATA, 700_000)
    assert 'damaged' in restore(paris, IMAGE).failed[IMAGE]
    assert paris.save().lost_deleted == [IMAGE]
    name = backups.read(paris.backup).deleted.file.name
    (paris.backup / name).write_bytes(b'damaged')
    assert name in restore(paris, IMAGE).failed[IMAGE]
    assert paris.save().damaged_metadata == [name]


def test_a_shorter_retention_needs_confirmation(paris, monkeypatch):
    paris.save()
    monkeypatch.setattr(
        'sys.stdin', SimpleNamespace(isatty=lambda: True, readline=lambda: 'n')
    )
    command = BackupCreate(SimpleNamespace(stderr=io.StringIO()), None)
    arguments = command.get_parser('').parse_args(
        [str(paris.backup), '--retention-days', '1']
    )
    with pytest.raises(errors.ConfigurationInvalid, match='did not confirm'):
        command.take_action(arguments)
