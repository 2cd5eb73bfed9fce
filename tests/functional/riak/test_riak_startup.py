# SPDX-License-Identifier: Apache-2.0
"""Riak settings that cannot work are refused at startup; outages are not."""

import pytest

from glance_geo.core import errors
from glance_geo.db.backends import open_backend
from tests.support.riak import RiakCluster

pytestmark = pytest.mark.faults

BUCKET = (b'glance_geo', b'glance_geo')
DEGRADED = {
    'killed': {'killed': {3, 4}},
    'hung': {'hung': {3, 4}},
    'partitioned': {'partitioned': {0}},
    'losing writes': {'drops_messages': True},
}


@pytest.fixture
def riak():
    with RiakCluster(5, timeout=0) as cluster:
        yield cluster


def start(riak, options=''):
    open_backend(riak.url(0, options=options)).close()


def keys(riak, bucket):
    """Return the keys of a bucket, after Riak has removed the tombstones."""
    riak.ring.advance(10)
    return {
        key
        for _ in range(3)  # each query reads another replica
        for _, key in riak.ring.coverage(
            0, b'glance_geo', bucket, b'$bucket', b'', b'\xff'
        )
    }


@pytest.mark.parametrize(
    'options, fix',
    [
        ('w=4', 'Set w=quorum'),
        ('pr=4', 'Set pr=quorum'),
        ('w=fast', 'use one, quorum, all'),
        ('dw=-1', 'use one, quorum, all'),
        ('pw=1.5', 'use one, quorum, all'),
        ('r=0', 'from 1 to'),
        ('timeout=0', 'seconds from'),
        ('timeout=nan', 'seconds from'),
        ('timeout=inf', 'seconds from'),
    ],
)
def test_impossible_url_option_is_refused(riak, options, fix):
    with pytest.raises(errors.ConfigurationInvalid, match=fix):
        start(riak, options)


@pytest.mark.parametrize(
    'fault', [{}, DEGRADED['partitioned'], DEGRADED['hung']]
)
@pytest.mark.parametrize(
    'properties, reason',
    [
        ({'n_val': 1}, 'n_val must be at least 3'),
        ({'n_val': 2}, 'n_val must be at least 3'),
        ({'last_write_wins': True}, 'last_write_wins'),
        ({'write_once': True}, 'write_once'),
        ({'consistent': True}, 'consistent'),
        ({'datatype': b'map'}, 'datatype'),
    ],
)
def test_unsuitable_property_is_refused_even_during_an_outage(
    riak, properties, reason, fault
):
    riak.ring.properties[BUCKET] = properties
    vars(riak.ring).update(fault)
    with pytest.raises(errors.ConfigurationInvalid, match=reason) as caught:
        start(riak)
    assert 'riak admin bucket-type create' in str(caught.value)


def test_quorums_are_compared_with_the_bucket(riak):
    riak.ring.properties[BUCKET] = {'n_val': 5, 'pw': 6}
    start(riak, 'w=4')
    with pytest.raises(errors.ConfigurationInvalid, match='property pw=6'):
        start(riak, 'pw=default')
    with pytest.raises(errors.ConfigurationInvalid, match='n_val 5'):
        open_backend(riak.url(options='r=6'), read_only=True)


def test_bitcask_is_refused(riak):
    riak.ring.bitcask = {2}
    with pytest.raises(
        errors.ConfigurationInvalid, match='storage_backend = leveled'
    ):
        start(riak)


@pytest.mark.parametrize('killed', range(3))
@pytest.mark.parametrize('kind', ['glance_geo', 'old'])
def test_killed_node_in_the_url_does_not_hide_a_fault(riak, kind, killed):
    riak.kill(killed)
    if kind == 'glance_geo':
        riak.ring.bitcask = set(range(5))
    with pytest.raises(errors.ConfigurationInvalid):
        open_backend(riak.url(options=f'type={kind}'))


def test_bitcask_that_an_outage_hid_is_reported_by_the_first_list(riak):
    riak.ring.bitcask, riak.ring.hung = {2}, {2}
    backend = open_backend(riak.url(0))
    riak.ring.hung = set()
    with pytest.raises(
        errors.ConfigurationInvalid, match='storage_backend = leveled'
    ):
        backend.scan('images')
    backend.close()


@pytest.mark.parametrize('options', ['', 'r=1&pr=0&w=1&pw=0'])
@pytest.mark.parametrize('fault', DEGRADED)
def test_degraded_cluster_starts_and_gets_no_stray_key(riak, fault, options):
    vars(riak.ring).update(DEGRADED[fault])
    for _ in range(15):  # probe keys are random, and so are their nodes
        start(riak, options)
    vars(riak.ring).update(killed=set(), hung=set(), partitioned=set())
    riak.ring.hand_off()
    assert not keys(riak, b'glance_geo')


@pytest.mark.parametrize('fault', DEGRADED)
def test_degraded_cluster_starts_without_a_schema_version(riak, fault):
    vars(riak.ring).update(DEGRADED[fault])
    open_backend(riak.url(0), record_version=True).close()


def test_healthy_start_leaves_no_key_in_any_bucket(riak):
    start(riak)
    assert not keys(riak, b'glance_geo') | keys(riak, b'glance_geo.probe')


def test_unreachable_cluster_is_an_outage(riak):
    riak.kill(0)
    with pytest.raises(errors.BackendUnavailable):
        start(riak)
