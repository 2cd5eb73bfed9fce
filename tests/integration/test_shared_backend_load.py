# SPDX-License-Identifier: Apache-2.0
"""Agents rarely read a backend that all sites share, and still notice changes.

The agents run in simulated time, on real backend servers.
"""

import collections
import contextlib
import time
from unittest import mock

import pytest

from glance_geo.core import errors
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc import messages
from tests.support import metadata_backends, shared_backend_cloud, tiers

BACKENDS = ('riak', 'redis', 'cockroachdb')
# The systemd watchdog requests the status at this interval, in seconds.
_WATCHDOG = 45


def shared_url(backend, directory):
    url = metadata_backends.url(backend, directory)
    return f'{url}&shared=true' if backend == 'redis' else url


@pytest.fixture
def start(tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda backend='riak', sites=3, nodes=1: stack.enter_context(
            shared_backend_cloud.running(
                shared_url(backend, tmp_path), tmp_path, sites, nodes
            )
        )


def index_queries(requests):
    return sum(n for request, n in requests.items() if request.is_index_query)


def all_see(cloud, image, seconds):
    return cloud.clock.wait_for(
        lambda: all(image[0] in node.seen.ids for node in cloud.nodes), seconds
    )


@pytest.mark.parametrize(
    ('backend', 'sites'),
    tiers.variants(
        [(backend, sites) for backend in BACKENDS for sites in (3, 16)],
        [('riak', 3), ('riak', 16), ('redis', 3)],
    ),
)
def test_an_idle_agent_makes_few_requests(start, backend, sites):
    cloud, minutes = start(backend, sites), 3
    image = cloud.nodes[0].upload(geo_policy='everywhere')
    cloud.clock.run(45)
    assert all(node.has(image) for node in cloud.nodes)
    for node in cloud.nodes:
        for delay in range(1, 60 * minutes, _WATCHDOG):
            cloud.clock.after(delay, node.agent.status)
    for requests in cloud.requests_during(60 * minutes):
        assert requests.total() <= 30 * minutes, requests
        assert index_queries(requests) <= 2 * minutes, requests


def test_an_upload_to_three_sites_needs_few_requests(start):
    cloud = start()
    cloud.clock.run(30)
    image = cloud.nodes[0].upload(geo_policy='everywhere')
    requests = sum(cloud.requests_during(30), collections.Counter())
    assert all(node.has(image) for node in cloud.nodes)
    heartbeats = sum(
        n for each, n in requests.items() if each.cause == 'nodes'
    )
    assert requests.total() - heartbeats <= 100, requests


def test_garbage_collection_does_not_read_every_image(start):
    cloud = start(sites=1)
    (node,) = cloud.nodes
    for _ in range(40):
        node.upload()
    cloud.clock.run(600)
    (requests,) = cloud.requests_during(600)
    assert requests.total() <= 30 * 10, requests


@pytest.mark.parametrize(
    ('backend', 'sites', 'nodes'),
    tiers.variants(
        [*((backend, 2, 2) for backend in BACKENDS), ('riak', 16, 1)],
        [('riak', 2, 2), ('redis', 2, 2)],
    ),
)
def test_every_node_notices_an_image_within_seconds(
    start, backend, sites, nodes
):
    cloud = start(backend, sites, nodes)
    assert all_see(cloud, cloud.nodes[-1].upload(), 3)
    # The notifications do not circulate.
    cloud.clock.run(10)
    cloud.network.forget()
    cloud.clock.run(20)
    assert not cloud.network.calls[messages.NOTIFY.path]


@pytest.mark.parametrize('backend', BACKENDS)
def test_an_image_is_noticed_within_a_minute_without_notifications(
    start, backend
):
    cloud = start(backend)
    cloud.delivers_notifications = False
    assert all_see(cloud, cloud.nodes[0].upload(), 61)


def test_an_image_that_the_first_index_query_misses_is_noticed(start):
    cloud = start()
    with mock.patch.object(
        cloud.backend, 'scan_and_get', return_value=([[]], {})
    ):
        image = cloud.nodes[0].upload()
        assert not all_see(cloud, image, 2)
    assert all_see(cloud, image, 5)


@pytest.mark.parametrize(('is_announced', 'seconds'), [(True, 3), (False, 61)])
def test_a_retirement_takes_effect(start, is_announced, seconds):
    cloud = start()
    first, second, retired = cloud.nodes
    cloud.delivers_notifications = is_announced
    retirement.retire(first.api, retired.site, first.site, force=True)
    with pytest.raises(errors.SiteRetired):  # a request for image data
        second.agent.contacts.admission.check(
            Certificate(retired.site, retired.site, 1, 1 << 60)
        )
    assert cloud.clock.wait_for(retired.retired_marker.exists, seconds)
    assert cloud.clock.wait_for(
        lambda: second.agent.peer_table[retired.site].retired, 72
    )


def test_a_new_leader_takes_over(start):
    cloud = start(sites=1, nodes=2)
    leader, other = cloud.nodes
    assert leader.agent.contacts.heartbeat.is_leader()
    leader.kill()
    assert cloud.clock.wait_for(other.agent.contacts.heartbeat.is_leader, 95)


def test_site_records_are_read_from_the_backend_while_polls_fail(start):
    cloud = start()
    first, second, _ = cloud.nodes
    with mock.patch.object(
        cloud.backend, 'scan_and_get', side_effect=errors.BackendUnavailable
    ):
        membership.set_leaving(first.api, first.site, True)
        cloud.clock.run(3)
        records = second.agent.sync_service.record_cache.records
        assert membership.leaving(records.get('site', first.site))


def test_an_unreachable_site_is_reported_promptly(start):
    cloud = start()
    first, second, _ = cloud.nodes
    second.kill()
    peer = first.agent.peer_table[second.site]
    assert cloud.clock.wait_for(lambda: peer.reachable is False, 120)


def test_a_write_from_a_slower_clock_is_a_change(tmp_path):
    url = shared_url('riak', tmp_path)
    with contextlib.closing(open_backend(url)) as backend:
        paris, rennes = (
            RecordStore(backend, 'paris'),
            RecordStore(backend, 'r'),
        )
        paris.update('image', 'one', lambda present: {'name': 'x'})
        cursor = paris.replication.vector()
        assert len(list(paris.replication.changes({}))) == 1
        with mock.patch.object(
            time, 'time_ns', return_value=time.time_ns() - 5 * 10**9
        ):
            rennes.update('image', 'one', lambda present: {'min_ram': 1})
        assert len(list(paris.replication.changes(cursor))) == 1


@pytest.mark.parametrize('backend', ['redis', 'cockroachdb'])
def test_an_imported_record_is_a_change(tmp_path, backend):
    source = RecordStore(open_backend('memory://'), 'old')
    record = source.update('image', 'one', lambda present: {'name': 'x'})
    url = shared_url(backend, tmp_path)
    with contextlib.closing(open_backend(url)) as opened:
        store = RecordStore(opened, 'paris')
        cursor = store.replication.vector()
        assert not list(store.replication.changes({}))
        store.import_record(record)
        store.resend_if_covered(record)
        changes = store.replication.changes
        assert {each.id for each in changes(cursor)} == {'one'}
        assert not list(changes(cursor))
