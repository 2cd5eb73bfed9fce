# SPDX-License-Identifier: Apache-2.0
"""What a node holds whole is told in pages, not in a record for each image."""

import contextlib
import uuid

import msgpack
import pytest

from glance_geo.core import errors, replicas, topology
from glance_geo.core.images import replica_reports
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.records import (
    codec,
    replica_index,
    report_compaction,
    vectors,
)
from glance_geo.core.records.replica_index import CompleteReplica
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.records.vectors import Vector
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.replicas import (
    report_compaction as replicas_report_compaction,
)
from glance_geo.replication.replicas.report_compaction import ReportCompactor
from glance_geo.replication.replicas.reporter import ReplicaReporter
from glance_geo.replication.sync import tombstone_gc

NODE = 'paris/paris'
MANIFEST = 'ab' * 32


def image(number):
    return str(uuid.uuid5(uuid.NAMESPACE_OID, str(number)))


def holding(number, here=3):
    return {
        'image': image(number),
        'site': 'paris',
        'node': NODE,
        'manifest': MANIFEST,
        'here': here,
        'total': 3,
        'stored': 5000,
        'source': 'rennes',
    }


class Node:
    """What of an agent tells of images."""

    def __init__(self, log=None):
        self.log = log or RecordStore(MemoryBackend(), 'paris')
        self.telling = ReplicaReporter(self.log, NODE)
        self.gatherer = ReportCompactor(self.log, NODE)
        self.cursor = {}
        self.says('paris', pages=True)

    def says(self, site, **what):
        self.log.update('site', site, lambda present: {'site': what})

    def follow(self):
        vector = vectors.without_seals(self.log.vector())
        found = [
            holding
            for record in self.log.newer(self.cursor)
            if record.kind == 'holding'
            for holding in self.gatherer.process_record(record)
        ]
        self.cursor = vector
        return found

    def gather(self, everything=False):
        self.follow()
        self.gatherer._look = 0
        if everything:
            self.gatherer._round = 0
        found = []
        while not self.gatherer._look:
            self.gatherer.compact(self.cursor)
            found += self.follow()
        return found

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
    for number in range(replicas_report_compaction._MIN_REPORTS):
        assert not node.pages
        node.telling.publish(holding(number))
        node.gather()
    (page,) = node.pages
    assert (
        len(page) == replicas_report_compaction._MIN_REPORTS
        and not node.singles
    )
    whole = page.find(image(3), MANIFEST)
    assert (whole.stored, whole.source) == (5000, 'rennes')
    assert page.find(image(3), 'cd' * 32) is None


def test_a_few_wait_for_a_week(node, monkeypatch):
    node.telling.publish(holding(1))
    node.gather()
    assert len(node.singles) == 1
    node.gather(everything=True)
    assert not node.singles and len(node.pages[0]) == 1
    node.telling.publish(holding(2))
    node.gather()
    assert len(node.singles) == 1, 'until the next week'


def test_records_are_followed_while_much_is_gathered(node, monkeypatch):
    monkeypatch.setattr(replicas_report_compaction, '_PAGES_PER_RUN', 2)
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
    for number in range(400):
        node.telling.publish(holding(number))
    node.follow()
    node.gatherer.compact(node.cursor)
    assert sum(len(page) > 0 for page in node.pages) == 2
    node.gather()
    assert sum(map(len, node.pages)) == 400 - len(node.singles) > 300


def test_what_is_on_its_way_stays_by_itself(node):
    for number in range(40):
        node.telling.publish(holding(number, here=number % 2 * 3 or 1))
    node.gather()
    (page,) = node.pages
    assert len(page) == 20
    assert all(
        resolved_values(r)['holding']['here'] == 1 for r in node.singles
    )
    assert len(node.singles) == 20


def test_nothing_is_told_twice(node):
    for number in range(20):
        node.telling.publish(holding(number))
    node.gather()
    again = Node(node.log)
    for number in range(20):
        again.telling.publish(holding(number))
    again.telling.withdraw(image(21))
    assert not again.singles


def test_p8_what_is_gone_is_told_at_once(node):
    """Not with the next page: others may count on the copy."""
    for number in range(20):
        node.telling.publish(holding(number))
    node.gather()
    assert node.telling.withdraw(image(1), bytes.fromhex(MANIFEST))
    assert not node.telling.withdraw(image(2), b'another')
    node.telling.publish(holding(3, here=1))
    told = {
        replica_index.image_of(each.id): resolved_values(each)['holding']
        for each in node.singles
    }
    assert replica_reports.is_empty(told[image(1)])
    assert told[image(3)]['here'] == 1 and len(told) == 2
    node.gather(everything=True)
    (page,) = node.pages
    assert len(page) == 18 and page.find_any(image(1)) is None


def test_a_member_without_page_support_reads_single_records(node):
    node.says('rennes', reads=1)
    for number in range(20):
        node.telling.publish(holding(number))
    node.gather(everything=True)
    assert not node.pages and len(node.singles) == 20
    # It is upgraded, or leaves.
    node.log.update('site', 'rennes', lambda _: {'retired': {'by': 'paris'}})
    node.gather(everything=True)
    assert len(node.pages) == 1 and not node.singles


def test_who_waits_for_an_image_hears_that_it_is_somewhere(node):
    for number in range(20):
        node.telling.publish(holding(number))
    told = node.gather()
    assert {each['image'] for each in told if each['here']} >= {
        image(number) for number in range(20)
    }


def test_pages_are_split_and_tell_the_same_if_that_is_cut_off(
    node, monkeypatch
):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
    for number in range(100):
        node.telling.publish(holding(number))
    update, left = node.log.update, [0]

    def failing(*arguments):
        left[0] -= 1
        if not left[0]:
            raise errors.BackendUnavailable('away')
        return update(*arguments)

    for cut in range(1, 30, 3):
        left[0] = cut
        monkeypatch.setattr(node.log, 'update', failing)
        try:
            node.gather(everything=True)
        except errors.BackendUnavailable:
            pass
        monkeypatch.undo()
        monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
        node = Node(node.log)
        for number in range(100):
            node.telling.publish(holding(number))
    node.gather(everything=True)
    node.gather(everything=True)
    assert sum(map(len, node.pages)) == 100 and not node.singles
    assert len(node.pages) == 16


def heard(node, site):
    """Return another site that has all that a node wrote."""
    log = RecordStore(MemoryBackend(), site)
    for record in list(node.log.everything()):
        log.merge(record)
    log.advance(node.log.vector())
    return log


def forget(log, monkeypatch):
    """Forget what was deleted, as if every site had passed it."""
    monkeypatch.setattr(log, 'stable_vector', lambda sites: log.vector())
    tombstone_gc.collect(log, ['paris'], -1, tombstone_gc.TombstoneStats())


def test_many_images_that_come_and_go_leave_few_pages(node, monkeypatch):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 4)
    monkeypatch.setattr(report_compaction, 'MERGE_THRESHOLD', 3)
    for number in range(60):
        node.telling.publish(holding(number))
    node.gather()
    node.gather(everything=True)
    before = heard(node, 'nantes')  # a backup
    assert len(node.pages) > 30
    for number in range(3, 60):
        node.telling.withdraw(image(number))
    node.gather(everything=True)
    assert len(node.pages) > 1
    for _ in range(3):
        node.gather()
    (page,) = node.pages
    assert len(page) == 3 and page.find(image(1), MANIFEST)
    rennes = heard(node, 'rennes')
    for log in (node.log, rennes):
        forget(log, monkeypatch)
        (record,) = log.list('holding')
        # Who has been away for long does not bring them back.
        assert all(
            log.may_have_been_purged(old)
            for old in before.list('holding')
            if old.id != record.id
        )
    # There are as many pages as there must be again, after a restart.
    node = Node(node.log)
    for number in range(60):
        node.telling.publish(holding(number))
    node.gather(everything=True)
    node.gather(everything=True)
    assert len(node.pages) > 30 and not node.singles
    assert sum(map(len, node.pages)) == 60


def test_pages_are_united_and_tell_the_same_if_that_is_cut_off(
    node, monkeypatch
):
    monkeypatch.setattr(report_compaction, 'SPLIT_THRESHOLD', 30)
    for number in range(40):
        node.telling.publish(holding(number))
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
            if replicas.read_page(node.log, image(number), NODE).find_any(
                image(number)
            )
        } == {*range(20, 40)}
        node.telling.publish(holding(0, here=1))
        node.telling.withdraw(image(0))
    node.gather(everything=True)
    node.gather()
    assert len(node.pages) == 1 and not node.singles


def test_what_was_told_under_former_names_goes_into_pages_too(node):
    """A site writes under another name after each boot; once all sites have
    the former ones whole, vectors have them no more."""
    for number in range(20):
        node.telling.publish(holding(number))
    node.follow()
    order = topology.incarnation_order(node.log.incarnation)
    node.gatherer.compact(Vector({topology.pruned_key('paris'): order}))
    node.follow()
    (page,) = node.pages
    assert len(page) == 20 and not node.singles


def test_p9_the_pages_of_a_retired_site_end(node, monkeypatch):
    for number in range(20):
        node.telling.publish(holding(number))
    node.gather()
    node.telling.publish(holding(20))
    paris = node.log
    rennes = RecordStore(MemoryBackend(), 'rennes')
    for record in list(paris.everything()):
        rennes.merge(record)
    rennes.advance(paris.vector())
    retirement.retire(rennes, 'paris', 'rennes', True)
    assert not any(map(replica_index.read_page, rennes.list('holding')))
    # Once every site has heard of it, nothing is left; nor does a backup of
    # another one bring it back.
    forget(rennes, monkeypatch)
    assert not [*rennes.list('holding')]
    assert all(map(rennes.may_have_been_purged, node.log.list('holding')))


def test_a_hundred_thousand_images_are_few_records():
    """Some 15 bytes each; see the test of the same by an agent's own way."""
    parts = {}
    for number in range(100_000):
        mark = replica_index.fingerprint(image(number), MANIFEST)
        parts.setdefault(mark.hex()[:2], {})[mark] = CompleteReplica(
            1, 5000, 'rennes'
        )
    assert len(parts) == 256
    assert max(map(len, parts.values())) <= report_compaction.SPLIT_THRESHOLD
    sizes = [
        len(
            msgpack.packb(
                report_compaction.encode_page(its, {'paris.0123456789ab': 9})
            )
        )
        for its in parts.values()
    ]
    assert sum(sizes) < 1_600_000


def test_p8_a_node_that_gives_an_image_up_speaks_for_itself_alone(node):
    """Others of its site may have it."""
    for number in range(20):
        node.telling.publish(holding(number))
    node.gather()
    other = ReplicaReporter(node.log, 'paris/second')
    other.tell({**holding(1), 'node': 'paris/second'})
    second = ReportCompactor(node.log, 'paris/second')
    second._round = 0
    for record in list(node.log.list('holding')):
        list(second.told(record))
    second.gather(node.log.vector())
    node.telling.withdraw(image(1))
    bits = ImageInfo(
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
    found = replicas.ReplicaMap(node.log, [bits], node.log.list('holding'))
    assert found.complete_at(image(1)) == {'paris'}
    other.end(image(1))
    found = replicas.ReplicaMap(node.log, [bits], node.log.list('holding'))
    assert found.complete_at(image(1)) == frozenset()


@pytest.mark.long
def test_an_agent_tells_of_a_hundred_thousand_images_in_few_records(node):
    for number in range(100_000):
        node.telling.publish(holding(number))
    node.gather()
    records = list(node.log.list('holding'))
    assert len(records) == 1 + 16 + 256 and not node.singles
    for number in range(0, 100_000, 20):
        node.telling.publish(holding(number, here=1))
        node.telling.publish(holding(number))
    node.gather(everything=True)
    assert not node.singles
    size = sum(
        len(codec.encode(record)) for record in node.log.list('holding')
    )
    assert size < 2_000_000
