# SPDX-License-Identifier: Apache-2.0
"""A member that invents version vector entries, all at once or gradually.

Vectors stay bounded, and the writes of honest sites still replicate (P4, P7).
"""

import contextlib
from unittest import mock

import httpx
import pytest

from glance_geo.core.records import validation
from glance_geo.replication.rpc import framing
from tests.hostile.members import assert_healthy, exchange, frames
from tests.support.agents import post
from tests.support.false_claims import inject_records

pytestmark = pytest.mark.system


def made_up(count, site='x{}', number=1):
    return {f'{site.format(n)}.{n:012x}': number for n in range(count)}


def test_p7_a_million_entries_are_refused(met):
    paris, rennes, nantes = met
    many = made_up(1_000_000)
    # Encoded in advance, or the request could time out on a busy machine.
    response = frames([], framing.pack([many, None, None]))
    nantes.lies['/v1/records'] = lambda honest: response
    sync = paris.agent.syncs['nantes']
    assert not exchange(sync)
    assert 'bytes' in sync.peer.error or 'entries' in sync.peer.error, (
        sync.peer.error
    )
    peer = nantes.agent.peers['paris']
    # The agent stops reading, so the sender may miss the response.
    with contextlib.suppress(httpx.NetworkError):
        body = framing.pack({'vector': many})
        assert post(peer, '/v1/records', body).status_code == 400
    for path, document in (
        ('/v1/records', {'vector': dict(list(many.items())[:100_000])}),
        ('/v1/hint', {'news': dict(list(many.items())[:1000])}),
    ):
        answer = post(peer, path, framing.pack(document))
        assert answer.status_code in (400, 413), path
    assert_healthy(paris, rennes, 1)
    (refused,) = {
        entry.client for entry in paris.agent.status().rejected_requests
    }
    assert refused == 'nantes'


@pytest.mark.parametrize('site', ['x{}', 'nantes', 'rennes'])
def test_p4_invented_incarnations_hide_no_real_one(met, site, monkeypatch):
    paris, rennes, nantes = met
    honest = paris.agent.peers['rennes']
    monkeypatch.setattr(honest, 'digest', mock.Mock(wraps=honest.digest))
    for part in range(2):
        names = made_up(9000, site, part + 1)
        inject_records(
            nantes, vector=lambda vector, names=names: {**vector, **names}
        )
        exchange(paris.agent.syncs['nantes'])
    assert honest.digest.call_count < 10, 'it is asked for each'
    monkeypatch.undo()
    assert (
        len(paris.records.replication.vector())
        < validation.INCARNATIONS_MAXIMUM
    )
    assert_healthy(paris, rennes, 1)
    # A real new incarnation is still accepted.
    name = rennes.records.rollbacks.renew_incarnation()
    assert_healthy(paris, rennes, 2)
    assert paris.records.replication.vector().get(name)
    assert ('nantes', 'vector') in {
        (entry.peer, entry.key) for entry in paris.agent.status().quarantined
    }
