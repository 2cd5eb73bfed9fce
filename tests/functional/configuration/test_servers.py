# SPDX-License-Identifier: Apache-2.0
"""The samples in ``etc`` work, each under its server, with the Glance of this
environment. ``tests/releases`` runs this with every release."""

import contextlib
import http.client
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import httpx
import pytest

from tests.support.sites import wsgi_servers
from tests.support.sites.labs import Client, command, serve, wait

pytestmark = [pytest.mark.real_servers, pytest.mark.long]

MIB = 1 << 20
_DEADLINE = 300


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(
        tmp_path_factory.mktemp('lab'), ['paris', 'rennes'], apis=['rennes']
    )


@pytest.fixture(scope='module', params=wsgi_servers.ALL)
def kept(request, lab):
    wsgi_server = wsgi_servers.Server(request.param, lab, 'paris')
    yield wsgi_server
    wsgi_server.kill()


@pytest.fixture
def server(kept):
    """The server of paris, restarted if the previous test stopped it."""
    if not kept.pids():
        kept.start()
    return kept


@pytest.fixture
def paris(lab, server):
    return Client(lab, 'paris')


def test_p2_uploads_are_read_locally_and_remotely(paris, rennes, rng):
    for writer, reader in ((paris, paris), (paris, rennes), (rennes, paris)):
        data = rng.randbytes(9 * MIB + 1)
        image = writer.create(data=data)
        reader.wait_active(image)
        part = reader.read(image, Range='bytes=5000000-5999999')
        assert part.status_code == 206
        assert part.content == data[5_000_000:6_000_000]
        assert reader.read(image).content == data


def test_a_cinder_style_upload_may_pause(server, paris, rng):
    parts = [rng.randbytes(size) for size in (4 * MIB, 4 * MIB, 1234567)]

    def slowly():
        yield parts[0]
        # Longer than every server's default timeout but Apache's.
        time.sleep(15)
        yield from parts[1:]

    image = paris.create()
    if server.kind is wsgi_servers.debians_uwsgi:
        # The guide documents what Debian's file lacks. No partial data is
        # stored.
        with contextlib.suppress(httpx.TransportError):
            assert paris.upload(image, slowly()).is_error
        wait(lambda: paris.show(image)['status'] == 'queued', _DEADLINE)
        assert paris.upload(image, b''.join(parts)).status_code == 204
    else:
        assert paris.upload(image, slowly()).status_code == 204
    assert paris.read(image).content == b''.join(parts)


def test_an_image_is_imported(paris, rng):
    data = rng.randbytes(3 * MIB)
    image = paris.staged(data)
    paris.import_into(image, ['geo'])
    assert paris.read(image).content == data


def test_p1_all_workers_write_at_once(server, paris, rennes, rng):
    """Workers that inherited their parent's connection or counters would lose
    writes, and green threads that wait for each other would hang.
    """
    name = f'at once under {server.kind.__name__}'
    contents = [rng.randbytes(50_000) for _ in range(48)]
    with ThreadPoolExecutor(16) as pool:
        images = list(
            pool.map(lambda data: paris.create(name, data), contents)
        )
    listed = paris.listed(name=name, limit=100)
    assert listed.keys() == set(images)
    wait(lambda: rennes.listed(name=name, limit=100) == listed, _DEADLINE)
    assert [paris.read(image).content for image in images] == contents


def test_a_slow_reader_blocks_no_requests_and_gets_all_data(
    lab, paris, rennes, rng
):
    data = rng.randbytes(24 * MIB)
    image = rennes.create(data=data)
    paris.wait_active(image)
    address = urlsplit(lab.sites['paris']['endpoint']).netloc
    with contextlib.closing(http.client.HTTPConnection(address)) as slow:
        slow.request(
            'GET', f'/v2/images/{image}/file', None, dict(paris.http.headers)
        )
        answer = slow.getresponse()
        head = answer.read(1000)
        for _ in range(4):  # so that each worker probably gets a request
            assert paris.read(paris.create(data=b'other')).content == b'other'
        assert head + answer.read() == data


def test_p1_a_reload_loses_nothing(server, paris, rennes):
    if server.kind is wsgi_servers.debians_uwsgi:
        pytest.skip('this file says exit-on-reload')
    before, old = paris.create(data=b'before'), server.pids()
    server.reload()
    wait(lambda: server.pids() & old == {server.process.pid}, _DEADLINE)
    wait(server.responds, _DEADLINE)
    after = paris.create(data=b'after')
    for site in (paris, rennes):
        site.wait_active(after)
        assert site.read(before).content == b'before'
        assert site.read(after).content == b'after'


def test_p1_sigterm_in_an_upload_leaves_all_or_nothing(
    lab, server, paris, rng
):
    data, terminated = rng.randbytes(8 * MIB), threading.Event()
    before, image = paris.create(data=b'before'), paris.create()

    def in_two_parts():
        yield data[: 5 * MIB]
        terminated.wait(_DEADLINE)
        yield data[5 * MIB :]

    def upload():
        length = {'Content-Length': str(len(data))}
        with contextlib.suppress(httpx.TransportError):
            return paris.upload(image, in_two_parts(), **length).is_success

    with ThreadPoolExecutor(1) as pool:
        acknowledged = pool.submit(upload)
        wait(lambda: paris.show(image)['status'] == 'saving', _DEADLINE)
        server.terminate()
        terminated.set()
    wait(lambda: not server.pids(), _DEADLINE, 'it does not end')
    server.start()
    assert paris.read(before).content == b'before'
    if acknowledged.result() or paris.show(image)['status'] == 'active':
        assert paris.read(image).content == data
    else:
        assert paris.read(image).status_code == 204
    command(lab, 'paris', 'glance-geo', 'store', 'check')


def test_a_failed_server_start_logs_the_reason(lab, kept):
    kept.kill()
    conf = lab.directory / 'paris/etc/glance-api.conf'
    original = conf.read_text()
    conf.write_text(original.replace('sqlite:', 'sqlit:'))
    kept.log.write_text('')
    try:
        kept.spawn()
        wait(lambda: "scheme 'sqlit'" in kept.log.read_text(), _DEADLINE)
        assert not kept.responds()
        if kept.kind not in (
            wsgi_servers.mod_wsgi,
            wsgi_servers.debians_uwsgi,
        ):
            wait(lambda: not kept.pids(), _DEADLINE, 'it does not end')
    finally:
        kept.kill()
        conf.write_text(original)
