# SPDX-License-Identifier: Apache-2.0
"""Riak node failures yield a correct response or 503, never a false "not
found".

The tests use the cluster in ``tests/support/riak``, which models five real
nodes.
"""

import contextlib
import itertools
import re
import time
import types
from concurrent.futures import ThreadPoolExecutor

import pytest
import webob.exc

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Range, Term
from glance_geo.db import api
from glance_geo.db.backends import open_backend
from glance_geo.db.backends.riak import backend as riak_backend
from glance_geo.db.backends.riak import nodes
from glance_geo.db.records import change_feed
from glance_geo.db.records.record_store import RecordStore
from tests.support.harness.polling import poll
from tests.support.records.callers import ADMIN
from tests.support.riak import RiakCluster
from tests.support.riak.cluster import Content, kv, messages
from tests.support.riak.model import DETECTION_SECONDS, MAX_SIBLINGS

pytestmark = pytest.mark.faults

COUNT = 60
ALL = [Range('images')]


@pytest.fixture
def riak():
    with RiakCluster(5) as made:
        yield made


def open_riak(riak, *numbers, options=''):
    return open_backend(riak.url(*numbers, options=options))


def fill(riak, through=0):
    made = open_riak(riak, through)
    for number in range(COUNT):
        made.put(
            f'image/{number}',
            b'first',
            None,
            (Term('images', b'%d' % number),),
        )
    made.close()


def answers(backend):
    """Count the keys that are present, absent and unavailable."""
    counts = {'there': 0, 'not there': 0, 'not known': 0}
    for number in range(COUNT):
        try:
            entry = backend.get(f'image/{number}')
        except errors.BackendUnavailable:
            counts['not known'] += 1
        else:
            counts['there' if entry else 'not there'] += 1
    return counts


def test_p4_partitioned_node_never_reports_not_found(riak):
    fill(riak)
    riak.ring.partitioned = {4}
    assert answers(open_riak(riak, 4, options='r=1&pr=0'))['not there'], (
        'the stand-in does not do what Riak does'
    )
    assert answers(open_riak(riak, 4)) == {
        'there': 0,
        'not there': 0,
        'not known': COUNT,
    }
    # Any other node returns all keys, even if it is last in the address.
    assert answers(open_riak(riak, 4, 0)) == {
        'there': COUNT,
        'not there': 0,
        'not known': 0,
    }


def test_p1_a_disconnected_node_accepts_no_write(riak):
    alone = open_riak(riak, 4)
    riak.ring.partitioned = {4}
    with pytest.raises(errors.BackendUnavailable, match='pw_val_unsatisfied'):
        alone.put('image/1', b'x', None, ())
    riak.ring.partitioned = set()
    riak.ring.hand_off()
    assert open_riak(riak, 0).get('image/1') is None


def test_p4_writes_during_a_partition_are_readable_after_healing(riak):
    riak.ring.partitioned = {4}
    fill(riak)
    riak.ring.partitioned = set()  # and nothing was handed off yet
    assert answers(open_riak(riak, 4)) == {
        'there': COUNT,
        'not there': 0,
        'not known': 0,
    }


def test_p4_an_overwritten_value_does_not_reappear_with_its_node(riak):
    fill(riak)
    riak.kill(1)
    made = open_riak(riak, 0)
    for number in range(COUNT):
        entry = made.get(f'image/{number}')
        made.put(f'image/{number}', b'second', entry.token, ())
    riak.start(1)
    assert {made.get(f'image/{number}').values for number in range(COUNT)} == {
        (b'second',)
    }


def test_p4_change_feed_delivers_late_writes(riak, monkeypatch):
    store = RecordStore(open_riak(riak, 0), 'paris')
    store.update('image', 'early', lambda present: {'name': 'x'})
    cursor = store.replication.vector()
    assert [record.id for record in store.replication.newer({})] == ['early']
    assert not list(store.replication.newer(cursor))
    with monkeypatch.context() as patched:  # a clock that is behind, or
        late = time.time() - 3600  # an hour of hand-off
        patched.setattr(time, 'time', lambda: late)
        patched.setattr(time, 'time_ns', lambda: int(late * 1e9))
        other = RecordStore(open_riak(riak, 1), 'rennes')
        other.update('image', 'late', lambda present: {'name': 'y'})
    assert not list(store.replication.newer(cursor)), (
        'the clock was not behind'
    )
    store.replication._change_feed._next_pass = 0  # minutes later
    assert [record.id for record in store.replication.newer(cursor)] == [
        'late'
    ]
    assert not list(store.replication.newer(cursor))


def test_p4_listings_include_partition_writes_before_handoff(
    riak, monkeypatch
):
    monkeypatch.setattr(change_feed, 'SPREAD_SECONDS', 0)
    store = RecordStore(open_riak(riak, 0), 'paris')
    riak.ring.partitioned = {3}
    follower = RecordStore(open_riak(riak, 1), 'paris')
    list(follower.replication.newer({}))
    for number in range(COUNT):
        with contextlib.suppress(errors.BackendUnavailable):
            store.update('image', str(number), lambda present: {'name': 'x'})
    cursor = {'changed': 0}
    written = {record.id for record in follower.replication.newer(cursor)}
    assert len(written) > COUNT / 2
    riak.ring.partitioned = set()  # and nothing is handed off

    def listed():
        return [
            {record.id for record in store.list('image')} for _ in range(9)
        ]

    assert listed() != [written] * 9, 'the model does not do what Riak does'
    assert not list(follower.replication.newer(cursor))
    assert listed() == [written] * 9


@pytest.mark.parametrize(
    'kind, why',
    [
        ('old', 'dotted version vectors'),
        ('last', 'keeps no siblings'),
        ('default', 'keeps no siblings'),
        ('none', 'does not exist'),
    ],
)
def test_unsuitable_bucket_type_is_rejected_at_startup(riak, kind, why):
    with pytest.raises(errors.ConfigurationInvalid, match=why) as caught:
        open_riak(riak, options=f'type={kind}')
    assert 'riak admin bucket-type create' in str(caught.value)


def test_missing_bucket_type_is_not_an_outage_for_a_reader(riak):
    with pytest.raises(errors.ConfigurationInvalid, match='does not exist'):
        open_backend(riak.url(options='type=none'), read_only=True)


def test_p4_partition_hangs_before_it_is_detected(riak):
    fill(riak)
    backend = open_riak(riak, 0)
    riak.ring.partition(4)
    assert answers(backend)['there'] == COUNT
    with pytest.raises(errors.BackendUnavailable, match='timeout'):
        backend.scan('images')
    riak.ring.advance(DETECTION_SECONDS)
    assert len(open_riak(riak, 0).scan('images')) == COUNT


def test_key_with_the_maximum_of_siblings_is_repaired_by_a_write(riak):
    store = RecordStore(open_riak(riak), 'paris')
    store.update('image', 'one', lambda present: {'name': 'x'})
    (value,) = store.backend.get('image/one').values
    with pytest.raises(errors.BackendUnavailable, match='too_many_siblings'):
        for _ in range(MAX_SIBLINGS):
            store.backend.put('image/one', value, None, ())
    store.update('image', 'one', lambda present: {'name': 'y'})
    assert len(store.backend.get('image/one').values) == 1


def test_outdated_index_entries_do_not_end_a_listing_early(riak):
    fill(riak)
    backend = open_riak(riak, 0)
    riak.ring.drops_messages = True  # each deletion misses one replica
    for number in range(0, COUNT, 2):
        backend.delete(f'image/{number}')
    # Each query reads a random replica.
    assert max(len(backend.scan('images')) for _ in range(10)) > COUNT / 2
    listed = RecordStore(backend, 'paris').positions('images', batch=7)
    assert len(list(listed)) == COUNT / 2


def create_image(data_api, number, **values):
    """Create an active image, and return its ID."""
    id = f'00000000-0000-4000-8000-{number:012d}'
    defaults = {
        'id': id,
        'name': 'debian',
        'owner': 'a' * 32,
        'status': 'active',
        'disk_format': 'qcow2',
        'container_format': 'bare',
        'size': number,
        'checksum': 'b' * 32,
        'os_hash_value': 'c' * 128,
    }
    data_api.image_create(ADMIN, defaults | values)
    return id


def index_entries(riak, id):
    at = (b'glance_geo', b'glance_geo', f'image/{id}'.encode())
    (content,) = riak.ring.get(0, at, 3, 0).values.values()
    return [value for _, value in content.indexes]


def test_index_entries_of_an_image_are_few_and_printable(riak):
    data_api = api.load(riak.url())
    entries = index_entries(riak, create_image(data_api, 1))
    assert len(entries) <= 43 and sum(map(len, entries)) < 4200
    hostile = 'é, \r\n\x01'
    id = create_image(data_api, 2, name=hostile, owner=hostile)
    for entry in entries + index_entries(riak, id):
        assert re.fullmatch(rb'[\w!~-]+', entry)
    data_api.close()


def test_page_of_several_scopes_reads_only_its_own_records(riak):
    data_api = api.load(riak.url())
    visibilities = ('public', 'community', 'shared', 'private')
    ids = [
        create_image(data_api, number, visibility=visibilities[number % 4])
        for number in range(40)
    ]
    riak.calls.clear()
    page = data_api.image_get_all(
        ADMIN,
        {'deleted': False, 'visibility': 'all'},
        ids[4],
        5,
        ['size'],
        ['asc'],
    )
    assert [row['id'] for row in page] == ids[5:10]
    assert riak.calls.count(messages.MSG_CODE_GET_REQ) == 1 + 5
    data_api.close()


def test_full_scans_read_one_page_at_a_time(riak, monkeypatch):
    fill(riak)
    monkeypatch.setattr(riak_backend, '_PAGE', 10)
    riak.results_in_time = 10
    backend = open_riak(riak, 0)
    assert sorted(key for key, _ in backend.entries()) == sorted(
        f'image/{number}' for number in range(COUNT)
    )
    assert len(list(backend.postings())) == COUNT
    backend.reset()
    assert not list(backend.entries())


def test_binary_key_of_another_program_does_not_fail_a_full_scan(riak):
    fill(riak)
    content = Content.of(kv.RpbContent(value=b'x'))
    riak.ring.put(
        0, (b'glance_geo', b'glance_geo', b'\xff\xfe'), {}, content, 3, 0
    )
    assert len(list(open_riak(riak).entries())) == COUNT


@pytest.mark.parametrize(
    'version',
    ['3.2.2p1-nhse', '3.0', '3.2.1', '2.9.10-openriak', 'develop', ''],
)
def test_any_version_string_is_accepted(version):
    with RiakCluster(version=version) as riak:
        made = open_riak(riak)
        made.put('image/1', b'x', None, (Term('images', b'1'),))
        assert made.scan_and_get(ALL)[0] == [[(b'1', 'image/1')]]


def test_failed_query_does_not_block_the_next_one(riak):
    fill(riak)
    made = open_riak(riak, 0, 1, 3, 4)
    riak.ring.hung = {2}
    with pytest.raises(errors.BackendUnavailable, match='does not respond'):
        while True:  # index queries use one replica of three
            made.scan_and_get(ALL)
    assert made.get('image/1')
    riak.ring.hung, riak.ring.killed = set(), {2}  # now detected as down
    assert len(made.scan_and_get(ALL)[0][0]) > COUNT / 2


def test_queries_fail_fast_while_a_repeated_query_hangs(riak, monkeypatch):
    monkeypatch.setattr(nodes, '_HANGING_SECONDS', 0.0)
    fill(riak)
    made = open_riak(riak, 0, options='timeout=60')
    riak.ring.hung = {2}
    with pytest.raises(errors.BackendUnavailable, match='does not respond'):
        made.scan_and_get(ALL)
    riak.ring.hung, asked = {0}, len(riak.calls)
    with ThreadPoolExecutor(1) as pool:
        hanging = pool.submit(made.scan_and_get, ALL)
        assert poll(lambda: len(riak.calls) > asked, 30, 0.01)
        asked = len(riak.calls)
        try:
            with pytest.raises(errors.BackendUnavailable, match='not respond'):
                made.scan_and_get(ALL)
            assert len(riak.calls) == asked  # fails without a request
        finally:
            riak.ring.hung = set()
        assert hanging.result()
    assert made.scan_and_get(ALL)


def test_a_long_outage_remains_an_outage(riak):
    made = open_riak(riak, 0)
    made._cluster.nodes[0]._failures = 2000
    riak.kill(0)
    with pytest.raises(errors.BackendUnavailable):
        made.get('image/1')


def test_larger_side_of_a_partition_reads_all_advisory_keys(riak):
    fill(riak)
    made, keys = open_riak(riak, 0), [f'image/{n}' for n in range(COUNT)]
    riak.ring.partitioned = {3, 4}
    entries, failures = made.get_available(keys)
    assert entries and failures and {*entries, *failures} == {*keys}
    entries, failures = made.get_available(keys, allow_stale=True)
    assert entries.keys() == {*keys} and not failures


@pytest.mark.parametrize('hung', [{1, 2, 3, 4}, {0}], ids=['riak', 'socket'])
def test_optional_read_is_not_repeated_after_a_timeout(riak, hung):
    made = open_riak(riak, 0, options='timeout=1')
    riak.ring.hung = hung
    assert made.get_available(['key'])[1]
    riak.ring.hung = set()
    asked = len(riak.calls)
    assert made.get_available(['key'])[1]
    assert len(riak.calls) == asked


def test_optional_read_is_repeated_after_a_slow_refusal(riak, monkeypatch):
    fill(riak)
    made, keys = open_riak(riak, 0), [f'image/{n}' for n in range(COUNT)]
    riak.ring.partitioned = {3, 4}
    # Each request now seems to take two seconds.
    clock = types.SimpleNamespace(monotonic=itertools.count(0, 2).__next__)
    monkeypatch.setattr(nodes, 'time', clock)
    key = next(key for key in keys if made.get_available([key])[1])
    assert key in made.get_available([key], allow_stale=True)[0]


def test_sites_are_listed_by_key_during_faults(riak):
    names = [f'site{number}' for number in range(12)]
    for name in names:
        writer = RecordStore(open_riak(riak, 0), name)
        writer.update('site', name, lambda present: {'site': {}})
        writer.backend.close()
    reader = RecordStore(open_riak(riak, 0), 'paris')
    # The last known records substitute for those with two hung replicas.
    for hung, partitioned in (({2}, set()), (set(), {3, 4}), ({3, 4}, set())):
        riak.ring.hung, riak.ring.partitioned = hung, partitioned
        assert {site.id for site in reader.list('site')} == {*names}
        assert {site.id for site in reader.sites()} == {*names}
        assert all(reader.get('site', name) for name in names)


def test_concurrently_added_sites_are_both_listed(riak):
    paris, rennes = (
        RecordStore(open_riak(riak, node, options='pr=0&pw=0'), name)
        for node, name in ((0, 'paris'), (3, 'rennes'))
    )
    paris.update('site', 'nantes', lambda present: {'site': {}})
    for records in (paris, rennes):
        assert list(records.sites())
    riak.ring.partitioned = {3, 4}
    for records in (paris, rennes):
        records.update('site', records.site, lambda present: {'site': {}})
    riak.ring.partitioned = set()
    riak.ring.hand_off()
    assert [site.id for site in paris.sites()] == ['nantes', 'paris', 'rennes']


def test_reset_clears_cached_records():
    with RiakCluster() as riak:
        data_api = api.load(riak.url())
        one = {
            'id': '00000000-0000-4000-8000-000000000001',
            'status': 'queued',
            'name': 'x',
            'owner': 'one',
        }
        data_api.image_create(ADMIN, one)
        data_api.reset()
        with pytest.raises(Exception, match=one['id']) as caught:
            data_api.image_get(ADMIN, one['id'])
        assert not isinstance(caught.value, webob.exc.HTTPError)
        data_api.image_create(ADMIN, one)
        data_api.close()
