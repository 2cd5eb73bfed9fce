# SPDX-License-Identifier: Apache-2.0
"""Downloads that wait for a link leave threads of a real glance-api free."""

from concurrent.futures import ThreadPoolExecutor, as_completed
from itertools import islice

import httpx
import pytest

from tests.support.servers import kubo
from tests.support.sites.labs import Client, Stores, serve, wait

pytestmark = pytest.mark.real_servers

MIB = 1 << 20
# The lab's glance-api has one process with eight threads.
THREADS = 8
# The downloads that may stall at a time.
LIMIT = 4
DEADLINE = 100


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'),
        ['paris', 'rennes'],
        # No download of these tests may end because of the timeout.
        extra=[
            '[glance_geo]',
            'read_stall_timeout = 600',
            f'transfer_rate = {MIB}',
        ],
    )


@pytest.fixture
def pool(lab):
    with ThreadPoolExecutor(30) as threads:
        yield threads
        lab.heal()


def replicated(paris, rennes, data):
    image = paris.create(data=data)
    rennes.wait_active(image)
    return image


def assert_local_requests_work(rennes):
    assert rennes.http.get('/healthcheck').status_code == 200
    assert rennes.listed()
    assert rennes.read(rennes.create(data=b'local')).content == b'local'


def test_a_burst_over_a_slow_link_gets_no_errors(paris, rennes, pool, rng):
    data = rng.randbytes(8 * MIB)
    image = replicated(paris, rennes, data)
    assert all(r.content == data for r in pool.map(rennes.read, [image] * 30))


def test_p3_downloads_that_start_in_an_outage(lab, paris, rennes, pool, rng):
    contents = [rng.randbytes(50_000) for _ in range(5)]
    images = {replicated(paris, rennes, data): data for data in contents}
    lab.cut('paris', 'rennes')
    reads = {pool.submit(rennes.read, i): i for i in [*images] * 6}
    finished = as_completed(reads, DEADLINE)
    for read in islice(finished, len(reads) - LIMIT):
        assert read.result().status_code == 503
        assert 'no site that has the data responds' in read.result().text
    assert_local_requests_work(rennes)
    lab.heal()
    for read in finished:
        assert read.result().content == images[reads[read]]


def test_p3_downloads_that_an_outage_interrupts(lab, paris, rennes, pool, rng):
    data, begun = rng.randbytes(10 * MIB), []
    image = replicated(paris, rennes, data)

    def download():
        with rennes.http.stream('GET', f'/v2/images/{image}/file') as response:
            begun.append(response.status_code)
            return response.read()

    reads = [pool.submit(download) for _ in range(THREADS)]
    wait(lambda: begun == [200] * THREADS, DEADLINE)
    lab.cut('paris', 'rennes')
    finished = as_completed(reads, DEADLINE)
    for read in islice(finished, THREADS - LIMIT):
        assert isinstance(read.exception(), httpx.TransportError)
    assert_local_requests_work(rennes)
    lab.heal()
    assert all(read.result() == data for read in finished)


@pytest.fixture
def ipfs_lab(tmp_path):
    kubo.skip_if_unavailable()
    stores = Stores(('swarm',), ipfs_timeout=600.0)
    yield from serve(tmp_path, ['paris', 'rennes'], stores=stores)


@pytest.mark.long
def test_p3_downloads_from_an_ipfs_node_without_peers(ipfs_lab, rng):
    paris, rennes = Client(ipfs_lab, 'paris'), Client(ipfs_lab, 'rennes')
    image = replicated(paris, rennes, rng.randbytes(3 * MIB))
    ipfs_lab.kill('paris', 'ipfs')
    with ThreadPoolExecutor(12) as pool:
        reads = [pool.submit(rennes.read, image) for _ in range(12)]
        try:
            for read in islice(as_completed(reads, DEADLINE), 12 - LIMIT):
                assert read.result().status_code == 503
            assert_local_requests_work(rennes)
        finally:
            ipfs_lab.kill('rennes', 'glance-api')  # ends the waiting reads
