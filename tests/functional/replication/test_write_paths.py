# SPDX-License-Identifier: Apache-2.0
"""Test every write path into a site against every invariant of its records.

``TABLE`` has one cell for each pair. A cell either generates a test, names the
existing test that covers it, or says why the pair cannot occur. A generated
test first writes a valid record, so that it cannot pass by accident.
"""

import contextlib
import dataclasses
import datetime
import json
import uuid
from pathlib import Path
from typing import NamedTuple

import pytest
import sqlalchemy as sa
import webob.exc
from glance.common import exception
from glance.db.sqlalchemy import models, models_metadef

from glance_geo.core import errors
from glance_geo.core.records import codec, image_fields
from glance_geo.core.records.quarantine import DROPPED
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.migration.copy import RecordSource
from glance_geo.db.migration.sources import open_source
from glance_geo.db.records import quarantine
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups, conflicts, metadata, restore
from glance_geo.operations import quarantine as operations_quarantine
from glance_geo.operations.adoption import copier
from glance_geo.replication.sync.pull import RecordIngester
from tests import ROOT
from tests.support.records import forgery
from tests.support.records.callers import ADMIN
from tests.support.records.signed_sites import CORES, SignedStores

_AT = datetime.datetime(2026, 1, 2)
_REFUSALS = (errors.GeoError, exception.GlanceException, webob.exc.HTTPError)


@dataclasses.dataclass(frozen=True)
class Offer:
    """An image or a task that is offered to a site.

    :ivar values: columns, as Glance's data API takes them
    """

    kind: str
    values: dict
    id: str = dataclasses.field(default_factory=lambda: str(uuid.uuid4()))

    @property
    def columns(self):
        usual = (
            {'status': 'queued', 'visibility': 'public', 'min_disk': 0}
            if self.kind == 'image'
            else {'status': 'pending', 'type': 'import'}
        )
        return {'id': self.id, 'owner': 'offering', **usual, **self.values}

    @property
    def fields(self):
        if self.kind == 'image':
            return image_fields.image_changes({}, self.columns)
        return {'owner': 'offering', 'input': json.dumps(self.values['input'])}


@dataclasses.dataclass
class Target:
    """The records of the site under test and of a hostile site."""

    records: RecordStore
    hostile: RecordStore
    directory: Path

    @property
    def data_api(self):
        return api.DataAPI(self.records, api.NoAgent())

    def forge(self, offer):
        """Store the offer at the other site; return its record."""
        with forgery.without_validation():
            return self.hostile.create(
                offer.kind, offer.id, lambda present: offer.fields
            )

    def has(self, offer):
        record = self.records.get(offer.kind, offer.id)
        values = {} if record is None else resolved_values(record)
        return values.get('owner') == 'offering' and all(
            values.get(name) == offer.fields[name] for name in offer.values
        )


# -- write paths -------------------------------------------------------------
def glance_api(target, offer):
    create = getattr(target.data_api, f'{offer.kind}_create')
    create(ADMIN, offer.columns)


def conflict_resolution(target, offer):
    """``/v2/geo`` and ``glance-geo conflicts resolve`` share the operation."""
    ((field, value),) = offer.values.items()
    usual = {'owner': 'offering', field: 1 if field == 'min_ram' else 'a'}
    records = target.records
    created = records.create('image', offer.id, lambda present: usual)
    target.hostile.merge(created)
    for each in (records, target.hostile):
        concurrent = {field: usual[field] * (2 if each is records else 3)}
        changed = each.update('image', offer.id, lambda _, c=concurrent: c)
    records.merge(changed)
    conflicts.resolve(
        records, 'image', offer.id, field, conflicts.SetValue(value)
    )


def quarantine_restore(target, offer):
    record, records = target.forge(offer), target.records
    records.quarantine.add(DROPPED, record.key, 'a test', codec.encode(record))
    (entry,) = (
        each for each in records.quarantine.pending() if each.key == record.key
    )
    operations_quarantine.restore(records, entry.id)


def sql_database(directory, offer, **more):
    """Return the URL of a new Glance database that holds the offer."""
    url = f'sqlite:///{directory}/{uuid.uuid4()}.db'
    engine = sa.create_engine(url)
    models.BASE.metadata.create_all(engine)
    models_metadef.BASE_DICT.metadata.create_all(engine)
    row = {**offer.columns, 'created_at': _AT, 'updated_at': _AT, **more}
    with engine.begin() as connection:
        if offer.kind == 'task':
            info = {'task_id': offer.id, 'input': row.pop('input')}
            connection.execute(models.Task.__table__.insert(), row)
            connection.execute(models.TaskInfo.__table__.insert(), info)
        else:
            connection.execute(models.Image.__table__.insert(), row)
    engine.dispose()
    return url


def adoption(target, offer, **more):
    url = sql_database(target.directory, offer, **more)
    with contextlib.closing(open_source(url, target.records.site)) as source:
        copier.migrate(source, target.records)


def migration(target, offer):
    target.forge(offer)
    metadata.migrate(RecordSource(target.hostile), target.records)


def metadata_file(target, offer):
    target.forge(offer)
    path = str(target.directory / 'export')
    metadata.export(target.hostile, path)
    metadata.import_file(target.records, path)


def backup_restore(target, offer):
    target.forge(offer)
    directory = target.directory / 'backup'
    backups.create(directory, 'other', 'node', target.hostile, None)
    node = restore.RestoreTarget('node', '', '', lambda: target.records, None)
    restore.restore(
        directory, restore.select_backup(directory, True, False), node
    )


def replication(target, offer):
    ingester = RecordIngester(target.records, target.hostile.site)
    ingester.take(codec.encode(target.hostile.sign(target.forge(offer))))


def agent_write(target, offer):
    target.records.update(offer.kind, offer.id, lambda _: offer.fields)


# -- invariants --------------------------------------------------------------
def _refuses(kind, field, valid, invalid):
    def check(target, enter):
        good, bad = (Offer(kind, {field: each}) for each in (valid, invalid))
        enter(target, good)
        assert target.has(good)
        with contextlib.suppress(*_REFUSALS):
            enter(target, bad)
        assert not target.has(bad)

    return check


def _never_reuses_an_id(target, enter):
    good, bad = (Offer('image', {'name': 'new'}) for _ in range(2))
    target.data_api.image_create(ADMIN, {'id': bad.id, 'status': 'queued'})
    target.data_api.image_destroy(ADMIN, bad.id)
    enter(target, good)
    assert target.has(good)
    with contextlib.suppress(*_REFUSALS):
        enter(target, bad)
    with pytest.raises(exception.ImageNotFound):
        target.data_api.image_get(ADMIN, bad.id)


INVARIANTS = {
    'valid for peers': _refuses('task', 'input', [1.5], [float('nan')]),
    'valid for Glance': _refuses('image', 'min_ram', 7, -1),
    'size limits': _refuses('image', 'name', 'x' * 255, 'x' * 2000),
    'ids never reused': _never_reuses_an_id,
    'zones': None,
    'placement rights': None,
}


# -- the table ---------------------------------------------------------------
class Covered(NamedTuple):
    """An existing test checks the cell."""

    file: str
    test: str


class Impossible(NamedTuple):
    """The write path cannot break the invariant."""

    reason: str


GENERATED = 'generated'
_RECORDS = (GENERATED,) * 4
_NO_DATA = Impossible('it stores no image data')
_OPERATOR = Impossible('only an operator can use it')
_NO_TASKS = Impossible('tasks have no conflicts')
_NO_IDS = Impossible('it creates no images')
_ZONES = Covered(
    'functional/images/test_data_safety.py',
    'test_p7_zones_apply_to_uploads_imports_and_local_replicas',
)
_PEER_ZONES = Covered(
    'functional/placement/test_zones.py',
    'test_p7_image_data_reaches_only_sites_in_its_zones',
)
# The columns are in the order of ``INVARIANTS``.
TABLE = {
    glance_api: (
        *_RECORDS,
        _ZONES,
        Covered(
            'functional/placement/test_placement_rights.py',
            'test_denied_user_gets_403_and_nothing_is_written',
        ),
    ),
    conflict_resolution: (
        *(_NO_TASKS, GENERATED, GENERATED, _NO_IDS),
        *(_NO_DATA, _OPERATOR),
    ),
    quarantine_restore: (*_RECORDS, _NO_DATA, _OPERATOR),
    adoption: (
        *_RECORDS,
        Covered(
            'functional/adoption/test_adoption_safety.py',
            'test_p7_data_is_not_adopted_outside_its_zones',
        ),
        _OPERATOR,
    ),
    migration: (*_RECORDS, _NO_DATA, _OPERATOR),
    metadata_file: (*_RECORDS, _NO_DATA, _OPERATOR),
    # A restore brings back the node's own replicas, which are not served.
    backup_restore: (*_RECORDS, _ZONES, _OPERATOR),
    'prefetch --from-file': (
        *(Impossible('it writes only a prefetch request'),) * 4,
        Covered(
            'functional/placement/test_seeding.py',
            'test_p7_placement_applies_to_a_file',
        ),
        _OPERATOR,
    ),
    replication: (
        *_RECORDS,
        _PEER_ZONES,
        Impossible("the site that took the user's request checked the rights"),
    ),
    agent_write: (*_RECORDS, _PEER_ZONES, Impossible('no user is involved')),
}
CELLS = [
    (entrance, invariant, cell)
    for entrance, row in TABLE.items()
    for invariant, cell in zip(INVARIANTS, row, strict=True)
]


@pytest.fixture
def target(tmp_path):
    stores = SignedStores(tmp_path, CORES)
    return Target(stores['paris'], stores['lille'], tmp_path)


@pytest.mark.parametrize(
    ('entrance', 'invariant'),
    [(entrance, name) for entrance, name, cell in CELLS if cell is GENERATED],
)
def test_a_write_path_keeps_an_invariant(target, entrance, invariant):
    INVARIANTS[invariant](target, entrance)


def test_the_table_names_tests_that_exist():
    for *_, cell in CELLS:
        if isinstance(cell, Covered):
            source = (ROOT / 'tests' / cell.file).read_text()
            assert f'def {cell.test}(' in source


def test_an_id_that_was_deleted_before_the_adoption_stays_taken(target):
    offer = Offer('image', {'status': 'deleted'})
    adoption(target, offer, deleted=True, deleted_at=_AT)
    with pytest.raises(exception.Duplicate):
        target.data_api.image_create(
            ADMIN, {'id': offer.id, 'status': 'queued'}
        )
    assert not target.data_api.image_get_all(ADMIN, {'deleted': False})


def test_a_restore_finishes_and_names_an_invalid_record(target):
    good, bad = (Offer('image', {'min_ram': each}) for each in (1, -1))
    target.forge(bad)
    backup_restore(target, good)
    assert target.has(good)
    assert [each.key for each in target.records.quarantine.pending()] == [
        f'image/{bad.id}'
    ]


def test_p4_a_quarantined_record_holds_the_vector_for_a_limited_time(
    target, monkeypatch
):
    frame = codec.encode(target.forge(Offer('task', {'input': float('nan')})))
    peer_vector = target.hostile.replication.vector()

    def counted_as_seen():
        ingester = RecordIngester(target.records, target.hostile.site)
        ingester.take(frame)
        return ingester.seen(peer_vector, target.records.site)

    assert counted_as_seen() != peer_vector
    later = quarantine.wall_ms() + quarantine.HOLD_MS
    monkeypatch.setattr(quarantine, 'wall_ms', lambda: later)
    assert counted_as_seen() == peer_vector
    assert len(list(target.records.quarantine.pending())) == 1


def test_an_image_whose_id_another_region_deleted_is_reported(target):
    offer = Offer('image', {})
    deleted = sql_database(
        target.directory, offer, deleted=True, deleted_at=_AT
    )
    with contextlib.closing(open_source(deleted, 'other')) as source:
        copier.migrate(source, target.hostile)
    target.records.merge(target.hostile.get('image', offer.id))
    live = sql_database(target.directory, offer)
    with contextlib.closing(open_source(live, target.records.site)) as source:
        (problem,) = copier.migrate(source, target.records).problems
    assert problem.image == offer.id and 'has deleted' in problem.detail
