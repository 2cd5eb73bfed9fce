# SPDX-License-Identifier: Apache-2.0
"""P9, P8: how far a file of IPFS is at a site, and what does not fit there."""

import pytest
from geolab.uploads import KEY

from glance_geo.core import errors
from glance_geo.core.images import location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import State
from glance_geo.core.interfaces.pins import PinReference
from glance_geo.core.ipfs import cids
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import pins, replica_status
from glance_geo.store.ipfs.pins import PinReferences
from tests.support.agents import IMAGE, wait
from tests.support.chunks import OTHER

CID = str(cids.of_leaf(b'x'))
SIZE = 40 << 20


class Pins:
    """A node that gives what the test says."""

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


def at(records, pinner):
    """How far the file is at rennes, as it was told."""
    pinner.flush_reports()  # as the follower does, every now and then
    (place,) = [
        each
        for each in replica_status.list_replicas(
            records,
            read_image_info(records.get('image', IMAGE)),
            replica_status.members(records, ['paris', 'rennes']),
        )
        if each.site == 'rennes'
    ]
    assert place.store == 'swarm'
    return place.progress


def look(records, pinner):
    record = records.get('image', IMAGE)
    pinner.image_changed(record, read_image_info(record))


def test_p9_a_file_is_told_in_bytes_until_it_is_whole(site):
    records, node, pinner = site
    look(records, pinner)
    wait(lambda: at(records, pinner).state is State.FAILED)
    found = at(records, pinner)
    assert (found.present_bytes, found.percent) == (33 << 20, 82.5)
    assert 'nothing came' in found.error
    wait(lambda: at(records, pinner).retry_seconds is not None)
    assert 'next' in pinner.current_reports(IMAGE)[0]['pull']
    node.gives = SIZE
    pinner.hurry()
    wait(lambda: at(records, pinner).state is State.COMPLETE)
    assert not pinner.attempts.states()


def test_p8_a_file_that_does_not_fit_is_not_begun(site):
    records, node, pinner = site
    node.room = 0
    look(records, pinner)
    wait(lambda: at(records, pinner).state is State.DOES_NOT_FIT)
    assert at(records, pinner).present_bytes == 0
    # Nobody wants it any more: then it is not said to be on its way.
    records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'on-demand', 'removed': False}
        },
    )
    look(records, pinner)
    wait(lambda: not pinner.attempts.states())
    assert at(records, pinner).state is State.NONE


def test_p8_a_file_goes_whose_image_all_have_forgotten(site):
    """It was pinned at a node that was off. One of which nothing is known
    stays: its record may come yet."""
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
    assert records.compact_tombstone(
        records.get('image', IMAGE),
        records.backend.get(f'image/{IMAGE}').token,
    )
    pinner.reconcile_soon()
    wait(lambda: node.kept == [unknown])


class Node:
    """As much of a node of IPFS as is asked for its room."""

    address = '/x'

    def __init__(self, used, garbage):
        self.used, self.garbage = used, garbage

    def space(self):
        return self.used, 1000

    def collect(self):
        self.used, self.garbage = self.used - self.garbage, 0


def test_copies_leave_room_at_a_node_and_garbage_goes_first():
    PinReferences(Node(500, 0), 'swarm').check_space(400)
    PinReferences(Node(900, 500), 'swarm').check_space(400)
    with pytest.raises(errors.StoreFull, match='reserved for uploads'):
        PinReferences(Node(500, 0), 'swarm').check_space(470)
