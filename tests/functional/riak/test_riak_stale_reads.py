# SPDX-License-Identifier: Apache-2.0
"""An outdated or unavailable Riak record causes no lasting wrong decision."""

import contextlib
import uuid
from unittest import mock

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.db.backends import open_backend
from glance_geo.db.records import usage
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.cluster.record_cache import RecordCache
from glance_geo.replication.replicas.leases import LeaseManager
from glance_geo.replication.replicas.watcher import ImageController
from glance_geo.replication.rpc.messages import LeaseRequest
from tests.support.agents.report_helpers import watch
from tests.support.riak import RiakCluster

pytestmark = pytest.mark.faults

IDS = [str(uuid.UUID(int=number)) for number in range(1, 61)]
MANIFEST = bytes(32)


@pytest.fixture
def riak():
    with RiakCluster(5) as cluster:
        yield cluster


@pytest.fixture
def open_site(riak):
    with contextlib.ExitStack() as stack:

        def open_records(node=0, options='w=all'):
            backend = open_backend(riak.url(node, options=options))
            stack.callback(backend.close)
            return RecordStore(backend, 'paris')

        yield open_records


def failing_optional_reads(records):
    """Fail the reads that Riak's backend skips after a recent timeout."""
    return mock.patch.object(
        records.backend,
        'get_available',
        lambda keys, allow_stale=False: (
            {},
            dict.fromkeys(keys, errors.BackendUnavailable('timed out')),
        ),
    )


def test_fallback_nodes_do_not_hide_a_restored_image(riak, open_site):
    """The data of a deleted image is released if no other image uses it."""
    writer, reader = open_site(), open_site(4, 'pr=0&pw=0')
    pairs = list(zip(IDS[::2], IDS[1::2], strict=True))
    for deleted, restored in pairs:
        uploads.record(writer, 'paris', deleted, MANIFEST, 1)
        uploads.delete(writer, deleted)
        fields = uploads.fields('paris', deleted, MANIFEST, 1)
        writer.create(
            'image', restored, lambda _, new=fields: new, {MOVED_FROM: deleted}
        )
    riak.ring.partitioned = {3, 4}
    answered = 0
    for deleted, restored in pairs:
        with contextlib.suppress(errors.BackendUnavailable):
            assert restored in {one.id for one in reader.images_of(deleted)}
            answered += 1
    assert answered


def test_an_outdated_site_record_grants_no_lease(runtime, open_site):
    records, other_node = open_site(), open_site()
    records.update('site', 'paris', lambda present: {'site': {}})
    assert records.get('site', 'paris')
    membership.set_leaving(other_node, 'paris', True)
    manager = LeaseManager(runtime, 'paris', records, mock.MagicMock())
    with failing_optional_reads(records):
        response = manager.grant(LeaseRequest([(IDS[0], MANIFEST)]))
    assert 'is draining' in str(response.results[0])


def test_the_cache_is_not_loaded_with_outdated_sites(runtime, open_site):
    records, other_node = open_site(), open_site()
    records.update('site', 'paris', lambda present: {'site': {}})
    assert list(records.sites())
    cache = RecordCache(runtime.clock, records, 'paris')
    for site in ('paris', 'lyon'):
        cache.note(other_node.update('site', site, lambda _: {'zone': 'eu'}))
    with failing_optional_reads(records):
        cache.caught_up()
    assert list(cache.records.sites()) == list(other_node.sites())


def test_a_postponed_record_survives_any_error(runtime, open_site):
    records, controller = open_site(), mock.Mock(ImageController)
    uploads.record(records, 'paris', IDS[0], MANIFEST, 1)
    watcher = watch(runtime, records, controller)
    with (
        failing_optional_reads(records),
        mock.patch.object(
            records, 'states', side_effect=errors.BackendRefused('login')
        ),
        pytest.raises(errors.BackendRefused),
    ):
        watcher.run_once()
    assert watcher.run_once() == 1


def test_equal_concurrent_additions_all_count(open_site):
    backend = open_site().backend
    first, second, third = (
        usage.ProjectUsageCounter(backend, 'test', lambda project: 80)
        for _ in range(3)
    )
    # Neither process has seen the other's addition.
    with mock.patch.object(backend, 'get', return_value=None):
        assert first.add('p', 40, 100) is second.add('p', 40, 100) is None
    assert third.add('p', 40, 100) == 80
