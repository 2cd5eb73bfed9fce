# SPDX-License-Identifier: Apache-2.0
"""Pages of holdings tell what single holdings told, whoever meets whom."""

import uuid

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from glance_geo.core import replicas
from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.images.replica_reports import (
    is_complete_replica,
    is_empty,
)
from glance_geo.core.records import (
    codec,
    fields,
    replica_index,
    report_compaction,
    vectors,
)
from glance_geo.core.records.record import Record
from glance_geo.core.records.replica_index import (
    FIELD,
    CompleteReplica,
    IndexPage,
)
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import (
    report_compaction as replicas_report_compaction,
)
from glance_geo.replication.replicas import reporter

NODE = 'paris/paris'
IMAGES = [str(uuid.UUID(int=n, version=4)) for n in range(5)]
MANIFESTS = ['ab' * 32, 'cd' * 32]


# -- packing --------------------------------------------------------------
marks = st.binary(min_size=8, max_size=8)
wholes = st.dictionaries(
    marks,
    st.builds(
        CompleteReplica,
        st.integers(0, (1 << 32) - 1),
        st.integers(0, 1 << 62),
        st.none() | st.sampled_from(('paris', 'rennes', 'nantes')),
    ),
    max_size=40,
)


@given(wholes, st.sets(st.binary(min_size=5, max_size=5), max_size=5))
def test_a_page_tells_what_was_put_in(told, apart):
    value = report_compaction.encode_page(told, {'paris.1': 5}, apart, IMAGES)
    assert fields.is_value('holding', FIELD, value)
    page = IndexPage(NODE, value)
    assert len(page) == len(told)
    found = page.replicas()
    assert found.keys() == told.keys()
    for mark, whole in told.items():
        its = found[mark]
        assert (its.since, its.source) == (whole.since, whole.source)
        assert whole.stored <= its.stored <= whole.stored * 1.002 + 1
    assert page.excluded == apart
    assert page.compacted_images == sorted(IMAGES)
    assert page.seen == {'paris.1': 5}


@given(wholes)
def test_a_page_that_is_split_tells_the_same(told):
    page = IndexPage(NODE, report_compaction.encode_page(told, {'paris.1': 5}))
    parts = report_compaction.split_page(page, '')
    assert len(parts) == 16
    found = {}
    for part, value in parts.items():
        its = IndexPage(NODE, value).replicas()
        assert all(mark.hex().startswith(part) for mark in its)
        assert not found.keys() & its.keys()
        found |= its
    assert found == page.replicas()


@given(st.uuids() | st.text(min_size=1))
def test_an_image_is_in_the_page_of_its_part(image):
    image = str(image)
    mark = replica_index.fingerprint(image, MANIFESTS[0])
    assert mark.hex().startswith(replica_index.image_prefix(image))
    assert mark.startswith(replica_index.image_hash(image))
    assert len({*replica_index.keys(NODE, image)}) == 1 + replica_index.DEPTH


GOOD = report_compaction.encode_page(
    {bytes([n]) * 8: CompleteReplica(n, n, 'paris') for n in range(3)},
    {'paris.1': 5},
    [b'aaaaa', b'bbbbb'],
    IMAGES,
)


@pytest.mark.parametrize(
    'changes',
    [
        {'images': GOOD['images'][:-1]},
        {'images': GOOD['images'][:-8]},
        {'images': GOOD['images'][8:] + GOOD['images'][:8]},
        {'images': GOOD['images'][:8] * 3},
        {'images': 'x' * 24},
        {'images': None},
        {'told': GOOD['told'] + b'x'},
        {'told': b'\xff' * 21},
        {'sources': []},
        {'sources': [str(n) for n in range(300)]},
        {'sources': ['a\nb']},
        {'seen': {'paris.1': -1}},
        {'seen': []},
        {'apart': b'bbbbbaaaaa'},
        {'apart': b'aaaa'},
        {'taken': [b'x']},
        {'taken': [5]},
        {'taken': ['x'] * 20_000},
        {'apart': b''.join(n.to_bytes(5, 'big') for n in range(20_000))},
    ],
    ids=str,
)
def test_p7_what_is_no_page_is_refused(changes):
    assert fields.is_value('holding', FIELD, GOOD)
    assert fields.is_value('holding', FIELD, {**GOOD, 'later': 1})
    assert not fields.is_value('holding', FIELD, {**GOOD, **changes})


def test_p7_a_page_has_a_bound():
    most = replica_index.IMAGES_MAXIMUM

    def of(count):
        return report_compaction.encode_page(
            {
                n.to_bytes(8, 'big'): CompleteReplica(0, 0)
                for n in range(count)
            },
            {},
        )

    assert fields.is_value('holding', FIELD, of(most))
    assert not fields.is_value('holding', FIELD, of(most + 1))


# -- what is told, with pages and without ---------------------------------
class Site:
    """A site whose agent follows its records."""

    def __init__(self, name, node=''):
        self.log = RecordStore(MemoryBackend(), name)
        self.node = node
        self.begin()

    def begin(self):
        """Start the agent again."""
        self.telling = reporter.ReplicaReporter(self.log, NODE)
        self.telling._acquire_token = lambda *_: True
        self.gatherer = replicas_report_compaction.ReportCompactor(
            self.log, self.node
        )
        self.cursor = {}

    def follow(self):
        vector = vectors.without_seals(self.log.vector())
        for record in self.log.newer(self.cursor):
            if record.kind == 'holding':
                list(self.gatherer.process_record(record))
        self.cursor = vector

    def gather(self):
        self.gatherer._next_check = self.gatherer._round = 0
        self.gatherer.compact(self.cursor)

    def pull(self, other):
        vector = other.log.vector()
        for record in list(other.log.newer(self.log.vector())):
            self.log.merge(record)
        self.log.advance(vector)

    def audit(self, other):
        """Take what another one has, as an audit does."""
        for record in list(other.log.everything()):
            if self.log.get(
                record.kind, record.id
            ) or not self.log.may_have_been_purged(record):
                self.log.merge(record)

    def shown(self):
        """What is told of each image: its bits, and how much is there."""
        found = {}
        for image in IMAGES:
            bits = _bits(image)
            found[image] = {
                (
                    its['manifest'],
                    'whole' if is_complete_replica(its) else its['here'],
                    its['stored'] and bool(its['stored']),
                )
                for its in (
                    each.report
                    for each in replicas.read_reports(self.log, bits, [NODE])
                )
                if not is_empty(its)
            }
        return found

    def whole(self):
        """The same, asked for all images at once."""
        found = replicas.ReplicaMap(
            self.log, map(_bits, IMAGES), self.log.list('holding')
        )
        return {image for image in IMAGES if found.complete_at(image)}


def _bits(image):
    return ImageInfo(
        image,
        None,
        'paris',
        5,
        None,
        False,
        True,
        False,
        frozenset(
            GeoLocation('geo', image, '0' * 16, 'k', 's', bytes.fromhex(each))
            for each in MANIFESTS
        ),
        {},
    )


images = st.sampled_from(IMAGES)
steps = st.one_of(
    st.tuples(
        st.just('tell'),
        images,
        st.sampled_from(MANIFESTS),
        st.sampled_from((1, 2, 3, 3, 3)),
    ),
    st.tuples(st.just('end'), images, st.none() | st.sampled_from(MANIFESTS)),
    st.tuples(
        st.sampled_from(
            (
                'follow',
                'gather',
                'gather',
                'split',
                'restart',
                'pull',
                'copy',
                'audit',
            )
        )
    ),
)


GONE = [
    ('tell', IMAGES[0], MANIFESTS[0], 3),
    ('copy',),
    ('end', IMAGES[0], None),
    ('gather',),
    ('pull',),
    ('follow',),
    ('audit',),
    ('restart',),
    ('follow',),
]


@example(GONE)
@example([GONE[0], ('gather',), ('follow',), *GONE[1:]])
@given(st.lists(steps, max_size=40))
def test_p9_pages_tell_what_was_told(history):
    """By a node that gathers, and by one that never does; to a site that
    hears of it, and beside one that has an old copy of all that."""
    paris, plain = Site('paris', NODE), Site('paris')
    rennes, old = Site('rennes'), Site('nantes')
    plain.gatherer = None
    paris.log.update('site', 'paris', lambda p: {'site': {'pages': True}})
    for step, *how in history:
        if step == 'tell':
            image, manifest, here = how
            for site in (paris, plain):
                site.telling.publish(
                    {
                        'image': image,
                        'site': 'paris',
                        'node': NODE,
                        'manifest': manifest,
                        'here': here,
                        'total': 3,
                        'stored': here,
                    }
                )
        elif step == 'end':
            image, manifest = how
            for site in (paris, plain):
                site.telling.withdraw(
                    image, manifest and bytes.fromhex(manifest)
                )
        elif step == 'gather':
            paris.follow()
            paris.gather()
        elif step == 'split':
            for part in list(paris.gatherer._prefixes.get(NODE, ())):
                page = replica_index.read_page(
                    paris.log.get('holding', replica_index.page_id(NODE, part))
                )
                if page and len(part) < replica_index.DEPTH:
                    paris.gatherer._prefixes[NODE].discard(part)
                    paris.gatherer._prefixes[NODE] |= set(
                        paris.gatherer._split(page, part)
                    )
        elif step == 'restart':
            paris.begin()
        elif step == 'follow':
            paris.follow()
        elif step == 'copy':
            old.pull(paris)
        elif step == 'audit':
            paris.audit(old)
            rennes.audit(old)
        else:
            rennes.pull(paris)
            assert rennes.shown() == paris.shown()
            rennes.follow()
            assert rennes.shown() == paris.shown()
        assert paris.shown() == plain.shown(), (step, how)
        assert paris.complete_sites() == plain.complete_sites()
    rennes.pull(paris)
    rennes.follow()
    assert rennes.shown() == plain.shown()


def test_a_record_of_a_page_is_one_like_any_other():
    record = Record('holding', replica_index.page_id(NODE, 'a3'))
    assert replica_index.owner_of(record.id) == NODE
    assert replica_index.page_prefix(record.id) == 'a3'
    assert codec.decode(codec.encode(record)) == record
