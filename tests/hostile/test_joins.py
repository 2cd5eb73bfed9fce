# SPDX-License-Identifier: Apache-2.0
"""Who comes again and again with a token that is no good (P6, P7, P9)."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.replication.cluster import invitations
from glance_geo.replication.pki import identity
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.pki.identity import NodeKeys
from glance_geo.replication.rpc.peer_client import PeerClient
from tests.support.agents import IMAGE, wait


@pytest.fixture
def stranger(sites, authority, tmp_path):
    """A client with a token that some site gave, and the victim did not."""
    keys, _ = identity.invite(authority, 'lyon', ['127.0.0.1'], 1, 1)
    files = [str(tmp_path / name) for name in NodeKeys._fields]
    identity.write_keys(keys, *files)
    client = PeerClient(
        'paris',
        '127.0.0.1',
        sites[0].port,
        Credentials('lyon', *files[:3]).client,
        5.0,
    )
    yield client
    client.close()


def test_p6_a_flood_of_joins_is_named_and_nobody_waits_for_it(sites, stranger):
    paris, rennes, _ = sites
    ends = False

    def come():
        count = 0
        while not ends:
            with pytest.raises((errors.PeerRefused, errors.Unreachable)):
                stranger.ask(invitations.CALL, {})
            count += 1
        return count

    with ThreadPoolExecutor(16) as pool:
        coming = [pool.submit(come) for _ in range(16)]
        try:
            for number in range(3):
                id = f'{number}{IMAGE[1:]}'
                rennes.records.create('image', id, lambda present: {})
                rennes.agent.sync_service.written()
                wait(lambda id=id: paris.records.get('image', id))
        finally:
            ends = True
        assert sum(each.result() for each in coming) > 16
    told = {
        (each['client'], each['reason'].partition(':')[0])
        for each in paris.agent.status()['rejected_requests']
    }
    assert told == {('lyon', invitations.CALL)}
    assert not paris.records.get('site', 'lyon')
