# SPDX-License-Identifier: Apache-2.0
"""Monitoring shares its work, and forgets deleted images and sites."""

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.replicas.model import PullStatus, Replica, ReplicaState
from glance_geo.core.status import AgentStatus, TrafficStatus, TransfersStatus
from glance_geo.replication.monitoring.catalogue import Catalogue, View
from glance_geo.replication.monitoring.health import StatusProbe
from glance_geo.replication.monitoring.metrics import StatusCollector
from tests.support.image_data.chunks import IMAGE
from tests.support.records.stored_records import memory_store

MANIFEST = b'm' * 32


def test_p9_a_deleted_image_leaves_the_catalogue():
    records = memory_store('paris')
    catalogue = Catalogue(records)
    catalogue.include_images()
    uploads.record(records, 'paris', IMAGE, MANIFEST, 10)
    pull = PullStatus(ReplicaState.FAILED)
    report = Replica(IMAGE, 'paris', 'paris/a', MANIFEST.hex(), pull=pull)
    report_record = records.update(
        'holding',
        report_id(IMAGE, report.node),
        lambda _: {'holding': report.to_document()},
    )
    catalogue.note(report_record)
    catalogue.note(records.get('image', IMAGE))
    catalogue.prune()
    assert catalogue.transferring() == [IMAGE]

    uploads.delete(records, IMAGE)
    catalogue.note(records.get('image', IMAGE))
    assert catalogue.transferring() == []
    assert catalogue.find(View()) == (0, [])

    catalogue.note(report_record)  # A report arrives after the deletion.
    catalogue.prune()
    assert catalogue.transferring() == []


def test_p9_a_conflict_ends_even_if_its_resolution_was_not_noted():
    """The watcher misses records that an audit has merged."""
    paris, rennes = (memory_store(s) for s in ('paris', 'rennes'))
    catalogue = Catalogue(paris)
    rennes.merge(paris.update('image', IMAGE, lambda _: {'name': 'old'}))
    paris.update('image', IMAGE, lambda _: {'name': 'a'})
    paris.merge(rennes.update('image', IMAGE, lambda _: {'name': 'b'}))
    catalogue.note(paris.get('image', IMAGE))
    catalogue.prune()
    assert len(catalogue.conflicts()) == 1
    paris.update('image', IMAGE, lambda _: {'name': 'c'})
    catalogue.prune()
    assert catalogue.conflicts() == []


def test_p9_the_metrics_of_a_retired_site_end():
    traffic = TrafficStatus(
        bytes={'lyon': {'read': 1}, 'metz': {'read': 2}},
        failures={'lyon': {'refused': 1}},
    )
    status = AgentStatus(
        'paris', retired=['lyon'], transfers=TransfersStatus((), traffic)
    )
    assert {
        sample.labels['peer']
        for metric in StatusCollector(lambda: status).collect()
        for sample in metric.samples
        if 'peer' in sample.labels
    } == {'metz'}


@pytest.mark.parametrize('seconds, expected', [(2, 'paris'), (60, 'timeout')])
def test_concurrent_requests_share_one_collection(
    runtime, simulation, seconds, expected
):
    collections, results = [], []

    def collect():
        collections.append(runtime.clock.monotonic())
        runtime.clock.sleep(seconds)
        return AgentStatus('paris')

    def request():
        try:
            results.append(probe.status().site)
        except errors.GeoError:
            results.append('timeout')

    probe = StatusProbe(runtime, collect)
    for _ in range(5):
        runtime.scheduler.spawn('request', request)
        simulation.run(0.6)
    simulation.run(6)
    assert results == [expected] * 5 and len(collections) == 1
    simulation.run(100)
    runtime.scheduler.spawn('request', request)
    simulation.run(1)
    assert len(collections) == 2
