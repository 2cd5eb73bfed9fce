# SPDX-License-Identifier: Apache-2.0
"""P9, P8: progress and capacity checks for IPFS files pinned at a site."""

import pytest
from geolab.uploads import KEY

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import pins, replica_status
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.agents import IMAGE, wait
from tests.support.chunks import OTHER

CID = str(cids.of_leaf(b'x'))
SIZE = 40 << 20


class Pins:
    """A fake IPFS node whose behaviour the test controls."""

    def __init__(self):
        self.kept, self.room, self.gives = [], SIZE, 33 << 20

    def all(self):
        return list(self.kept)

    def unpin_requests(self):
        return []

    def check_space(self, size):
        if size > self.room:
            raise errors.StoreFull('it takes 40.0 MiB')

    def pin(self, ref, stopped=None, came=None):
        for count in range(0, self.gives + 1, 1 << 20):
            came(count)
        if self.gives < SIZE:
            raise errors.ChunkMissing('nothing came for 30 s')
        self.kept.append(ref)

    def unpin(self, ref):
        self.kept.remove(ref)

    def repair(self):
        return []


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(pins, '_RETRY_SECONDS', 0.05)
    records, node = RecordStore(MemoryBackend(), 'rennes'), Pins()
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
    pinner = pins.PinBackend(
        'rennes', 'rennes/rennes', 'swarm', records, node, 0
    )
    pinner.begin()
    (worker,) = pinner.workers
    worker.start()
    yield records, node, pinner
    worker.stop()


def reported_progress(records, pinner):
    """Return the reported progress of the file at rennes."""
    pinner.flush_reports()  # as the watcher does periodically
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


def notify(records, pinner):
    record = records.get('image', IMAGE)
    pinner.image_changed(record, read_image_info(record))


def test_p9_progress_is_reported_in_bytes_until_complete(site):
    records, node, pinner = site
    notify(records, pinner)
    wait(
        lambda: reported_progress(records, pinner).state is ReplicaState.FAILED
    )
    progress = reported_progress(records, pinner)
    assert (progress.present_bytes, progress.percent) == (33 << 20, 82.5)
    assert 'nothing came' in progress.error
    wait(lambda: reported_progress(records, pinner).retry_seconds is not None)
    assert pinner.current_reports(IMAGE)[0].pull.next_attempt
    node.gives = SIZE
    pinner.retry_now()
    wait(
        lambda: (
            reported_progress(records, pinner).state is ReplicaState.COMPLETE
        )
    )
    assert not pinner.attempts.states()


def test_p8_file_that_does_not_fit_is_not_fetched(site):
    records, node, pinner = site
    node.room = 0
    notify(records, pinner)
    wait(
        lambda: (
            reported_progress(records, pinner).state
            is ReplicaState.DOES_NOT_FIT
        )
    )
    assert reported_progress(records, pinner).present_bytes == 0
    # Once the image is no longer required, it is not reported as pending.
    records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'on-demand', 'removed': False}
        },
    )
    notify(records, pinner)
    wait(lambda: not pinner.attempts.states())
    assert reported_progress(records, pinner).state is ReplicaState.NONE


def test_p8_file_of_a_purged_image_is_unpinned(site):
    """The node was offline during the deletion. The pin of an unknown image is
    kept, because its record may still arrive.
    """
    records, node, pinner = site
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
    pinner.reconcile_soon()
    wait(lambda: node.kept == [unknown])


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
