# SPDX-License-Identifier: Apache-2.0
"""Deleted records stop counting against a project's limit on every backend,
and shrink to deletion markers on the backends that all sites share.
"""

import random
import uuid
from unittest import mock

import pytest
import webob.exc
from glance.common import exception

from glance_geo.core import errors
from glance_geo.core.records import codec, trash
from glance_geo.core.records.limits import MetadataLimits
from glance_geo.core.records.observed_time import DAY_US, START_US
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.records import usage
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync import gc
from tests.support.records.callers import ADMIN
from tests.support.records.observed_time import observe
from tests.support.records.stored_records import markers_of
from tests.support.riak import RiakCluster
from tests.support.servers import cockroach, metadata_backends

SHARED = ('riak', cockroach.NAME, 'redis')
SITES = ('paris', 'rennes')
LIMITS = MetadataLimits(project=100_000, tombstones=500_000)
IDS = [str(uuid.UUID(int=number)) for number in range(1, 50)]
TooLarge = webob.exc.HTTPRequestEntityTooLarge


@pytest.fixture
def open_api(monkeypatch):
    monkeypatch.setattr(usage, '_SLOW_SECONDS', float('inf'))  # busy machines
    opened = []

    def open_site(url, site='paris', limits=LIMITS):
        opened.append(open_backend(url))
        records = RecordStore(opened[-1], site, limits=limits, trash_days=7)
        return api.DataAPI(records, api.NoAgent())

    yield open_site
    for backend in opened:
        backend.close()


def shared_url(name, directory):
    url = metadata_backends.url(name, directory)
    return f'{url}&shared=true' if name == 'redis' else url


def create(calls, id, size=18_000):
    calls.image_create(
        ADMIN,
        {
            'id': id,
            'status': 'queued',
            'owner': 'p',
            'properties': {'large': 'x' * size},
        },
    )


def collect(calls, days_later, trash_days=7, unreachable=()):
    """Run the leader's tasks of a site once, at a later time."""
    records = calls.records
    records.trash_period_us = trash.period_us(trash_days)
    peers = mock.Mock(site=records.site)
    peers.members.return_value = list(SITES)
    peers.unreachable.return_value = [
        mock.Mock(**{'client.site': site}) for site in unreachable
    ]
    stats = gc.TombstoneStats()
    tasks = gc.LeaderTasks(
        random.Random(0),
        records,
        peers,
        mock.Mock(),
        mock.Mock(),
        stats,
        lambda: True,
    )
    later = records.now_us() + trash.period_us(days_later)
    passed_us = records.observed.read().count_us - START_US
    observe(records, days_later - passed_us / DAY_US)
    with mock.patch.object(records, 'now_us', lambda: later):
        tasks.run_once()
    return stats.collected


@pytest.mark.parametrize('name', [*metadata_backends.PRODUCTS, cockroach.NAME])
def test_deleted_images_count_only_against_their_own_limit(
    name, tmp_path, open_api
):
    calls = open_api(metadata_backends.url(name, tmp_path))
    for id in IDS[:5]:
        create(calls, id)
    with pytest.raises(TooLarge, match='at most 100000'):
        create(calls, IDS[5])
    for id in IDS[:5]:
        calls.image_destroy(ADMIN, id)
    created = 5
    with pytest.raises(TooLarge, match='deleted metadata .* at most 500000'):
        for id in IDS[5:]:
            create(calls, id)
            calls.image_destroy(ADMIN, id)
            created += 1
    assert 24 <= created <= 28


def test_images_that_await_the_scrubber_do_not_count(open_api):
    calls = open_api('memory://')
    for id in IDS[:10]:
        create(calls, id)
        calls.image_update(ADMIN, id, {'status': 'pending_delete'}, True)


@pytest.mark.parametrize('name', SHARED)
def test_limit_includes_the_writes_of_other_sites(name, tmp_path, open_api):
    url = shared_url(name, tmp_path)
    for number, id in enumerate(IDS[:5]):
        create(open_api(url, f'site{number}'), id)
    with pytest.raises(TooLarge):
        create(open_api(url), IDS[5])


@pytest.mark.parametrize('name', SHARED)
def test_unreadable_usage_does_not_fail_a_write(name, tmp_path, open_api):
    calls = open_api(url := shared_url(name, tmp_path))
    backend, down = calls.records.backend, errors.BackendUnavailable('down')
    with mock.patch.object(backend, 'scan', side_effect=down):
        for id in IDS[:7]:  # beyond the limit, which needs an exact count
            create(calls, id)
    with pytest.raises(TooLarge):
        create(open_api(url), IDS[7])


def test_slow_count_is_not_repeated_for_every_rejection():
    now, counts = 0.0, []

    def count(project):
        nonlocal now
        now += 2.0
        counts.append(project)
        return 100

    totals = usage.ProjectUsageCache(count, lambda: now)
    assert [totals.add('p', 1, 100) for _ in range(5)] == [100] * 5
    assert len(counts) == 1


@pytest.mark.parametrize('name', SHARED)
def test_tombstones_become_markers_after_the_trash(name, tmp_path, open_api):
    url = shared_url(name, tmp_path)
    paris, rennes = (open_api(url, site) for site in SITES)
    for id in IDS[:2]:
        create(rennes, id)
    rennes.image_destroy(ADMIN, IDS[0])
    assert not collect(paris, 0, trash_days=0)  # requests may still use it
    assert not collect(paris, 6)
    assert not collect(rennes, 8)  # paris is responsible
    assert collect(rennes, 8, unreachable=['paris']) == 1
    assert len(paris.records.backend.get(f'image/{IDS[0]}').values[0]) < 200
    assert [marker.id for marker in markers_of(paris.records)] == IDS[:1]
    for calls in (paris, rennes):
        with pytest.raises(exception.Duplicate):
            create(calls, IDS[0])
        assert [row['id'] for row in calls.image_get_all(ADMIN)] == IDS[1:2]


@pytest.mark.parametrize('name', SHARED)
def test_removed_properties_are_collected(name, tmp_path, open_api):
    url = shared_url(name, tmp_path)
    paris, rennes = (open_api(url, site) for site in SITES)
    create(rennes, IDS[0])
    rennes.image_property_delete(ADMIN, 'large', IDS[0])

    def has_field():
        fields = paris.records.get('image', IDS[0]).fields
        return any(name.endswith('large') for name in fields)

    collect(paris, 0)
    assert has_field()
    collect(paris, 1)
    assert not has_field()


@pytest.mark.parametrize('stale', range(5))
def test_stale_riak_replica_resurrects_nothing(stale, open_api):
    """A node misses the deletion and the collection, and then returns."""
    with RiakCluster(5) as riak:
        calls = open_api(riak.url((stale + 1) % 5))
        create(calls, IDS[0])
        riak.kill(stale)
        calls.image_destroy(ADMIN, IDS[0])
        assert collect(calls, 8) == 1
        riak.start(stale)
        fresh = open_api(riak.url(stale), 'rennes')
        for _ in range(3):  # queries use each replica in turn
            assert not fresh.image_get_all(ADMIN)
            with pytest.raises(exception.ImageNotFound):
                fresh.image_get(ADMIN, IDS[0])
            with pytest.raises(exception.Duplicate):
                create(fresh, IDS[0])


def test_stale_riak_index_does_not_collect_a_live_namespace(open_api):
    with RiakCluster() as riak:
        calls = open_api(riak.url())
        values = {'namespace': 'N', 'owner': 'p', 'visibility': 'public'}
        calls.metadef_namespace_create(ADMIN, dict(values))
        calls.metadef_namespace_delete(ADMIN, 'N')
        backend = calls.records.backend
        stale, scan = backend.scan('gone'), backend.scan_and_get
        assert stale
        calls.metadef_namespace_create(ADMIN, dict(values))

        def stale_scan(ranges, keys=()):
            is_stale = ranges[0].index == 'gone'
            return ([stale], {}) if is_stale else scan(ranges, keys)

        with mock.patch.object(backend, 'scan_and_get', stale_scan):
            assert not collect(calls, 8)
        assert calls.metadef_namespace_get(ADMIN, 'N')


def delete_after_a_month(calls):
    """Return the record of an image that an old site has just deleted."""
    create(calls, IDS[0])
    observe(calls.records, 30)
    calls.image_destroy(ADMIN, IDS[0])
    return calls.records.get('image', IDS[0])


def test_merging_siblings_keeps_the_start_of_the_trash_period(
    tmp_path, open_api
):
    url = shared_url('riak', tmp_path)
    paris, rennes = (open_api(url, site) for site in SITES)
    deleted = delete_after_a_month(paris)
    paris.records.backend.put(
        deleted.key, codec.encode(deleted.content), None, []
    )
    assert len(rennes.records.backend.get(deleted.key).values) == 2
    merged = rennes.records.get('image', IDS[0])
    assert trash.is_recent(merged, rennes.records.trash_since_us)


@pytest.mark.parametrize('age_days', [0, 400])
def test_an_imported_deletion_gets_one_full_trash_period(open_api, age_days):
    deleted = delete_after_a_month(open_api('memory://'))
    target = open_api('memory://', 'rennes').records
    observe(target, age_days)
    target.import_record(deleted)
    for days, is_kept in ((6.9, True), (0.2, False)):
        observe(target, days)
        imported = target.get('image', IDS[0])
        assert trash.is_recent(imported, target.trash_since_us) is is_kept
