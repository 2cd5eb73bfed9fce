# SPDX-License-Identifier: Apache-2.0
"""A member that tells of writes that nobody made, a million at a time or few
by few: vectors stay short, and what honest sites write is known (P4, P7)."""

import contextlib
from unittest import mock

import httpx
import pytest

from glance_geo.core.records import validation
from glance_geo.replication.rpc import framing
from tests.hostile.members import exchange, is_well
from tests.support.false_claims import inject_records

pytestmark = pytest.mark.system


def made_up(count, site='x{}', number=1):
    return {f'{site.format(n)}.{n:012x}': number for n in range(count)}


def test_p7_a_million_entries_are_refused(met):
    paris, rennes, nantes = met
    many = made_up(1_000_000)
    inject_records(nantes, vector=lambda honest: {**honest, **many})
    sync = paris.agent.syncs['nantes']
    assert not exchange(sync)
    assert 'bytes' in sync.error or 'entries' in sync.error, sync.error
    peer = nantes.agent.syncs['paris'].peer
    # The agent does not read so much, so the sender may miss its answer.
    with contextlib.suppress(httpx.NetworkError):
        body = framing.pack({'vector': many})
        assert peer._http.post('/v1/records', content=body).status_code == 400
    for path, document in (
        ('/v1/records', {'vector': dict(list(many.items())[:100_000])}),
        ('/v1/hint', {'news': dict(list(many.items())[:1000])}),
    ):
        answer = peer._http.post(path, content=framing.pack(document))
        assert answer.status_code in (400, 413), path
    is_well(paris, rennes, 1)
    (refused,) = {
        each['client'] for each in paris.agent.status()['rejected_requests']
    }
    assert refused == 'nantes'


@pytest.mark.parametrize('site', ['x{}', 'nantes', 'rennes'])
def test_p4_who_makes_up_incarnations_hides_none(met, site, monkeypatch):
    paris, rennes, nantes = met
    honest = paris.agent.syncs['rennes'].peer
    monkeypatch.setattr(honest, 'digest', mock.Mock(wraps=honest.digest))
    for part in range(2):
        names = made_up(9000, site, part + 1)
        inject_records(
            nantes, vector=lambda its, names=names: {**its, **names}
        )
        exchange(paris.agent.syncs['nantes'])
    assert honest.digest.call_count < 10, 'it is asked for each'
    monkeypatch.undo()
    assert len(paris.records.vector()) < validation.INCARNATIONS_MAXIMUM
    is_well(paris, rennes, 1)
    # A site that begins anew is known by its new name.
    name = rennes.records.renew_incarnation()
    is_well(paris, rennes, 2)
    assert paris.records.vector().get(name)
    assert ('nantes', 'vector') in {
        (each['peer'], each['key'])
        for each in paris.agent.status()['quarantined']
    }
