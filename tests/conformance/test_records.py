# SPDX-License-Identifier: Apache-2.0
"""Conformance tests for the record store that an agent uses, on every backend
and with images in Glance's SQL database.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa
from glance.db.sqlalchemy import models

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.core.records.quarantine import REFUSED
from glance_geo.core.records.record import Record
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends import open_backend
from glance_geo.db.glance_sql.records import SQLRecords
from glance_geo.db.glance_sql.source import SQLSource
from glance_geo.db.records.record_store import RecordStore
from tests.support.servers import cockroach, metadata_backends

IMAGE = '11111111-2222-3333-4444-555555555555'
HOSTED = 'in the SQL database of Glance'


def open_records(name, directory):
    if name != HOSTED:
        return RecordStore(
            open_backend(metadata_backends.url(name, directory)), 'paris'
        )
    url = cockroach.database()
    engine = sa.create_engine(url)
    models.register_models(engine)
    engine.dispose()
    return SQLRecords(open_backend(url), 'paris', SQLSource(url))


@pytest.fixture(params=[*metadata_backends.PRODUCTS, cockroach.NAME, HOSTED])
def log(request, tmp_path):
    records = open_records(request.param, tmp_path)
    yield records
    records.backend.close()


def write(records, id='paris', **fields):
    return records.update('site', id, lambda present: fields)


def test_written_records_can_be_read(log):
    assert log.get('site', 'paris') is None
    assert write(log, node='a').id == 'paris'
    write(log, 'rennes', node='b')
    assert resolved_values(log.get('site', 'paris')) == {'node': 'a'}
    for listed in (log.list('site'), log.list_strict('site'), log.sites()):
        assert {record.id for record in listed} == {'paris', 'rennes'}
    keys = ['site/rennes', 'site/nantes', 'site/paris']
    assert {record.key for record in log.states(keys)} == {
        'site/rennes',
        'site/paris',
    }
    assert log.seen_at('site/paris') and not log.seen_at('site/nantes')


def test_nothing_is_written_without_a_change(log):
    assert log.update('site', 'paris', lambda present: None) is None
    write(log, node='a')
    before = log.seen_at('site/paris')
    same = log.update('site', 'paris', lambda present: None)
    assert resolved_values(same) == {'node': 'a'}
    assert log.seen_at('site/paris') == before


def test_p1_concurrent_updates_are_not_lost(log):
    def count(present):
        return {
            'count': resolved_values(present).get('count', 0) + 1
            if present
            else 1
        }

    with ThreadPoolExecutor(4) as pool:
        for future in [
            pool.submit(log.update, 'site', 'paris', count) for _ in range(40)
        ]:
            future.result()
    record = log.get('site', 'paris')
    if log.replicates and len(record.fields['count']) > 1:
        return  # without compare-and-set, all writes become siblings
    assert resolved_values(record) == {'count': 40}


def test_p4_merging_a_record_twice_changes_nothing(log):
    peer_records = RecordStore(open_backend('memory://'), 'rennes')
    write(peer_records, 'rennes', node='b')
    write(log, 'rennes', region='west')
    incoming = peer_records.get('site', 'rennes')
    assert log.merge(incoming)
    assert not log.merge(incoming)
    assert resolved_values(log.get('site', 'rennes')) == {
        'node': 'b',
        'region': 'west',
    }


def test_a_record_changed_since_it_was_read_is_not_purged(log):
    write(log, node='a')
    stale = log.backend.get('site/paris').token
    write(log, node='b')
    if log.backend.get('site/paris').token != stale:
        purged = log.gc.purge('site/paris', stale)
        # With siblings, only the version that was read is purged.
        assert not purged or Trait.SIBLINGS in log.backend.traits
        assert resolved_values(log.get('site', 'paris')) == {'node': 'b'}
    assert log.gc.purge('site/paris', log.backend.get('site/paris').token)
    assert log.get('site', 'paris') is None
    assert not log.gc.drop('site/paris')


def test_p4_a_quarantined_record_is_listed(log):
    assert log.quarantine.add(
        REFUSED, 'site/x', 'no reason', b'value', 'rennes'
    )
    (entry,) = log.quarantine.pending()
    assert (entry.key, entry.reason, entry.peer, entry.value) == (
        'site/x',
        'no reason',
        'rennes',
        b'value',
    )


@pytest.mark.parametrize(
    'call',
    [
        lambda log: log.update('image', IMAGE, lambda present: {'name': 'x'}),
        lambda log: log.create('image', IMAGE, lambda present: {'name': 'x'}),
        lambda log: log.merge(_remote_image()),
    ],
    ids=['update', 'create', 'absorb'],
)
def test_p1_an_image_write_is_readable_or_rejected(log, call):
    try:
        call(log)
    except errors.ConfigurationInvalid as error:
        assert isinstance(log, SQLRecords) and 'Glance' in str(error)
        assert log.backend.get(f'image/{IMAGE}') is None
    else:
        assert resolved_values(log.get('image', IMAGE))['name'] == 'x'


def _remote_image():
    other = RecordStore(open_backend('memory://'), 'rennes')
    return other.create('image', IMAGE, lambda present: {'name': 'x'})


def test_p1_images_in_glance_tables_cannot_be_removed(log):
    if not isinstance(log, SQLRecords):
        pytest.skip("does not apply: the backend is not Glance's SQL database")
    for call in (
        lambda: log.gc.drop(f'image/{IMAGE}'),
        lambda: log.gc.purge(f'image/{IMAGE}', None),
        lambda: log.gc.compact_tombstone(Record('image', IMAGE), None),
        lambda: list(log.walk('image.deleted')),
    ):
        with pytest.raises(errors.ConfigurationInvalid, match='Glance'):
            call()
    assert not list(log.states([f'image/{IMAGE}']))
    assert not log.seen_at(f'image/{IMAGE}')
