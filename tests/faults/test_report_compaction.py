# SPDX-License-Identifier: Apache-2.0
"""A disk that fills up at any write during the compaction of replica reports.

No report is lost, and compaction resumes afterwards (P1, P9).
"""

import itertools

import pytest

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import replica_index, vectors
from glance_geo.core.replicas import lookup, report_compaction
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas.index_pages import ReportCompactor
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.tiers import variants

pytestmark = pytest.mark.system

NODE = 'paris/paris'
IMAGES = [f'{number:08x}-2222-3333-4444-555555555555' for number in range(40)]


class Filling(MemoryBackend):
    """A backend that accepts ``left`` more writes, or all if that is None."""

    left = None

    def put(self, *arguments, **options):
        if self.left == 0:
            raise errors.BackendUnavailable('the disk is full')
        if self.left is not None:
            self.left -= 1
        return super().put(*arguments, **options)


class Node:
    """A node that publishes and compacts replica reports, as an agent does."""

    def __init__(self):
        self.engine = Filling()
        self.log = RecordStore(self.engine, 'paris')
        self.log.update('site', 'paris', lambda p: {'site': {}})
        self.begin()

    def begin(self):
        self.gatherer, self.cursor = (
            ReportCompactor(SystemClock(), self.log, NODE),
            {},
        )

    def tell(self, image):
        report = {
            'image': image,
            'site': 'paris',
            'node': NODE,
            'manifest': 'ab' * 32,
            'here': 3,
            'total': 3,
            'stored': 7,
        }
        self.log.update(
            'holding',
            report_id(image, NODE),
            lambda present: {'holding': report},
        )

    def gather(self):
        vector = vectors.without_seals(self.log.replication.vector())
        for record in self.log.replication.newer(self.cursor):
            if record.kind == 'holding':
                list(self.gatherer.process_record(record))
        self.cursor = vector
        self.gatherer._next_check = self.gatherer._round = 0
        self.gatherer.compact(self.cursor)

    def told(self):
        """Return the images for which the node reports a replica."""
        images = set()
        for image in IMAGES:
            single, page = lookup.read_report_and_page(self.log, image, NODE)
            if single or (single is None and page and page.find_any(image)):
                images.add(image)
        return images


# Pairs of split threshold (one split or many) and the step between the writes
# at which the disk fills up.
_SOME, _ALL = [(8, 3), (1, 59)], [(8, 1), (1, 7)]


@pytest.mark.parametrize('restarts', variants((False, True), (True,)))
@pytest.mark.parametrize('split, step', variants(_SOME + _ALL, _SOME))
def test_p9_full_disk_at_any_write_loses_no_replica_report(
    monkeypatch, restarts, split, step
):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', split)
    for writes_left in itertools.count(0, step):
        node = Node()
        for image in IMAGES[:6]:
            node.tell(image)
        node.gather()
        for image in IMAGES[6:]:
            node.tell(image)
        node.engine.left = writes_left
        full = False
        for _ in range(2):
            try:
                node.gather()
            except errors.BackendUnavailable:
                full = True
            assert node.told() == {*IMAGES}, writes_left
        node.engine.left = None
        if restarts:
            node.begin()
        for _ in range(3):
            node.gather()
            assert node.told() == {*IMAGES}, writes_left
        singles = [
            record
            for record in node.log.list('holding')
            if not replica_index.is_page(record.id)
        ]
        assert not singles, writes_left
        if not full:
            break
    assert writes_left > 20
