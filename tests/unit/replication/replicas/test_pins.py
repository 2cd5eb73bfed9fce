# SPDX-License-Identifier: Apache-2.0
"""P9, P8: progress and capacity checks for IPFS files pinned at a site."""

import dataclasses
import io
from unittest import mock

import pytest
from geolab.uploads import KEY

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.core.records.replica_index import IPFS_SUFFIX
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas.model import Replica, ReplicaState
from glance_geo.replication.replicas import replica_status
from glance_geo.replication.replicas.ipfs_backend import IPFSBackend, IPFSStore
from glance_geo.store.ipfs import writing
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.agents.report_helpers import watch
from tests.support.image_data.chunks import IMAGE, OTHER
from tests.support.records.stored_records import memory_store

CID = str(cids.of_leaf(b'x'))
SIZE = 40 << 20


class Pins:
    """A fake IPFS node whose behaviour the test controls."""

    def __init__(self):
        self.kept, self.free_space, self.gives = [], SIZE, 33 << 20
        self.lost = []

    def all(self):
        return list(self.kept)

    def unpin_requests(self):
        return []

    def check_space(self, size):
        if size > self.free_space:
            raise errors.StoreFull('it takes 40.0 MiB')

    def pin(self, ref, stopped=None, progress=None):
        for count in range(0, self.gives + 1, 1 << 20):
            progress(count)
        if self.gives < SIZE:
            raise errors.ChunkMissing('nothing came for 30 s')
        self.kept.append(ref)

    def unpin(self, ref):
        self.kept.remove(ref)

    def repair(self):
        return self.lost


@pytest.fixture
def site(runtime):
    records, node = memory_store('rennes'), Pins()
    uri = location.issue_ipfs('swarm', IMAGE, CID, '0' * 16, 'k1', KEY).uri
    records.create(
        'image',
        IMAGE,
        lambda present: {
            'name': 'x',
            'home': 'paris',
            'data': {'status': 'active', 'bound': True, 'size': SIZE},
            'prop:geo_policy': {'value': 'everywhere', 'removed': False},
            'loc:1': {
                'url': uri,
                'status': 'active',
                'removed': False,
                'site': None,
                'order': [1, 0],
                'metadata': '{}',
                'deleted_at': None,
            },
        },
    )
    store = IPFSStore('swarm', node, dict)
    backend = IPFSBackend(runtime, 'rennes', 'rennes/rennes', records, store)
    watch(runtime, records, backend).start()
    return records, node, backend


def reported_progress(records):
    """Return the reported progress of the file at rennes."""
    (status,) = [
        entry
        for entry in replica_status.list_replicas(
            records,
            read_image_info(records.get('image', IMAGE)),
            replica_status.members(records, ['paris', 'rennes']),
        )
        if entry.site == 'rennes'
    ]
    assert status.store == 'swarm'
    return status.progress


def test_p9_progress_is_reported_in_bytes_until_complete(site, simulation):
    records, node, backend = site
    simulation.run(3)
    progress = reported_progress(records)
    assert progress.state is ReplicaState.FAILED
    assert (progress.present_bytes, progress.percent) == (33 << 20, 82.5)
    assert 'nothing came' in progress.error
    assert progress.retry_seconds is not None
    assert backend.current_reports(IMAGE)[0].pull.next_attempt
    simulation.run(1000)
    node.gives = SIZE
    backend.retry_now()
    simulation.run(6)
    assert reported_progress(records).state is ReplicaState.COMPLETE
    assert not backend.attempts()
    assert backend.status().pins.pinned == 1


@pytest.mark.parametrize(
    'change',
    [
        {'prop:geo_policy': {'value': 'on-demand', 'removed': False}},
        {'deletion': {'deleted': True, 'deleted_at': 1, 'status': 'deleted'}},
    ],
)
def test_p8_file_that_does_not_fit_is_not_fetched(site, simulation, change):
    records, node, backend = site
    node.free_space = 0
    simulation.run(3)
    assert reported_progress(records).state is ReplicaState.DOES_NOT_FIT
    assert reported_progress(records).present_bytes == 0
    # Once the image is no longer required, it is not reported as pending.
    records.update('image', IMAGE, lambda present: change)
    simulation.run(3)
    assert not backend.attempts()
    assert not any(task.errors for task in backend.workers)
    assert all(
        Replica.from_record(record).is_empty
        for record in records.list('holding')
    )
    if 'deletion' not in change:
        assert reported_progress(records).state is ReplicaState.NONE


def test_p10_an_alias_does_not_unpin_a_required_file(site, simulation):
    records, node, backend = site
    node.gives = SIZE
    simulation.run(3)
    fields = resolved_values(records.get('image', IMAGE)) | {'home': 'thief'}
    del fields['prop:geo_policy']
    alias = records.create(
        'image', OTHER, lambda _: fields, {'moved_from': IMAGE}
    )
    backend._pins._is_complete_at_home = lambda *_: True  # a false report
    backend._pins.release(read_image_info(alias))
    assert node.kept


@pytest.mark.parametrize('is_drained', [False, True])
def test_p8_a_pin_is_not_left_to_a_drained_home(site, simulation, is_drained):
    records, node, backend = site
    node.gives = SIZE
    simulation.run(3)
    home = {'site': {'role': 'core'}, 'leaving': is_drained}
    records.update('site', 'paris', lambda _: home)
    (own,) = map(Replica.from_record, records.list('holding'))
    report = dataclasses.replace(own, site='paris', node='paris/paris')
    records.update(
        'holding',
        f'{IMAGE}.paris/paris{IPFS_SUFFIX}',
        lambda _: {'holding': report.to_document()},
    )
    policy = {'prop:geo_policy': {'value': 'on-demand', 'removed': False}}
    records.update('image', IMAGE, lambda _: policy)
    simulation.run(3)
    assert bool(node.kept) == is_drained


def test_p9_a_lost_file_is_reported_until_it_is_found(site, simulation):
    records, node, backend = site
    node.gives = SIZE
    simulation.run(3)
    for node.lost in ([CID], []):
        backend.reconcile_soon()
        simulation.run(3)
        is_complete = reported_progress(records).state is ReplicaState.COMPLETE
        assert is_complete == (not node.lost)


def test_p8_file_of_a_purged_image_is_unpinned(site, simulation):
    """The node was offline during the deletion. The pin of an unknown image is
    kept, because its record may still arrive.
    """
    records, node, _ = site
    unknown = PinReference(OTHER, CID, '0' * 16)
    node.kept = [PinReference(IMAGE, CID, '0' * 16), unknown]
    records.update(
        'image',
        IMAGE,
        lambda present: {
            'deletion': {'deleted': True, 'deleted_at': 1, 'status': 'deleted'}
        },
    )
    assert records.gc.compact_tombstone(
        records.get('image', IMAGE),
        records.backend.get(f'image/{IMAGE}').token,
    )
    simulation.run(3)
    assert node.kept == [unknown]


class Node:
    """A fake IPFS node that only reports and frees space."""

    address = '/x'

    def __init__(self, used, garbage):
        self.used, self.garbage = used, garbage

    def space(self):
        return self.used, 1000

    def collect(self):
        self.used, self.garbage = self.used - self.garbage, 0


def test_capacity_check_collects_garbage_and_reserves_space():
    PinReferences(Node(500, 0), 'swarm').check_space(400)
    PinReferences(Node(900, 500), 'swarm').check_space(400)
    with pytest.raises(errors.StoreFull, match='reserved for uploads'):
        PinReferences(Node(500, 0), 'swarm').check_space(470)


def test_an_upload_collects_garbage_and_may_use_the_reserve():
    class Accepted(Exception):
        pass

    node = Node(1000, 500)
    node.add = mock.Mock(side_effect=Accepted)
    pins = PinReferences(node, 'swarm')
    with pytest.raises(Accepted):
        writing.write(node, pins, IMAGE, 'n', io.BytesIO(), 470, 'sha512')


def test_p8_repair_does_not_undo_a_concurrent_unpin():
    class UnpinningNode:
        references = [f'{CID}.{IMAGE}.copy']

        def entries(self, directory):
            return self.references

        def pins(self):
            self.references = []
            return {}

        def pin(self, cid, name):
            pytest.fail('the released file was pinned again')

    assert PinReferences(UnpinningNode(), 'swarm').repair() == []


def test_a_changed_record_ends_the_backoff_of_a_pin(site, simulation):
    records, node, backend = site
    simulation.run(1000)
    node.gives = SIZE
    backend.image_changed(
        record := records.get('image', IMAGE), read_image_info(record)
    )
    simulation.run(6)
    assert reported_progress(records).state is ReplicaState.COMPLETE
