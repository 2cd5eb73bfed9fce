# SPDX-License-Identifier: Apache-2.0
"""Endless or huge messages from a member use bounded resources (P4, P7)."""

import itertools
import tracemalloc

import pytest

from glance_geo.core.records import codec, validation
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import pull
from tests.support.attacks import members, mutations
from tests.support.attacks.members import (
    PULL_SECONDS,
    assert_healthy,
    incarnation,
    inject_records,
    sync_error,
    vector_of,
    written,
)
from tests.support.attacks.ordinary import IMAGE

pytestmark = pytest.mark.hostile


@pytest.mark.parametrize('count', [0, 50])
def test_p7_endless_pages_are_aborted(byzantine, count):
    paris, _, nantes = byzantine
    record = nantes.records.get('image', nantes.images.create())
    numbers = itertools.count(1)
    nantes.tamper['/v1/records'] = lambda honest: members.frames(
        [codec.encode(nantes.records.sign(record))] * count,
        framing.pack(
            [{'nantes.x': 1 << 39}, {'nantes.x': next(numbers)}, None, 1]
        ),
    )
    byzantine.wait_for(lambda: 'almost empty' in sync_error(paris, nantes))
    assert_healthy(byzantine)


def test_p7_deferred_records_use_bounded_memory(byzantine, monkeypatch):
    """Records that suggest a rollback wait until it is verified. These expand
    to 75 MB.
    """
    paris, _, nantes = byzantine
    monkeypatch.setattr(pull, '_WAITING_BYTES', 1 << 20)
    fields = {'prop:x': {'value': 'x' * (1 << 18), 'removed': False}}
    seen = [(incarnation(paris), 1 << 20)]
    stream = members.frames(
        (
            written(nantes, 'image', f'{n:08}{IMAGE[8:]}', fields, seen)
            for n in range(300)
        ),
        framing.pack([vector_of(nantes), None, None, 1]),
    )
    nantes.tamper['/v1/records'] = lambda honest: stream
    peer = paris.client(nantes)
    paris.suspend()
    tracemalloc.start()
    try:
        pull.pull(paris.records, peer)
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < 24 << 20


def test_p7_quarantined_records_use_bounded_disk_space(byzantine):
    paris, _, nantes = byzantine
    huge = ({'x' * n: 'x' * (12 << 20)} for n in range(2))
    inject_records(nantes, *(b'\1' + mutations.packed(h) for h in huge))
    byzantine.wait_for(lambda: paris.status().quarantined)
    assert {e.value for e in paris.records.quarantine.pending()} == {None}
    files = paris.data.glob('metadata.db*')
    assert sum(file.stat().st_size for file in files) < 8 << 20


def test_p7_a_peer_cannot_inject_log_lines(byzantine, caplog):
    _, _, nantes = byzantine
    id = 'a\n2026 ERROR \x1b[2J forged'
    inject_records(nantes, written(nantes, 'task', id, {'type': 7}))
    byzantine.sleep(PULL_SECONDS)
    lines = [line for line in caplog.messages if 'forged' in line]
    assert lines and all(line.isprintable() for line in lines)


# -- version vectors ----------------------------------------------------------
def invented(count, site='x{}', number=1):
    return {f'{site.format(n)}.{n:012x}': number for n in range(count)}


def test_p7_overlong_vectors_are_refused(byzantine):
    paris, _, nantes = byzantine
    many = invented(100_000)
    for path, document in (
        ('/v1/records', {'vector': many}),
        ('/v1/hint', {'news': invented(1000)}),
    ):
        assert nantes.post(paris, path, framing.pack(document))[0] in (
            400,
            413,
        )
    assert {r.client for r in paris.status().rejected_requests} == {'nantes'}
    response = members.frames([], framing.pack([many, None, None, 1]))
    nantes.tamper['/v1/records'] = lambda honest: response
    error = byzantine.wait_for(lambda: sync_error(paris, nantes))
    assert 'bytes' in error or 'entries' in error
    assert_healthy(byzantine)


@pytest.mark.parametrize('site', ['x{}', 'nantes', 'rennes'])
def test_p4_invented_incarnations_hide_no_real_one(byzantine, site):
    paris, rennes, nantes = byzantine
    rennes.requests.clear()
    for number in (1, 2):
        names = invented(9000, site, number)
        inject_records(nantes, vector=lambda v, names=names: {**v, **names})
        byzantine.sleep(PULL_SECONDS)
    assert rennes.requests.count('/v1/digest') < 10
    assert len(vector_of(paris)) < validation.INCARNATIONS_MAXIMUM
    assert members.quarantine_reasons(paris, 'vector')
    name = rennes.records.rollbacks.renew_incarnation()
    assert_healthy(byzantine)
    assert vector_of(paris).get(name)
