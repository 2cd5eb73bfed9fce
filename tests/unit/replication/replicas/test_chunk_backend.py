# SPDX-License-Identifier: Apache-2.0
"""The chunk backend's handling of events, without a chunk store."""

from unittest import mock

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.replicas.fetch_order import first_node
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.core.replicas.plan import StartFetch
from glance_geo.replication.replicas.chunk_backend import (
    ChunkBackend,
    ReplicaSettings,
)
from glance_geo.replication.replicas.sources import SourceFinder
from tests.support.records.stored_records import memory_store

IMAGE = '11111111-2222-3333-4444-555555555555'
MANIFEST = b'\1' * 32
NODE = 'rennes/first'


@pytest.fixture
def records():
    records = memory_store('rennes')
    uploads.record(records, 'paris', IMAGE, MANIFEST, 1000)
    return records


@pytest.fixture
def changes():
    return mock.MagicMock()


@pytest.fixture
def backend(runtime, records, changes):
    return ChunkBackend(
        runtime,
        'rennes',
        NODE,
        records,
        store=mock.MagicMock(),
        fetcher=mock.Mock(),
        changes=changes,
        leases=mock.Mock(),
        grantors=mock.Mock(),
        settings=ReplicaSettings(),
        released=mock.Mock(),
        sources=mock.Mock(),
        traffic=mock.Mock(),
        block_cache=mock.Mock(),
        default_fill='never',
    )


def test_a_fill_that_replaces_a_pull_requests_no_eviction(backend, records):
    backend.capacity.space_needed[IMAGE] = 1000
    image_info = read_image_info(records.get('image', IMAGE))
    backend.prepare(image_info, StartFetch(MANIFEST, 1000, fill='always'))
    assert not backend.capacity.space_needed


@pytest.mark.parametrize('is_deferred', [False, True])
def test_p9_a_report_does_not_outlive_a_concurrent_deletion(
    backend, records, changes, monkeypatch, is_deferred
):
    inventory = backend.inventory
    reporter, publish = inventory._reporter, inventory._reporter._write
    changes.counts.get_counts.return_value = 1, 4, 250
    changes.counts.present_bytes.return_value = 250
    changes.latest_source.return_value = 'paris'
    changes.pop_unreported.return_value = {(IMAGE, MANIFEST)}
    if is_deferred:
        inventory.report_touched()
        changes.counts.get_counts.return_value = 3, 4, 750
        with mock.patch.object(reporter, '_acquire_token', return_value=False):
            inventory.report_touched()
        changes.pop_unreported.return_value = set()

    def delete_and_publish(report):
        deletion = {
            'deletion': {'deleted': True, 'deleted_at': 1},
            'purged': True,
        }
        records.update('image', IMAGE, lambda present: deletion)
        inventory.withdraw(IMAGE)
        publish(report)

    monkeypatch.setattr(reporter, '_write', delete_and_publish)
    inventory.report_touched()
    (record,) = records.list('holding')
    assert Replica.from_record(record).is_empty
    assert not reporter._deferred


def test_a_report_that_cannot_be_stored_is_written_later(
    backend, records, changes
):
    changes.counts.get_counts.return_value = 1, 4, 250
    changes.counts.present_bytes.return_value = 250
    changes.latest_source.return_value = 'paris'
    changes.pop_unreported.return_value = {(IMAGE, MANIFEST)}
    down = errors.BackendUnavailable('down')
    with (
        mock.patch.object(records, 'update', side_effect=down),
        pytest.raises(errors.BackendUnavailable),
    ):
        backend.inventory.report_touched()
    changes.pop_unreported.return_value = set()
    backend.inventory.report_touched()
    (record,) = records.list('holding')
    assert Replica.from_record(record).present_chunks == 1


def shard_report(node):
    return Replica(
        IMAGE, 'rennes', node, MANIFEST.hex(), 2, 4, shard_layout='layout'
    )


def test_a_node_waits_only_until_the_first_node_has_the_shard(
    runtime, records
):
    names = {NODE, 'rennes/second'}
    first = first_node(IMAGE, names)
    (second,) = names - {first}
    nodes = mock.Mock(same_site=lambda: {first: mock.Mock(last_error=None)})
    finder = SourceFinder(
        runtime.clock, second, records, mock.Mock(), nodes, mock.Mock()
    )
    image_info = read_image_info(records.get('image', IMAGE))
    assert finder.awaited_node(image_info, MANIFEST) == first
    finder._read_reports = lambda *_: {first: shard_report(first)}
    assert finder.awaited_node(image_info, MANIFEST) is None


def test_a_whole_shard_at_another_node_retries_a_waiting_pull(backend):
    fetches = backend.controller.fetches
    fetches.status = lambda image: mock.Mock(state=ReplicaState.WAITING)
    with mock.patch.object(fetches, 'retry') as retry:
        backend.report_changed(shard_report('rennes/second'))
    retry.assert_called_once_with(IMAGE)
