# SPDX-License-Identifier: Apache-2.0
"""Agents rarely read a backend that all sites share, and still notice changes.

The agents run in simulated time, on real backend servers.
"""

import collections
import contextlib
import time
from unittest import mock

import pytest

from glance_geo.assembly import metadata
from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Trait
from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import membership
from glance_geo.replication.rpc import messages
from tests.support.cloud.replicas import holders
from tests.support.harness import tiers
from tests.support.servers import cockroach, metadata_backends

BACKENDS = ('riak', 'redis', cockroach.NAME)
# The systemd watchdog requests the status at this interval, in seconds.
_WATCHDOG = 45
_READS = ('get_many', 'get_confirmed', 'get_available', 'propagate')
_INDEX_QUERIES = ('scan_and_get', 'indexes', 'entries', 'postings')
_OTHERS = ('put', 'delete', 'last_number', 'read_state')


def shared_url(backend, directory):
    url = metadata_backends.url(backend, directory)
    return f'{url}&shared=true' if backend == 'redis' else url


@pytest.fixture
def start(make_cloud, tmp_path):
    """Return a function that starts a cloud and waits until it is idle."""

    def start_cloud(*names, backend='riak'):
        url = shared_url(backend, tmp_path)
        cloud = make_cloud(*names, metadata_backend=url)
        cloud.sleep(60)
        return cloud

    return start_cloud


def agent_backend(node):
    return metadata.records(node.agent_program.conf).backend


@contextlib.contextmanager
def counted_requests(*nodes):
    """Yield a counter of the agents' backend requests, by (node, method).

    Riak needs one request for each key and index range. The other backends
    need one for each call.
    """
    requests, running = collections.Counter(), []

    def count(node, name):
        backend = agent_backend(node)
        method = getattr(backend, name)
        is_split = Trait.SIBLINGS in backend.traits and (
            name in (*_READS, 'scan_and_get')
        )

        def call(*arguments, **options):
            if not running:  # Some of the methods call each other.
                requests[node, name] += len(arguments[0]) if is_split else 1
            running.append(name)
            try:
                return method(*arguments, **options)
            finally:
                running.pop()

        return mock.patch.object(backend, name, call)

    with contextlib.ExitStack() as stack:
        for node in nodes:
            for name in (*_READS, *_INDEX_QUERIES, *_OTHERS):
                if hasattr(agent_backend(node), name):
                    stack.enter_context(count(node, name))
        yield requests


def upload(node):
    return node.images.create(b'data', geo_policy='everywhere')


def wait_until_placed(cloud, image, seconds):
    sites = {node.site for node in cloud}
    cloud.wait_for(
        lambda: {node.site for node in holders(cloud, image)} == sites, seconds
    )


@pytest.mark.parametrize(
    ('backend', 'sites'),
    tiers.variants(
        [(backend, sites) for backend in BACKENDS for sites in (3, 16)],
        [('riak', 3), ('redis', 3)],
    ),
)
def test_an_idle_agent_makes_few_requests(start, backend, sites):
    cloud = start(*(f'site{n}' for n in range(sites)), backend=backend)
    first, *_ = cloud
    wait_until_placed(cloud, upload(first), 45)
    # New sites publish their network coordinates in the first half of every
    # ten minutes. Count in the second half.
    cloud.sleep(330)
    with counted_requests(*cloud) as requests:
        for _ in range(4):
            for node in cloud:
                node.status()
            cloud.sleep(_WATCHDOG)
    minutes = 4 * _WATCHDOG / 60
    for node in cloud:
        total = sum(n for (each, _), n in requests.items() if each is node)
        assert 0 < total <= 30 * minutes, requests
        queries = sum(requests[node, name] for name in _INDEX_QUERIES)
        assert queries <= 2 * minutes, requests


def test_an_upload_to_three_sites_needs_few_requests(start):
    cloud = start()
    paris, *_ = cloud
    with counted_requests(*cloud) as idle:
        cloud.sleep(30)
    with counted_requests(*cloud) as requests:
        image = upload(paris)
        cloud.sleep(30)
    assert holders(cloud, image) == [*cloud]
    assert requests.total() - idle.total() <= 100, requests


def test_garbage_collection_does_not_read_every_image(start):
    cloud = start('paris')
    (paris,) = cloud
    for _ in range(40):
        paris.images.create(b'data')
    cloud.sleep(600)
    with counted_requests(paris) as requests:
        cloud.sleep(600)
    assert requests.total() <= 30 * 10, requests


@pytest.mark.parametrize(
    'backend', tiers.variants(BACKENDS, ['riak', 'redis'])
)
def test_all_sites_notice_an_image_within_seconds(start, backend):
    cloud = start(
        'paris/a', 'paris/b', 'rennes/a', 'rennes/b', backend=backend
    )
    *_, leader, uploader = cloud
    image = upload(uploader)
    wait_until_placed(cloud, image, 5)
    cloud.wait_for(lambda: leader.has(image), 3)
    # The notifications do not circulate.
    cloud.sleep(15)
    for node in cloud:
        node.requests.clear()
    cloud.sleep(20)
    assert not any(messages.NOTIFY.path in node.requests for node in cloud)


@pytest.mark.parametrize('backend', BACKENDS)
def test_an_image_is_noticed_within_a_minute_without_notifications(
    start, backend
):
    cloud = start(backend=backend)
    paris, *_ = cloud
    paris.lose_notifications()
    wait_until_placed(cloud, upload(paris), 65)


def test_an_image_that_the_first_index_query_misses_is_noticed(start):
    cloud = start('paris', 'rennes')
    paris, rennes = cloud
    with mock.patch.object(
        agent_backend(rennes), 'scan_and_get', return_value=([[]], {})
    ):
        image = upload(paris)
        cloud.sleep(2)
        assert not rennes.has(image)
    wait_until_placed(cloud, image, 6)


@pytest.mark.parametrize(('is_announced', 'seconds'), [(True, 3), (False, 61)])
def test_a_retirement_takes_effect(start, is_announced, seconds):
    cloud = start()
    paris, rennes, nantes = cloud
    if not is_announced:
        paris.lose_notifications()
    paris.run('site', 'retire', 'nantes', '--force')
    with pytest.raises(errors.SiteRetired):  # a request for image data
        rennes.agent.contacts.admission.check(
            nantes.agent_program.credentials.certificate
        )
    cloud.wait_for(lambda: any(nantes.directory.glob('*retired*')), seconds)
    cloud.wait_for(lambda: rennes.status().retired == ['nantes'], 72)


def test_a_new_leader_takes_over(start):
    cloud = start('paris/a', 'paris/b')
    leader, other = cloud
    assert other.status().nodes[leader.name].state == 'leader'
    leader.kill()
    cloud.wait_for(
        lambda: other.status().nodes[other.name].state == 'leader', 95
    )


def test_site_records_are_read_from_the_backend_while_polls_fail(start):
    cloud = start('paris', 'rennes')
    paris, rennes = cloud
    with mock.patch.object(
        agent_backend(rennes),
        'scan_and_get',
        side_effect=errors.BackendUnavailable,
    ):
        paris.api.program.run(
            membership.set_leaving, paris.records, 'paris', True
        )
        cloud.sleep(3)
        records = rennes.agent.sync_service.record_cache.records
        assert membership.leaving(records.get('site', 'paris'))


def test_an_unreachable_site_is_reported_promptly(start):
    cloud = start('paris', 'rennes')
    paris, rennes = cloud
    rennes.kill()
    cloud.wait_for(
        lambda: [peer.reachable for peer in paris.status().peers] == [False]
    )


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


@pytest.mark.parametrize('backend', ['redis', cockroach.NAME])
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
