# SPDX-License-Identifier: Apache-2.0
"""What the records of a site promise its agent (``RecordLog``), on every
engine, and where images are in Glance's own SQL database."""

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
from tests.support import cockroach, metadata_backends

IMAGE = '11111111-2222-3333-4444-555555555555'
HOSTED = 'in the SQL database of Glance'


def open_records(name, folder):
    if name != HOSTED:
        return RecordStore(
            open_backend(metadata_backends.url(name, folder)), 'paris'
        )
    url = cockroach.database()
    engine = sa.create_engine(url)
    models.register_models(engine)
    engine.dispose()
    return SQLRecords(open_backend(url), 'paris', SQLSource(url))


@pytest.fixture(params=[*metadata_backends.PRODUCTS, 'cockroachdb', HOSTED])
def log(request, tmp_path):
    made = open_records(request.param, tmp_path)
    yield made
    made.backend.close()


def write(log, id='paris', **fields):
    return log.update('site', id, lambda present: fields)


def test_what_is_written_is_read(log):
    assert log.get('site', 'paris') is None
    assert write(log, node='a').id == 'paris'
    write(log, 'rennes', node='b')
    assert resolved_values(log.get('site', 'paris')) == {'node': 'a'}
    for found in (log.list('site'), log.list_strict('site'), log.sites()):
        assert {each.id for each in found} == {'paris', 'rennes'}
    keys = ['site/rennes', 'site/nantes', 'site/paris']
    assert {each.key for each in log.states(keys)} == {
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


def test_p1_no_change_is_lost_to_another(log):
    def count(present):
        return {
            'count': resolved_values(present).get('count', 0) + 1
            if present
            else 1
        }

    with ThreadPoolExecutor(4) as pool:
        for done in [
            pool.submit(log.update, 'site', 'paris', count) for _ in range(40)
        ]:
            done.result()
    found = log.get('site', 'paris')
    if log.replicates and len(found.fields['count']) > 1:
        return  # an engine without compare-and-set keeps all as siblings
    assert resolved_values(found) == {'count': 40}


def test_p4_what_comes_again_changes_nothing(log):
    with_peer = RecordStore(open_backend('memory://'), 'rennes')
    write(with_peer, 'rennes', node='b')
    write(log, 'rennes', region='west')
    incoming = with_peer.get('site', 'rennes')
    assert log.merge(incoming)
    assert not log.merge(incoming)
    assert resolved_values(log.get('site', 'rennes')) == {
        'node': 'b',
        'region': 'west',
    }


def test_what_changed_since_it_was_read_is_not_forgotten(log):
    write(log, node='a')
    stale = log.backend.get('site/paris').token
    write(log, node='b')
    if log.backend.get('site/paris').token != stale:
        forgotten = log.purge('site/paris', stale)
        # Where writes meet as siblings, only what was read goes.
        assert not forgotten or Trait.SIBLINGS in log.backend.traits
        assert resolved_values(log.get('site', 'paris')) == {'node': 'b'}
    assert log.purge('site/paris', log.backend.get('site/paris').token)
    assert log.get('site', 'paris') is None
    assert not log.drop('site/paris')


def test_p4_what_is_set_aside_waits_for_somebody(log):
    assert log.add_to_quarantine(
        REFUSED, 'site/x', 'no reason', b'value', 'rennes'
    )
    (found,) = log.list_quarantine()
    assert (found.key, found.reason, found.peer, found.value) == (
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
        lambda log: log.merge(_elsewhere()),
    ],
    ids=['update', 'create', 'absorb'],
)
def test_p1_an_image_is_written_where_it_is_read_or_refused(log, call):
    try:
        call(log)
    except errors.ConfigurationInvalid as error:
        assert isinstance(log, SQLRecords) and 'Glance' in str(error)
        assert log.backend.get(f'image/{IMAGE}') is None
    else:
        assert resolved_values(log.get('image', IMAGE))['name'] == 'x'


def _elsewhere():
    other = RecordStore(open_backend('memory://'), 'rennes')
    return other.create('image', IMAGE, lambda present: {'name': 'x'})


def test_p1_nothing_of_an_image_is_removed_from_other_tables(log):
    if not isinstance(log, SQLRecords):
        pytest.skip("does not apply: the backend is not Glance's SQL database")
    for call in (
        lambda: log.drop(f'image/{IMAGE}'),
        lambda: log.purge(f'image/{IMAGE}', None),
        lambda: log.compact_tombstone(Record('image', IMAGE), None),
        lambda: list(log.walk('image.deleted')),
    ):
        with pytest.raises(errors.ConfigurationInvalid, match='Glance'):
            call()
    assert not list(log.states([f'image/{IMAGE}']))
    assert not log.seen_at(f'image/{IMAGE}')
