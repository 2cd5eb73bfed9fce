# SPDX-License-Identifier: Apache-2.0
"""The agent's servers: connection limits, local worker pools and logging."""

import logging
import resource
import socket
import threading
import time

import httpx
import pytest

from glance_geo.core import errors
from glance_geo.core.status import AgentStatus, Rejections, ServerStatus
from glance_geo.replication.api.listeners import serve_local, serve_metrics
from glance_geo.replication.monitoring import metrics
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.limits import (
    TOO_MANY_CONNECTIONS,
    TOO_MANY_FROM_SITE,
    TOO_MANY_UNAUTHENTICATED,
    ConnectionLimiter,
    Limits,
    RejectionCounters,
    host_key,
)
from glance_geo.replication.rpc.local_client import LocalAgent
from tests.support.harness.polling import poll


class FakeConnection:
    def __init__(self, limiter, address='', client=''):
        self._limiter = limiter
        self.address, self.client = address, client or address
        self.busy, self.close_reason = False, None

    def abort(self, reason):
        self.close_reason = reason
        self._limiter.remove(self)


def test_the_oldest_unauthenticated_connection_per_address_is_closed():
    limiter = ConnectionLimiter(Limits(handshakes_per_address=2))
    connections = [FakeConnection(limiter, address) for address in 'aabaa']
    for connection in connections:
        limiter.add_unauthenticated(connection)
    assert [connection.close_reason for connection in connections] == [
        TOO_MANY_UNAUTHENTICATED,
        TOO_MANY_UNAUTHENTICATED,
        None,
        None,
        None,
    ]
    assert limiter.state().without_certificate == 3


def test_the_oldest_unauthenticated_connection_overall_is_closed():
    limiter = ConnectionLimiter(
        Limits(handshakes_per_address=2, connections=16)
    )
    connections = [FakeConnection(limiter, str(number)) for number in range(6)]
    for connection in connections:
        limiter.add_unauthenticated(connection)
    assert [connection.close_reason for connection in connections] == [
        TOO_MANY_UNAUTHENTICATED
    ] * 2 + [None] * 4


def test_the_site_limit_closes_only_idle_connections():
    limiter = ConnectionLimiter(Limits(connections_per_site=3))
    connections = [FakeConnection(limiter, 'a', 'nantes') for _ in range(3)]
    for connection in connections:
        assert limiter.admit_authenticated(connection)
    connections[0].busy = True
    assert limiter.admit_authenticated(FakeConnection(limiter, 'a', 'nantes'))
    assert [connection.close_reason for connection in connections] == [
        None,
        TOO_MANY_FROM_SITE,
        None,
    ]
    assert limiter.admit_authenticated(FakeConnection(limiter, 'a', 'rennes'))


def test_a_connection_is_rejected_if_all_of_its_site_are_busy():
    limiter = ConnectionLimiter(Limits(connections_per_site=3))
    connections = [FakeConnection(limiter, 'a', 'nantes') for _ in range(3)]
    for connection in connections:
        assert limiter.admit_authenticated(connection)
        connection.busy = True
    last = FakeConnection(limiter, 'a', 'nantes')
    assert (
        not limiter.admit_authenticated(last)
        and last.close_reason == TOO_MANY_FROM_SITE
    )
    assert not any(connection.close_reason for connection in connections)


def test_total_connections_are_limited():
    limiter = ConnectionLimiter(Limits(connections=2))
    busy, idle, more, refused = (
        FakeConnection(limiter, 'a', client) for client in 'wxyz'
    )
    busy.busy = more.busy = True
    assert limiter.admit_authenticated(busy) and limiter.admit_authenticated(
        idle
    )
    assert limiter.admit_authenticated(more)
    assert idle.close_reason == TOO_MANY_CONNECTIONS
    assert not limiter.admit_authenticated(refused)
    assert limiter.state().connections == 2


def test_p5_a_short_response_is_sent_in_one_write():
    """Each write costs one packet and one acknowledgement."""

    def application(environ, start_response):
        start_response('200 OK', [])
        return iter([b'some', b'thing'])

    serving = serve_metrics(application, ('127.0.0.1', 0), Limits())
    with socket.create_connection(serving.address) as sock:
        sock.sendall(b'GET / HTTP/1.1\r\nHost: x\r\n\r\n')
        assert sock.recv(4096).endswith(b'\r\n\r\nsomething')
    serving.stop()


@pytest.mark.parametrize(
    'address, counts_as',
    [
        ('192.0.2.1', '192.0.2.1'),
        ('::ffff:192.0.2.1', '192.0.2.1'),
        ('2001:db8:1:2:3::4', '2001:db8:1:2::/64'),
        ('fe80::1%eth0', 'fe80::/64'),
        ('', ''),
    ],
)
def test_the_addresses_of_one_host_count_as_one(address, counts_as):
    assert host_key(address) == counts_as


def test_p9_rejections_are_logged_when_they_begin_and_end(caplog):
    now = [1000.0]
    rejections = RejectionCounters('Connections to peers', lambda: now[0])
    with caplog.at_level(logging.INFO):
        for _ in range(100):
            rejections.note('192.0.2.1', 'no TLS handshake')
            rejections.log_ended()
            now[0] += 1
        assert len(caplog.records) == 1
        now[0] += 60
        rejections.log_ended()
        rejections.log_ended()
    begin, end = caplog.messages
    assert '192.0.2.1' in begin and 'no TLS handshake' in begin
    assert '100' in end and '99 s' in end
    (reported,) = rejections.state()
    assert reported.count == 100 and not reported.ongoing


def test_refusals_of_many_addresses_stay_bounded(caplog):
    rejections = RejectionCounters('Connections to peers', time.time)
    for number in range(10_000):
        rejections.note(f'192.0.{number // 256}.{number % 256}', 'silent')
    reported = rejections.state()
    assert (
        len(reported) <= 257 and sum(item.count for item in reported) == 10_000
    )
    assert len(caplog.records) <= 257


def test_p7_rejections_with_many_reasons_stay_bounded():
    rejections = RejectionCounters('Calls', time.time)
    for number in range(10_000):
        rejections.note('nantes', f'item {number} is malformed')
    reported = rejections.state()
    assert len(reported) < 300
    assert sum(item.count for item in reported) == 10_000
    rejections.note('brest', 'the request is malformed')
    assert {item.client for item in rejections.state()} == {'nantes', 'brest'}


@pytest.fixture
def local(tmp_path):
    """Start a local server clientse fetches block until the gate is opened."""
    gate, begun = threading.Event(), threading.Semaphore(0)

    def application(environ, start_response):
        if environ['PATH_INFO'] == '/fetch':
            begun.release()
            gate.wait(60)
        start_response('200 OK', [('content-type', 'x/y')])
        return [framing.pack({'is': environ['PATH_INFO']})]

    path = str(tmp_path / 'agent.sock')
    serving = serve_local(application, path, Limits(local_fetches=3))
    yield path, begun, gate
    gate.set()
    serving.stop()


def test_p3_reads_that_wait_for_other_sites_hold_up_no_other_call(local):
    path, begun, gate = local
    threads = [
        threading.Thread(target=LocalAgent(path).call, args=('/fetch', {}))
        for _ in range(10)
    ]
    for thread in threads:
        thread.start()
    for _ in range(3):
        assert begun.acquire(timeout=60)
    for call in ('/status', '/claim', '/audit', '/sync'):
        assert LocalAgent(path).call(call, {}) == {'is': call}
    gate.set()
    for thread in threads:
        thread.join()


def test_a_second_agent_is_refused(local):
    with pytest.raises(errors.ConfigurationInvalid, match='another agent'):
        serve_local(None, local[0])


STATUS = AgentStatus(
    'paris',
    servers={
        'peers': ServerStatus(rejected=[Rejections('nantes', 'too slow', 7)])
    },
)


def test_p9_metrics_are_served_despite_silent_connections():
    serving = serve_metrics(
        metrics.application(lambda: STATUS), ('127.0.0.1', 0)
    )
    silent = [socket.create_connection(serving.address) for _ in range(100)]
    text = httpx.get(
        f'http://127.0.0.1:{serving.address[1]}/metrics',
        trust_env=False,
        timeout=60,
    ).text
    assert (
        'glance_geo_server_rejections_total{client="nantes",'
        'reason="too slow",server="peers",site="paris"} 7.0'
    ) in text
    assert serving.state().connections < 50
    for item in silent:
        item.close()
    serving.stop()


def test_without_file_descriptors_the_server_waits_and_continues():
    """The server reports the problem once, and does not spin."""
    serving = serve_metrics(
        metrics.application(lambda: STATUS), ('127.0.0.1', 0)
    )
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with socket.socket() as client:
        # Only the standard streams fit, so it does not help the server if the
        # garbage collector closes a socket of an earlier test.
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
        try:
            client.connect(serving.address)
            (reported,) = poll(lambda: serving.state().rejected, 60, 0.01)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        client.sendall(b'GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n')
        assert client.recv(4096).startswith(b'HTTP/1.1 200')
    assert 'file descriptors' in reported.reason and reported.count < 1000
    serving.stop()
