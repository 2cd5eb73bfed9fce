# SPDX-License-Identifier: Apache-2.0
"""Responses that trickle, never end, or are decompression bombs."""

import contextlib
import ssl
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.core.records.stability_rounds import Round
from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.limits import MinimumRatePolicy
from glance_geo.replication.rpc.messages import BlockRequest, DigestRequest
from tests.support.agents.lease_requests import request_lease
from tests.support.agents.peers import direct_client
from tests.support.attacks import malicious_servers
from tests.support.attacks.malicious_clients import tls_context
from tests.support.image_data.chunks import IMAGE

pytestmark = pytest.mark.hostile

NAME = bytes(32)
# Short limits, so that slow and endless responses time out quickly.
SHORT = MinimumRatePolicy(grace=0.3, min_rate=5000, limit=1.5)
_TIMEOUT = 0.5
# For responses that must be rejected for their content, not for their pace.
_LONG_LIMITS = {'timeout': 30, 'pace': MinimumRatePolicy()}
# Above the response size limit, and below the expanded size of a bomb.
_MEMORY = 48 << 20


def consume(context):
    with context as frames:
        for _ in frames:
            pass


CALLS = {
    'hint': lambda peer: peer.notify(),
    'records': lambda peer: consume(peer.records({'x': 1})),
    'states': lambda peer: consume(peer.states([f'image/{IMAGE}'])),
    'digest': lambda peer: peer.digest(DigestRequest()),
    'round': lambda peer: peer.round(Round(1, 'rennes')),
    'block': lambda peer: peer.block(BlockRequest(IMAGE, NAME, 0)),
    'leases': lambda peer: request_lease(peer, IMAGE, NAME),
    'standing': lambda peer: peer.get_site_status(),
    'claim_home': lambda peer: peer.claim_home(IMAGE),
}


@pytest.fixture
def ask(tmp_path):
    """Return a factory of clients, each connected to a malicious server."""
    ca.create_authority(tmp_path / 'ca')
    for site in ('rennes', 'nantes'):
        ca.create_node(
            tmp_path / 'ca', tmp_path / site, site, site, ['127.0.0.1']
        )

    def connect(answer, timeout=_TIMEOUT, pace=SHORT):
        tls = tls_context(tmp_path / 'nantes', ssl.Purpose.CLIENT_AUTH)
        server = malicious_servers.Node(tls, answer)
        stack.callback(server.stop)
        tls = tls_context(tmp_path / 'rennes')
        peer = direct_client(
            'nantes', '127.0.0.1', server.port, tls, timeout, pace
        )
        return stack.enter_context(contextlib.closing(peer))

    with contextlib.ExitStack() as stack:
        yield connect


@pytest.mark.parametrize('answer', malicious_servers.ALL)
def test_p7_endless_response_is_aborted(ask, answer):
    peer, pool = ask(answer), ThreadPoolExecutor(len(CALLS))
    expected = errors.Unreachable, errors.PeerRefused, errors.PeerMisbehaved
    for future in [pool.submit(call, peer) for call in CALLS.values()]:
        assert isinstance(future.exception(60), expected)
    pool.shutdown()


def test_p7_unrequested_encoding_is_not_decompressed(ask):
    peer = ask(malicious_servers.gzip_bomb, timeout=30)
    malicious_servers.bomb()  # cache the bomb before measuring
    tracemalloc.start()
    try:
        for call in CALLS.values():
            with contextlib.suppress(errors.GeoError):
                call(peer)
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < _MEMORY


@pytest.mark.parametrize('call', ['records', 'states'])
def test_p7_flood_of_empty_frames_is_rejected(ask, call):
    with pytest.raises(errors.PeerMisbehaved):
        CALLS[call](ask(malicious_servers.empty_frames, **_LONG_LIMITS))


def test_p7_a_manifest_does_not_raise_the_size_limit_of_a_block(ask):
    """The 64 segments of one block may claim a megabyte each."""
    size, received = 64 << 20, []
    with pytest.raises(errors.PeerMisbehaved, match='too long'):
        ask(malicious_servers.endless_body, **_LONG_LIMITS).block(
            BlockRequest(IMAGE, NAME, 0), size, received.append
        )
    assert sum(received) < size / 4


def test_p7_unread_request_times_out(ask):
    vector = {f'{number:064}': number for number in range(40_000)}
    with pytest.raises(errors.Unreachable):
        consume(ask(malicious_servers.takes_no_request).records(vector))


def test_p4_a_peer_that_never_responds_does_not_delay_the_others(cloud):
    paris, rennes, nantes = cloud
    nantes.suspend()
    for _ in range(3):
        image = rennes.images.create()
        cloud.sleep(2)
        assert paris.records.get('image', image)
