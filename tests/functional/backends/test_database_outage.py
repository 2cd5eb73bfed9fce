# SPDX-License-Identifier: Apache-2.0
"""Upload, list, download and delete while one site cannot reach the database
that all sites share.

``pytest -s`` prints the response times that the manual states.
"""

import concurrent.futures
import contextlib
import time

import pytest

from tests.support.harness import tiers
from tests.support.servers import cockroach
from tests.support.sites import backend_labs
from tests.support.sites.labs import Client, geo_json, wait

pytestmark = pytest.mark.real_servers


@pytest.fixture(
    scope='module',
    params=tiers.variants(
        (
            'shared-redis',
            'sql',
            'sql-galera',
            'sql-postgresql',
            cockroach.NAME,
        ),
        ['shared-redis'],
    ),
)
def lab(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp('outage-lab')
    with backend_labs.running(request.param, directory) as deployment:
        yield deployment


def run_main_job(source, target, data):
    image = source.create(data=data)
    assert image in target.listed(id=image)
    assert target.read(image).content == data
    assert target.delete(image).status_code == 204
    assert source.read(image).status_code == 404


def send_together(requests):
    """Send requests concurrently; return their responses by name."""
    with concurrent.futures.ThreadPoolExecutor(len(requests)) as pool:
        futures = {name: pool.submit(send) for name, send in requests.items()}
    responses = {name: future.result() for name, future in futures.items()}
    for name, response in responses.items():
        seconds = response.elapsed.total_seconds()
        print(f'{name}: HTTP {response.status_code} after {seconds:.1f} s')
    return responses


def assert_unavailable(responses):
    statuses = {name: each.status_code for name, each in responses.items()}
    assert statuses == dict.fromkeys(responses, 503)
    assert all(each.headers['Retry-After'] for each in responses.values())


def test_agents_with_a_shared_database_send_no_records(lab, paris, rennes):
    run_main_job(paris, rennes, b'data')

    def reachable_peers():
        peers = geo_json(lab, 'paris', 'status')['peers']
        return [peer for peer in peers if peer['reachable']]

    # The agent at paris may have called rennes before that agent listened.
    (peer,) = wait(reachable_peers, 60)
    assert not peer['records_received']


@pytest.mark.parametrize(
    'fault', tiers.variants(['refused', 'silent'], ['refused'])
)
def test_a_site_without_its_database_returns_503_and_recovers(lab, fault, rng):
    paris, rennes = (Client(lab, site) for site in lab.sites)
    data, other = rng.randbytes(300_000), rng.randbytes(300_000)
    remote, doomed = paris.create(data=data), paris.create(data=b'x')
    local, queued = rennes.create(data=other), rennes.create()
    copied = rennes.create(data=data[::-1])
    assert paris.read(copied).content == data[::-1]

    with lab.database_disconnected(fault):
        assert_unavailable(
            send_together(
                {
                    'create': lambda: rennes.http.post('/v2/images', json={}),
                    'upload': lambda: rennes.upload(queued, data),
                    'list': lambda: rennes.http.get('/v2/images'),
                    'show': lambda: rennes.http.get(f'/v2/images/{local}'),
                    'download local': lambda: rennes.read(local),
                    'download remote': lambda: rennes.read(remote),
                    'delete': lambda: rennes.delete(doomed),
                    'geo API': lambda: rennes.http.get(
                        f'/v2/geo/images/{local}/replicas'
                    ),
                }
            )
        )
        # The connected site is not affected, unless only rennes has the data.
        run_main_job(paris, paris, other[::-1])
        assert paris.read(copied).content == data[::-1]
        responses = send_together({'at paris': lambda: paris.read(local)})
        assert responses['at paris'].status_code == 503
        missed = paris.create(data=other[1:], geo_policy='everywhere')

    healed = time.monotonic()
    wait(lambda: rennes.show(local), 60)
    print(f'first response {time.monotonic() - healed:.1f} s after the fault')
    wait(lambda: paris.read(local).content == other, 120)
    wait(lambda: backend_labs.has_replica(lab, 'rennes', missed), 120)
    print(f'replicated {time.monotonic() - healed:.1f} s after the fault')
    assert rennes.read(doomed).content == b'x'
    assert rennes.upload(queued, data).status_code == 204
    run_main_job(paris, rennes, rng.randbytes(300_000))
    run_main_job(rennes, paris, rng.randbytes(300_000))


def test_an_upload_that_loses_its_database_is_503(lab, rng):
    rennes = Client(lab, 'rennes')
    data, image = rng.randbytes(300_000), rennes.create()
    paris = Client(lab, 'paris')
    with contextlib.ExitStack() as outage:

        def body():
            yield data[:1000]
            wait(lambda: paris.show(image)['status'] == 'saving')
            outage.enter_context(lab.database_disconnected('refused'))
            yield data[1000:]

        assert_unavailable(
            send_together({'upload': lambda: rennes.upload(image, body())})
        )
    # Glance could not reset the status.
    assert paris.show(image)['status'] == 'saving'
    wait(lambda: rennes.show(image), 60)
    assert rennes.read(image).status_code == 204  # no data
    assert rennes.delete(image).status_code == 204
