# SPDX-License-Identifier: Apache-2.0
"""Three real sites on a Riak cluster of five nodes, through HTTP.

Requests for one image must not use index queries, which one hung node blocks.
Each site uses its own Riak node, and two nodes belong to no site.
"""

import collections
import contextlib
import uuid
from unittest import mock

import pytest
from geolab import databases
from geolab.tokens import project_id

from tests.support.riak.external import CONTROL, faulty_cluster
from tests.support.riak.model import Refused
from tests.support.sites.backend_labs import has_replica
from tests.support.sites.labs import Client, Lab, command, wait

pytestmark = pytest.mark.real_servers

NODES = {'paris': 0, 'rennes': 1, 'nantes': 3}
ADMIN = 'root:demo:admin'
DATA = b'image data' * 30_000
PLACEMENTS = (
    {},
    {'geo_policy': 'replicas', 'geo_replicas': '1'},
    {'geo_policy': 'on-demand', 'geo_zones': 'paris,rennes,nantes'},
)


@pytest.fixture(scope='module')
def riak():
    with faulty_cluster() as cluster:
        yield cluster


@pytest.fixture(scope='module')
def lab(riak, tmp_path_factory):
    def url(lab, metadata, site, sites):
        # The simulator reports its timeouts at once. A real timeout would only
        # mean that this process was not scheduled.
        return riak.url(NODES[site], options='' if CONTROL else 'timeout=30')

    deployment = Lab(tmp_path_factory.mktemp('riak') / 'lab')
    deployment.workers = 1
    with mock.patch.object(databases, 'url', url):
        deployment.up(list(NODES), metadata=riak.url(), cores=list(NODES))
    yield deployment
    deployment.down()


@pytest.fixture(autouse=True)
def _recovery(riak, lab):
    yield
    riak.recover()
    if not CONTROL:
        with riak.lock:
            riak.ring.hand_off()


@pytest.fixture
def ring(riak):
    if CONTROL:
        pytest.skip('needs the internals of the simulator')
    return riak.ring


@contextlib.contextmanager
def stopped_agents(lab):
    for site in lab.sites:
        lab.kill(site, 'agent')
    try:
        yield
    finally:
        for site in lab.sites:
            lab.start(site, 'agent')


def test_requests_for_one_image_make_no_index_query(lab, ring):
    """The agents are stopped, so that every query is one of glance-api."""
    owner, member = (
        Client(lab, 'paris'),
        Client(lab, 'rennes', 'bob:other:member'),
    )
    queries = {}

    @contextlib.contextmanager
    def counted(kind):
        with mock.patch.object(ring, 'coverage', wraps=ring.coverage) as query:
            yield
        queries[kind] = query.call_count

    def request(kind, client, method, path, **arguments):
        with counted(kind):
            response = client.http.request(
                method, f'/v2/images/{image}{path}', **arguments
            )
        assert response.is_success, (kind, response.text)

    with stopped_agents(lab):
        with counted('create'):
            image = owner.create(geo_policy='sites', geo_sites='paris,rennes')
        with counted('upload'):
            assert owner.upload(image, DATA).status_code == 204
        with counted('update'):
            owner.set(image, name='new', geo_policy='everywhere')
        request('show', owner, 'GET', '')
        request('download', owner, 'GET', '/file')
        request('add tag', owner, 'PUT', '/tags/one')
        request('remove tag', owner, 'DELETE', '/tags/one')
        sharing = {'member': project_id('other')}
        path = f'/members/{sharing["member"]}'
        request('add member', owner, 'POST', '/members', json=sharing)
        request('accept', member, 'PUT', path, json={'status': 'accepted'})
        request('list members', owner, 'GET', '/members')
        request('remove member', owner, 'DELETE', path)
        request('add member again', owner, 'POST', '/members', json=sharing)
        admin = Client(lab, 'paris', ADMIN)
        request('deactivate', admin, 'POST', '/actions/deactivate')
        request('reactivate', admin, 'POST', '/actions/reactivate')
        with counted('replicas'):
            path = f'/v2/geo/images/{image}/replicas'
            assert admin.http.get(path).status_code == 200
        request('delete', Client(lab, 'rennes'), 'DELETE', '')
        image = owner.create()
        request(
            'stage',
            owner,
            'PUT',
            '/stage',
            content=DATA,
            headers={'Content-Type': 'application/octet-stream'},
        )
        with counted('import'):
            response = owner.http.post(
                f'/v2/images/{image}/import',
                json={'method': {'name': 'glance-direct'}},
            )
            assert response.status_code == 202, response.text
            owner.wait_active(image)
        with counted('list'):
            assert owner.listed()
    assert queries.pop('list')
    assert queries == dict.fromkeys(queries, 0)


def main_job(lab, rng, images, source='paris', target='rennes'):
    """Upload images at one site; list, download and delete them at another.

    :param images: the IDs to use
    :returns: the count of each (step, HTTP status)
    """
    here, there = Client(lab, source), Client(lab, target)
    results = collections.Counter()

    def step(name, response):
        results[name, response.status_code] += 1
        return response.is_success

    for number, image in enumerate(images):
        data = DATA + rng.randbytes(100_000)
        values = {
            'id': image,
            'disk_format': 'raw',
            'container_format': 'bare',
            **PLACEMENTS[number % len(PLACEMENTS)],
        }
        step('list', there.http.get('/v2/images'))
        if not step('create', here.http.post('/v2/images', json=values)):
            continue
        step('upload', here.upload(image, data))
        if step('download', response := there.read(image)):
            assert response.content == data
        step('replicas', there.http.get(f'/v2/geo/images/{image}/replicas'))
        step('delete', there.delete(image))
    return results


def new_ids(rng, count):
    return [
        str(uuid.UUID(bytes=rng.randbytes(16), version=4))
        for _ in range(count)
    ]


def successes(count):
    """Return the results of ``main_job``, except lists, without failures."""
    steps = {
        'create': 201,
        'upload': 204,
        'download': 200,
        'replicas': 200,
        'delete': 204,
    }
    return dict.fromkeys(steps.items(), count)


def pop_lists(results):
    return {
        status: results.pop((name, status))
        for name, status in list(results)
        if name == 'list'
    }


def has_quorum(ring, node, image):
    """Return True if a node reaches two primaries of an image's record."""
    at = b'glance_geo', b'glance_geo', f'image/{image}'.encode()
    return sum(is_primary for *_, is_primary in ring._replicas(node, at)) > 1


def test_main_job_with_a_killed_node(lab, riak, rng):
    riak.kill(2)
    results = main_job(lab, rng, new_ids(rng, 6))
    assert results == {('list', 200): 6, **successes(6)}


def test_main_job_with_a_hung_node(lab, riak, rng):
    """Every index query fails, so the agents cannot need one either."""
    riak.hang(2)
    results = main_job(lab, rng, new_ids(rng, 6))
    # A real cluster marks the node as down after a minute.
    assert pop_lists(results).keys() <= ({200, 503} if CONTROL else {503})
    assert results == successes(6)


def test_main_job_on_the_larger_side_of_a_partition(lab, riak, rng):
    images = new_ids(rng, 20)
    riak.partition(3, 4)
    results = main_job(lab, rng, images)
    usable = (
        results['create', 201]
        if CONTROL
        else sum(has_quorum(riak.ring, NODES['paris'], id) for id in images)
    )
    assert pop_lists(results).keys() <= {200, 503}
    assert results == {('create', 503): 20 - usable, **successes(usable)}


def test_agents_replicate_past_an_unavailable_record(lab, ring, rng):
    """The watcher at rennes skips one image, and returns to it later."""
    paris = Client(lab, 'paris')

    skipped, other = sorted(new_ids(rng, 2))
    get = ring.get

    def get_except_skipped(node, at, *quorum):
        if node == NODES['rennes'] and at[2] == f'image/{skipped}'.encode():
            raise Refused('{pr_val_unsatisfied,2,1}')
        return get(node, at, *quorum)

    with mock.patch.object(ring, 'get', get_except_skipped):
        for image in (skipped, other):
            paris.create(id=image, data=DATA, geo_policy='everywhere')
        wait(lambda: has_replica(lab, 'rennes', other), 120)
        assert not has_replica(lab, 'rennes', skipped)
    wait(lambda: has_replica(lab, 'rennes', skipped), 120)


def test_restored_image_is_downloaded_with_a_hung_node(lab, riak, rng):
    """Its data is stored under the ID of the deleted image."""
    paris, rennes = Client(lab, 'paris'), Client(lab, 'rennes')
    data = rng.randbytes(100_000)
    deleted = paris.create(name='restored', data=data)
    assert rennes.delete(deleted).status_code == 204
    command(lab, 'paris', 'glance-geo', 'trash', 'restore', deleted)
    (image,) = wait(lambda: rennes.listed(name='restored'))
    assert image != deleted
    riak.hang(2)
    assert rennes.read(image).content == data
