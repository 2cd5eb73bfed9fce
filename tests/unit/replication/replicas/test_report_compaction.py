# SPDX-License-Identifier: Apache-2.0
"""Reports of complete replicas are compacted into replica index pages."""

import contextlib
import dataclasses
import itertools
import math
import uuid

import pytest

from glance_geo.core import errors, topology
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.records import codec, replica_index, vectors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.vectors import Vector
from glance_geo.core.replicas import lookup, report_compaction
from glance_geo.core.replicas.model import Replica
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.replicas import index_pages
from glance_geo.replication.replicas.index_pages import ReportCompactor
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import gc
from tests.support.harness.tiers import variants

NODE = 'paris/paris'
MANIFEST = 'ab' * 32


def image(number):
    return str(uuid.uuid5(uuid.NAMESPACE_OID, str(number)))


def make_report(number, here=3):
    return Replica(
        image(number), 'paris', NODE, MANIFEST, here, 3, 5000, 'rennes'
    )


class Node:
    """The parts of an agent that report replicas."""

    def __init__(self, store=None):
        self.log = store or RecordStore(MemoryBackend(), 'paris')
        self.telling = ReplicaReporter(SystemClock(), self.log, NODE)
        self.gatherer = ReportCompactor(SystemClock(), self.log, NODE)
        self.cursor = {}
        self.publish_site('paris')

    def publish_site(self, site, **fields):
        self.log.update('site', site, lambda present: {'site': fields})

    def publish_reports(self, count):
        for number in range(count):
            self.telling.publish(make_report(number))

    def follow(self):
        vector = vectors.without_seals(self.log.replication.vector())
        reports = [
            holding
            for record in self.log.replication.newer(self.cursor)
            if record.kind == 'holding'
            for holding in self.gatherer.process_record(record)
        ]
        self.cursor = vector
        return reports

    def gather(self, everything=False):
        self.follow()
        self.gatherer._next_check = 0
        if everything:
            self.gatherer._round = 0
        reports = []
        while not self.gatherer._next_check:
            self.gatherer.compact(self.cursor)
            reports += self.follow()
        return reports

    @property
    def singles(self):
        return [
            record
            for record in self.log.list('holding')
            if not replica_index.is_page(record.id)
        ]

    @property
    def pages(self):
        return [
            page
            for record in self.log.list('holding')
            if (page := replica_index.read_page(record)) is not None
        ]


@pytest.fixture
def node():
    return Node()


def test_many_images_are_one_record(node):
    for number in range(index_pages._MIN_REPORTS):
        assert not node.pages
        node.telling.publish(make_report(number))
        node.gather()
    (page,) = node.pages
    assert len(page) == index_pages._MIN_REPORTS and not node.singles
    replica = page.find(image(3), MANIFEST)
    assert (replica.stored, replica.source) == (5000, 'rennes')
    assert page.find(image(3), 'cd' * 32) is None


def test_few_reports_are_compacted_weekly(node, monkeypatch):
    node.telling.publish(make_report(1))
    node.gather()
    assert len(node.singles) == 1
    node.gather(everything=True)
    assert not node.singles and len(node.pages[0]) == 1
    node.telling.publish(make_report(2))
    node.gather()
    assert len(node.singles) == 1, 'until the next week'


def test_compaction_writes_few_pages_per_run(node, monkeypatch):
    monkeypatch.setattr(index_pages, '_PAGES_PER_RUN', 2)
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
    node.publish_reports(400)
    node.follow()
    node.gatherer.compact(node.cursor)
    assert sum(len(page) > 0 for page in node.pages) == 2
    node.gather()
    assert sum(map(len, node.pages)) == 400 - len(node.singles) > 300


def test_partial_replicas_are_not_compacted(node):
    for number in range(40):
        node.telling.publish(make_report(number, here=number % 2 * 3 or 1))
    node.gather()
    (page,) = node.pages
    assert len(page) == 20
    assert all(
        resolved_values(r)['holding']['here'] == 1 for r in node.singles
    )
    assert len(node.singles) == 20


def test_compacted_replicas_are_not_reported_again(node):
    node.publish_reports(20)
    node.gather()
    again = Node(node.log)
    again.publish_reports(20)
    again.telling.withdraw(image(21))
    assert not again.singles


def test_waiters_are_notified_of_compacted_replicas(node):
    node.publish_reports(20)
    reports = node.gather()
    assert {entry.image for entry in reports if entry.present_chunks} >= {
        image(number) for number in range(20)
    }


class FillingBackend(MemoryBackend):
    """A backend that accepts ``writes_left`` more writes."""

    writes_left = math.inf

    def put(self, *arguments, **options):
        if not self.writes_left:
            raise errors.BackendUnavailable('the disk is full')
        self.writes_left -= 1
        return super().put(*arguments, **options)


def reported(node, numbers):
    """Return the image numbers for which the node reports a replica."""
    found = set()
    for number in numbers:
        single, page = lookup.read_report_and_page(
            node.log, image(number), NODE
        )
        if single or (
            single is None and page and page.find_any(image(number))
        ):
            found.add(number)
    return found


# A low split threshold causes many splits. With a merge threshold above it,
# every round also merges the pages. The disk fills up at every step-th write.
@pytest.mark.parametrize('restarts', variants((False, True), (True,)))
@pytest.mark.parametrize(
    'split, merge, step',
    variants([(8, 128, 3), (8, 128, 1), (1, 0, 7)], [(8, 128, 3)]),
)
def test_p9_full_disk_at_any_write_loses_no_replica_report(
    monkeypatch, restarts, split, merge, step
):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', split)
    monkeypatch.setattr(report_compaction, 'MERGE_THRESHOLD', merge)
    numbers = {*range(40)}
    for writes_left in itertools.count(0, step):
        backend = FillingBackend()
        node = Node(RecordStore(backend, 'paris'))
        for number in range(40):
            node.telling.publish(make_report(number))
            if number == 5:
                node.gather(everything=True)
        backend.writes_left = writes_left
        for _ in range(2):
            with contextlib.suppress(errors.BackendUnavailable):
                node.gather(everything=True)
            assert reported(node, numbers) == numbers, writes_left
        was_full, backend.writes_left = not backend.writes_left, math.inf
        if restarts:
            node = Node(node.log)
        for _ in range(3):
            node.gather(everything=True)
            assert reported(node, numbers) == numbers, writes_left
        assert not node.singles, writes_left
        if not was_full:
            break
    assert writes_left > 20


def replicate_to(node, site):
    """Return the store of another site that has all writes of a node."""
    store = RecordStore(MemoryBackend(), site)
    for record in list(node.log.everything()):
        store.merge(record)
    store.replication.advance(node.log.replication.vector())
    return store


def forget(store, monkeypatch):
    """Collect tombstones as if every site had applied the deletions."""
    monkeypatch.setattr(
        store.rounds, 'stable_vector', lambda sites: store.replication.vector()
    )
    gc.collect_tombstones(store, ['paris'], gc.TombstoneStats())


def test_many_short_lived_images_leave_few_pages(node, monkeypatch):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 4)
    monkeypatch.setattr(report_compaction, 'MERGE_THRESHOLD', 3)
    node.publish_reports(60)
    node.gather()
    node.gather(everything=True)
    before = replicate_to(node, 'nantes')  # a backup
    assert len(node.pages) > 30
    for number in range(3, 60):
        node.telling.withdraw(image(number))
    node.gather(everything=True)
    assert len(node.pages) > 1
    for _ in range(3):
        node.gather()
    (page,) = node.pages
    assert len(page) == 3 and page.find(image(1), MANIFEST)
    rennes = replicate_to(node, 'rennes')
    for store in (node.log, rennes):
        forget(store, monkeypatch)
        (record,) = store.list('holding')
        # A site that was offline for a long time cannot resurrect the pages.
        assert all(
            store.gc.may_have_been_purged(old)
            for old in before.list('holding')
            if old.id != record.id
        )
    # After a restart, the pages are split again as needed.
    node = Node(node.log)
    node.publish_reports(60)
    node.gather(everything=True)
    node.gather(everything=True)
    assert len(node.pages) > 30 and not node.singles
    assert sum(map(len, node.pages)) == 60


def test_interrupted_page_merge_loses_no_report(node, monkeypatch):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
    node.publish_reports(40)
    node.gather(everything=True)
    node.gather(everything=True)
    assert len(node.pages) == 16
    monkeypatch.setattr(report_compaction, 'MERGE_THRESHOLD', 20)
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 512)
    for number in range(20):
        node.telling.withdraw(image(number))
    node.gather(everything=True)
    update, left = node.log.update, [0]

    def failing(*arguments):
        left[0] -= 1
        if not left[0]:
            raise errors.BackendUnavailable('away')
        return update(*arguments)

    for cut in (2, 1, 5, 9):
        left[0] = cut
        monkeypatch.setattr(node.log, 'update', failing)
        with contextlib.suppress(errors.BackendUnavailable):
            node.gather(everything=True)
        monkeypatch.setattr(node.log, 'update', update)
        node = Node(node.log)
        node.follow()
        assert {
            number
            for number in range(40)
            if lookup.read_page(node.log, image(number), NODE).find_any(
                image(number)
            )
        } == {*range(20, 40)}
        node.telling.publish(make_report(0, here=1))
        node.telling.withdraw(image(0))
    node.gather(everything=True)
    node.gather()
    assert len(node.pages) == 1 and not node.singles


def test_reports_of_pruned_incarnations_are_compacted(node):
    """A site starts a new incarnation at each boot. Old incarnations are
    pruned from the vectors once all sites have their writes.
    """
    node.publish_reports(20)
    node.follow()
    order = topology.incarnation_order(node.log.replication.incarnation)
    node.gatherer.compact(Vector({topology.pruned_key('paris'): order}))
    node.follow()
    (page,) = node.pages
    assert len(page) == 20 and not node.singles


def test_p9_pages_of_a_retired_site_are_deleted(node, monkeypatch):
    node.publish_reports(20)
    node.gather()
    node.telling.publish(make_report(20))
    rennes = replicate_to(node, 'rennes')
    retirement.retire(rennes, 'paris', 'rennes', True)
    assert not any(map(replica_index.read_page, rennes.list('holding')))
    # Once every site knows of the retirement, the pages are gone, and a backup
    # of another site cannot resurrect them.
    forget(rennes, monkeypatch)
    assert not [*rennes.list('holding')]
    assert all(map(rennes.gc.may_have_been_purged, node.log.list('holding')))


def test_p8_withdrawal_affects_only_the_reporting_node(node):
    """Other nodes of the site may still hold the image."""
    node.publish_reports(20)
    node.gather()
    other = ReplicaReporter(SystemClock(), node.log, 'paris/second')
    other.publish(dataclasses.replace(make_report(1), node='paris/second'))
    second = ReportCompactor(SystemClock(), node.log, 'paris/second')
    second._round = 0
    for record in list(node.log.list('holding')):
        list(second.process_record(record))
    second.compact(node.log.replication.vector())
    node.telling.withdraw(image(1))
    image_info = ImageInfo(
        image(1),
        None,
        'paris',
        5,
        None,
        False,
        True,
        False,
        frozenset(
            [
                GeoLocation(
                    'geo', image(1), '0', 'k', 's', bytes.fromhex(MANIFEST)
                )
            ]
        ),
        {},
    )
    replica_map = lookup.ReplicaMap(
        node.log, [image_info], node.log.list('holding')
    )
    assert replica_map.replicas_of(image_info).complete
    other.withdraw(image(1))
    replica_map = lookup.ReplicaMap(
        node.log, [image_info], node.log.list('holding')
    )
    assert not replica_map.replicas_of(image_info).complete


@pytest.mark.long
def test_agent_reports_a_hundred_thousand_images_in_few_records(node):
    node.publish_reports(100_000)
    node.gather()
    records = list(node.log.list('holding'))
    assert len(records) == 1 + 16 + 256 and not node.singles
    for number in range(0, 100_000, 20):
        node.telling.publish(make_report(number, here=1))
        node.telling.publish(make_report(number))
    node.gather(everything=True)
    assert not node.singles
    size = sum(
        len(codec.encode(record)) for record in node.log.list('holding')
    )
    assert size < 2_000_000
