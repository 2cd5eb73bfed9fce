# SPDX-License-Identifier: Apache-2.0
"""A flood of join requests with an invalid token (P6, P7, P9)."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.ca import NodeKeys
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc import messages
from glance_geo.replication.rpc.peer_client import direct_client
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.agents import IMAGE, wait


@pytest.fixture
def stranger(sites, authority, tmp_path):
    """A client with a token that the victim did not issue."""
    keys, _ = ca.invite(authority, 'lyon', ['127.0.0.1'], 1, 1)
    files = [str(tmp_path / name) for name in NodeKeys._fields]
    ca.write_keys(keys, *files)
    client = direct_client(
        'paris',
        '127.0.0.1',
        sites[0].port,
        Credentials(SystemClock(), 'lyon', *files[:3]).client,
        5.0,
    )
    yield client
    client.close()


def test_p6_join_flood_is_reported_and_does_not_block_sync(sites, stranger):
    paris, rennes, _ = sites
    ends = False

    def come():
        count = 0
        while not ends:
            with pytest.raises((errors.PeerRefused, errors.Unreachable)):
                stranger.call(messages.JOIN, messages.Empty())
            count += 1
        return count

    with ThreadPoolExecutor(16) as pool:
        futures = [pool.submit(come) for _ in range(16)]
        try:
            for number in range(3):
                id = f'{number}{IMAGE[1:]}'
                rennes.records.create('image', id, lambda present: {})
                rennes.agent.sync_service.written()
                wait(lambda id=id: paris.records.get('image', id))
        finally:
            ends = True
        assert sum(item.result() for item in futures) > 16
    rejections = {
        (item.client, item.reason.partition(':')[0])
        for item in paris.agent.status().rejected_requests
    }
    assert rejections == {('lyon', messages.JOIN.path)}
    assert not paris.records.get('site', 'lyon')
