# SPDX-License-Identifier: Apache-2.0
"""Replica index pages carry the same information as individual reports, in any
sync order.
"""

import uuid

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.images.location import GeoLocation
from glance_geo.core.records import fields, replica_index, vectors
from glance_geo.core.records.replica_index import (
    FIELD,
    CompleteReplica,
    IndexPage,
)
from glance_geo.core.replicas import lookup, report_compaction
from glance_geo.core.replicas.model import Replica
from glance_geo.replication.replicas import index_pages, reporter
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.records.stored_records import memory_store
from tests.support.records.sync import pull

NODE = 'paris/paris'
IMAGES = [str(uuid.UUID(int=n, version=4)) for n in range(5)]
MANIFESTS = ['ab' * 32, 'cd' * 32]


# -- encoding -------------------------------------------------------------
fingerprints = st.binary(min_size=8, max_size=8)
complete_replicas = st.dictionaries(
    fingerprints,
    st.builds(
        CompleteReplica,
        st.integers(0, (1 << 32) - 1),
        st.integers(0, 1 << 62),
        st.none() | st.sampled_from(('paris', 'rennes', 'nantes')),
    ),
    max_size=40,
)


@given(
    complete_replicas, st.sets(st.binary(min_size=5, max_size=5), max_size=5)
)
def test_page_round_trip(reports, excluded):
    value = report_compaction.encode_page(
        reports, {'paris.1': 5}, excluded, IMAGES
    )
    assert fields.is_value('holding', FIELD, value)
    page = IndexPage(NODE, value)
    assert len(page) == len(reports)
    decoded = page.replicas()
    assert decoded.keys() == reports.keys()
    for fingerprint, replica in reports.items():
        actual = decoded[fingerprint]
        assert (actual.since, actual.source) == (replica.since, replica.source)
        assert replica.stored <= actual.stored <= replica.stored * 1.002 + 1
    assert page.excluded == excluded
    assert page.compacted_images == sorted(IMAGES)
    assert page.seen == {'paris.1': 5}


@given(st.uuids() | st.text(min_size=1))
def test_an_image_belongs_to_the_page_of_its_prefix(image):
    image = str(image)
    fingerprint = replica_index.fingerprint(image, MANIFESTS[0])
    assert fingerprint.hex().startswith(replica_index.image_prefix(image))
    assert fingerprint.startswith(replica_index.image_hash(image))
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
def test_p7_invalid_pages_are_rejected(changes):
    assert fields.is_value('holding', FIELD, GOOD)
    assert fields.is_value('holding', FIELD, {**GOOD, 'later': 1})
    assert not fields.is_value('holding', FIELD, {**GOOD, **changes})


def test_p7_page_size_is_limited():
    maximum = replica_index.IMAGES_MAXIMUM

    def of(count):
        return report_compaction.encode_page(
            {
                n.to_bytes(8, 'big'): CompleteReplica(0, 0)
                for n in range(count)
            },
            {},
        )

    assert fields.is_value('holding', FIELD, of(maximum))
    assert not fields.is_value('holding', FIELD, of(maximum + 1))


# -- reported replicas, with and without index pages ----------------------
class Site:
    """A site whose agent follows its records."""

    def __init__(self, name, node=''):
        self.records = memory_store(name)
        self.node = node
        self.begin()

    def begin(self):
        """Start or restart the agent."""
        self.reporter = reporter.ReplicaReporter(
            SystemClock(), self.records, NODE
        )
        self.reporter._acquire_token = lambda *_: True
        self.compactor = index_pages.ReportCompactor(
            SystemClock(), self.records, self.node
        )
        self.cursor = {}

    def follow(self):
        vector = vectors.without_seals(self.records.replication.vector())
        for record in self.records.replication.newer(self.cursor):
            if record.kind == 'holding':
                list(self.compactor.process_record(record))
        self.cursor = vector

    def compact(self):
        self.compactor._next_check = self.compactor._round = 0
        self.compactor.compact(self.cursor)

    def audit(self, other):
        """Merge all records of another site, as an audit does."""
        for record in list(other.records.everything()):
            if self.records.get(
                record.kind, record.id
            ) or not self.records.gc.may_have_been_purged(record):
                self.records.merge(record)

    def reported_replicas(self):
        """Return each image's reported replicas: the manifest and how much is
        stored.
        """
        reports = {}
        for image in IMAGES:
            image_info = _image_info(image)
            reports[image] = {
                (
                    report.manifest,
                    'whole' if report.is_complete else report.present_chunks,
                    bool(report.stored_bytes),
                )
                for report in (
                    entry.report
                    for entry in lookup.read_reports(
                        self.records, image_info, [NODE]
                    )
                )
                if not report.is_empty
            }
        return reports

    def complete_images(self):
        """Return the images that have a complete replica, queried in bulk."""
        replica_map = lookup.ReplicaMap(
            self.records,
            map(_image_info, IMAGES),
            self.records.list('holding'),
        )
        return {
            image
            for image in IMAGES
            if replica_map.replicas_of(_image_info(image)).complete
        }


def _image_info(image):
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
            GeoLocation(
                'geo', image, '0' * 16, 'k', 's', bytes.fromhex(manifest)
            )
            for manifest in MANIFESTS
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


WITHDRAWN_REPLICA = [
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


@example(WITHDRAWN_REPLICA)
@example(
    [WITHDRAWN_REPLICA[0], ('gather',), ('follow',), *WITHDRAWN_REPLICA[1:]]
)
@given(st.lists(steps, max_size=40))
def test_p9_compaction_preserves_the_reported_replicas(history):
    """Compare a node that compacts its reports with one that never does. A
    second site pulls the records, and a third site holds an outdated copy of
    them.
    """
    paris, plain = Site('paris', NODE), Site('paris')
    rennes, old = Site('rennes'), Site('nantes')
    plain.compactor = None
    paris.records.update('site', 'paris', lambda p: {'site': {}})
    for step, *arguments in history:
        if step == 'tell':
            image, manifest, here = arguments
            for site in (paris, plain):
                site.reporter.publish(
                    Replica.from_document(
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
                )
        elif step == 'end':
            image, manifest = arguments
            for site in (paris, plain):
                site.reporter.withdraw(
                    image, manifest and bytes.fromhex(manifest)
                )
        elif step == 'gather':
            paris.follow()
            paris.compact()
        elif step == 'split':
            for part in list(paris.compactor._prefixes.get(NODE, ())):
                page = replica_index.read_page(
                    paris.records.get(
                        'holding', replica_index.page_id(NODE, part)
                    )
                )
                if page and len(part) < replica_index.DEPTH:
                    paris.compactor._prefixes[NODE].discard(part)
                    paris.compactor._prefixes[NODE] |= set(
                        paris.compactor._split(page, part)
                    )
        elif step == 'restart':
            paris.begin()
        elif step == 'follow':
            paris.follow()
        elif step == 'copy':
            pull(old.records, paris.records)
        elif step == 'audit':
            paris.audit(old)
            rennes.audit(old)
        else:
            pull(rennes.records, paris.records)
            assert rennes.reported_replicas() == paris.reported_replicas()
            rennes.follow()
            assert rennes.reported_replicas() == paris.reported_replicas()
        assert paris.reported_replicas() == plain.reported_replicas(), (
            step,
            arguments,
        )
        assert paris.complete_images() == plain.complete_images()
    pull(rennes.records, paris.records)
    rennes.follow()
    assert rennes.reported_replicas() == plain.reported_replicas()
