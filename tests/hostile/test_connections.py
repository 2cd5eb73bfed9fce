# SPDX-License-Identifier: Apache-2.0
"""Connections that are silent, half open, trickling, or never read."""

import threading
import time

import pytest

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.rpc.connection import (
    HANDSHAKE,
    SLOW_READER,
    SLOW_REQUEST,
    TOO_MANY_REQUESTS,
)
from glance_geo.replication.rpc.limits import (
    TOO_MANY_FROM_SITE,
    Limits,
    MinimumRatePolicy,
)
from tests.hostile import malicious_clients
from tests.support.agents import IMAGE, data_of, read, wait

pytestmark = pytest.mark.system

# Short limits, so that stalled connections are closed quickly.
SHORT = Limits(
    handshake_timeout=0.3,
    request_timeout=0.3,
    pace=MinimumRatePolicy(grace=0.3, min_rate=200_000),
)


def names_of(site, manifest):
    view = site.store.view([IMAGE], manifest)
    return [
        extent.name
        for ref in view.manifest().segments
        for extent in view.segment(ref)
        if extent.name
    ]


def attack_of(name, victim):
    """Return a function that opens one hostile connection."""
    if name != 'bits':
        return getattr(malicious_clients, name)
    manifest = shown_manifest(victim)
    names = names_of(victim, manifest) * 4
    return lambda site, port: malicious_clients.bits(
        site, port, manifest, names
    )


def much_metadata(site, rng):
    """Create more metadata than the network buffers can hold."""
    for number in range(100):
        site.records.create(
            'image',
            f'{number:08}{IMAGE[8:]}',
            lambda present: {
                'prop:text': {
                    'value': rng.randbytes(30_000).hex(),
                    'removed': False,
                }
            },
        )


def shown_manifest(site):
    (ref,) = site.store.refs.all()
    return ref.manifest


def assert_progress(victim, honest, data, manifest, number):
    """Assert that sync and reads work at the victim and the honest site."""
    victim.records.update(
        'image', IMAGE, lambda present: {'name': f'by paris {number}'}
    )
    victim.agent.sync_service.written()
    wait(
        lambda: (
            resolved_values(honest.records.get('image', IMAGE))['name']
            == f'by paris {number}'
        )
    )
    honest.records.update(
        'image', IMAGE, lambda present: {'name': f'by rennes {number}'}
    )
    honest.agent.sync_service.written()
    wait(
        lambda: (
            resolved_values(victim.records.get('image', IMAGE))['name']
            == f'by rennes {number}'
        )
    )
    assert read(victim, manifest) == data
    start = number * 1_000_000
    assert (
        read(honest, manifest, start=start, length=100_000)
        == data[start : start + 100_000]
    )


@pytest.mark.parametrize(
    'name, count',
    [
        ('silent', 500),
        ('half_handshake', 200),
        ('idle', 60),
        ('header', 50),
        ('body', 50),
        ('bits', 50),
        ('records', 50),
    ],
)
def test_p6_honest_sites_progress_during_an_attack(
    sites, opened, name, count, rng
):
    victim, honest, hostile = sites
    data = data_of(6_000_000)
    manifest = victim.create(data)
    if name == 'records':
        much_metadata(victim, rng)
    wait(lambda: honest.records.get('image', IMAGE))
    attack = attack_of(name, victim)
    attackers = []
    for number in range(count):
        attackers.append(opened(attack(hostile, victim.port)))
        if number == count // 2:
            assert_progress(victim, honest, data, manifest, 1)
    assert_progress(victim, honest, data, manifest, 2)
    # The sites made progress while the attack was still running.
    assert any(map(malicious_clients.is_connected, attackers))
    assert victim.serving.state().connections < 100


@pytest.mark.parametrize(
    'name, drips, who, why',
    [
        ('silent', False, '127.0.0.1', HANDSHAKE),
        ('half_handshake', False, '127.0.0.1', HANDSHAKE),
        ('half_handshake', True, '127.0.0.1', HANDSHAKE),
        ('plain', False, '127.0.0.1', 'TLS: HTTP_REQUEST'),
        ('body', False, 'nantes', SLOW_REQUEST),
        ('body', True, 'nantes', SLOW_REQUEST),
        ('bits', False, 'nantes', SLOW_READER),
        ('bits', True, 'nantes', SLOW_READER),
    ],
)
def test_stalled_connection_is_closed(make, opened, name, drips, who, why):
    victim, hostile = make('paris', SHORT), make('nantes')
    victim.serve()
    victim.connect([])
    victim.create(data_of(6_000_000))
    connected = opened(attack_of(name, victim)(hostile, victim.port))
    dripper = drips and malicious_clients.Dripper(connected, name == 'bits')
    wait(lambda: why in victim.refused(who))
    wait(lambda: not malicious_clients.is_connected(connected))
    if dripper:
        dripper.stop()
    wait(lambda: victim.serving.state().connections == 0)
    # The handler thread may not have noticed yet.
    wait(
        lambda: (
            not any(
                pool.running + pool.waiting
                for pool in victim.serving.state().thread_pools.values()
            )
        )
    )


@pytest.mark.parametrize('name', ['idle', 'header'])
def test_unfinished_header_is_closed_after_the_idle_timeout(
    make, opened, name, monkeypatch
):
    monkeypatch.setattr(
        'glance_geo.replication.api.listeners.IDLE_SECONDS', 0.1
    )
    victim, hostile = make('paris', SHORT), make('nantes')
    victim.serve(timeout=0.3)
    victim.connect([])
    connected = opened(attack_of(name, victim)(hostile, victim.port))
    dripper = name == 'header' and malicious_clients.Dripper(connected)
    wait(lambda: not malicious_clients.is_connected(connected))
    if dripper:
        dripper.stop()


def test_p6_a_link_that_becomes_slow_is_no_slow_reader(make, opened):
    """Data that the kernel buffered while the link was fast drains slowly."""
    pace = MinimumRatePolicy(grace=0.5, min_rate=100_000)
    victim, honest = make('paris', Limits(pace=pace)), make('nantes')
    victim.serve()
    victim.connect([])
    victim.create(data_of(6_000_000))
    connected = opened(attack_of('bits', victim)(honest, victim.port))
    for size, seconds, count in ((100_000, 0.01, 50), (8_000, 0.02, 120)):
        for _ in range(count):
            left = size
            while left > 0:
                got = len(connected.recv(min(left, 16_000)))
                assert got, 'it was cut off'
                left -= got
            time.sleep(seconds)
    assert not victim.refused('nantes')


def test_p9_client_that_disconnects_is_not_reported(make):
    victim, other = make('paris', SHORT), make('nantes')
    victim.serve()
    victim.connect([])
    victim.create(data_of(6_000_000))
    left = threading.Event()
    view = victim.store.view

    def after_it_left(*arguments):
        assert left.wait(60)
        return view(*arguments)

    attack = attack_of('bits', victim)
    victim.store.view = after_it_left
    connected = attack(other, victim.port)
    wait(lambda: victim.serving.state().thread_pools['data'].running)
    connected.close()
    wait(lambda: victim.serving.state().connections == 0)
    left.set()
    wait(lambda: not victim.serving.state().thread_pools['data'].running)
    # A slow reader that follows is the first recorded rejection.
    slow = attack(other, victim.port)
    wait(lambda: not malicious_clients.is_connected(slow))
    (rejection,) = victim.serving.state().rejected
    assert rejection.count == 1
    slow.close()


def test_connections_per_site_are_limited(make, opened):
    victim, hostile = (
        make('paris', Limits(connections_per_site=4)),
        make('nantes'),
    )
    victim.serve()
    victim.connect([])
    first = [
        opened(malicious_clients.body(hostile, victim.port)) for _ in range(4)
    ]
    # All four connections are busy, so the fifth is rejected.
    wait(
        lambda: (
            victim.serving.state().thread_pools is not None
            and victim.serving.state().connections == 4
        )
    )
    opened(malicious_clients.body(hostile, victim.port))
    wait(lambda: TOO_MANY_FROM_SITE in victim.refused('nantes'))
    assert all(map(malicious_clients.is_connected, first))


def test_requests_per_site_are_limited(make, opened):
    """Only the thread pool that the site saturates rejects its requests."""
    victim, hostile = (
        make('paris', Limits(rpc_requests_per_site=3)),
        make('nantes'),
    )
    victim.serve()
    victim.connect([])
    hostile.connect([victim])
    victim.create(data_of(6_000_000))
    attack = attack_of('bits', victim)
    for _ in range(4):
        opened(attack(hostile, victim.port))
    wait(lambda: TOO_MANY_REQUESTS in victim.refused('nantes'))
    peer = hostile.agent.peers['paris']
    with pytest.raises(errors.Unreachable, match='503'):
        with peer.chunks(IMAGE, bytes(32), [bytes(32)]) as frames:
            list(frames)
    peer.notify()


def test_a_call_that_takes_long_leaves_threads_to_other_sites(sites, opened):
    """One site sends as many slow requests as it may."""
    victim, honest, hostile = sites
    gate, running = threading.Event(), threading.Semaphore(0)
    honest_indexes = victim.records.audit.kind_indexes

    def slow():
        running.release()
        gate.wait(60)
        return honest_indexes()

    victim.records.audit.kind_indexes = slow
    for _ in range(12):
        opened(malicious_clients.digests(hostile, victim.port))
    for _ in range(victim.limits.metadata_threads // 2):
        assert running.acquire(timeout=60)
    victim.records.create('image', IMAGE, lambda present: {'name': 'x'})
    victim.agent.sync_service.written()
    wait(lambda: honest.records.get('image', IMAGE))
    gate.set()
