# SPDX-License-Identifier: Apache-2.0
"""Endless or huge responses from a member use bounded resources (P7)."""

import itertools
import tracemalloc

import pytest

from glance_geo.core.records import codec
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync.pull import pull
from tests.hostile import members, mutations, ordinary
from tests.hostile.members import assert_healthy, exchange
from tests.support.false_claims import inject_records, written

# The response expands to 75 MB.
_MEMORY = 24 << 20


def send_endless_pages(nantes, *sent):
    """Make a site respond with an endless sequence of pages."""
    numbers = itertools.count(1)
    nantes.lies['/v1/records'] = lambda body: members.frames(
        sent,
        framing.pack(
            [{'nantes.x': 1 << 39}, {'nantes.x': next(numbers)}, None]
        ),
    )


@pytest.mark.parametrize('count', [0, 1, 50])
def test_p7_pages_end(met, count):
    paris, rennes, nantes = met
    frame = codec.encode(
        nantes.records.sign(nantes.records.get('image', ordinary.IMAGE))
    )
    send_endless_pages(nantes, *[frame] * count)
    sync = paris.agent.syncs['nantes']
    assert not exchange(sync) and 'almost empty pages' in sync.peer.error
    assert_healthy(paris, rennes, 1)


def test_p7_deferred_records_use_bounded_memory(met, monkeypatch):
    """Records that suggest a local rollback are buffered until it is
    verified.
    """
    paris, rennes, nantes = met
    monkeypatch.setattr(
        'glance_geo.replication.sync.pull._WAITING_BYTES', 1 << 20
    )
    own = paris.records.replication.incarnation
    stream = members.frames(
        [
            written(
                nantes,
                'image',
                f'{number:08}{ordinary.IMAGE[8:]}',
                {'prop:x': {'value': 'x' * (1 << 18), 'removed': False}},
                {own: 1 << 20},
            )
            for number in range(1, 300)
        ],
        framing.pack([nantes.records.replication.vector(), None, None]),
    )
    assert len(stream) < 1 << 18
    nantes.lies['/v1/records'] = lambda body: stream
    tracemalloc.start()
    try:
        pull(paris.records, paris.agent.peers['nantes'])
        _, most = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert most < _MEMORY
    assert_healthy(paris, rennes, 1)


def test_p7_quarantined_records_use_bounded_disk_space(met):
    paris, rennes, nantes = met
    before = paris.folder.joinpath('metadata.db').stat().st_size
    inject_records(
        nantes,
        *(
            b'\1' + mutations.packed({'x' * number: 'x' * (12 << 20)})
            for number in range(8)
        ),
    )
    assert exchange(paris.agent.syncs['nantes'])
    quarantined = list(paris.records.quarantine.pending())
    assert len(quarantined) == 8 and {
        entry.value for entry in quarantined
    } == {None}
    assert sum(
        file.stat().st_size for file in paris.folder.glob('metadata.db*')
    ) < before + (8 << 20)
    assert_healthy(paris, rennes, 1)


def test_p7_peer_cannot_inject_log_lines(met, caplog):
    paris, rennes, nantes = met
    inject_records(
        nantes,
        written(nantes, 'task', 'a\n2026 ERROR \x1b[2J forged', {'type': 7}),
    )
    assert exchange(paris.agent.syncs['nantes'])
    lines = [record.getMessage() for record in caplog.records]
    assert any('forged' in line for line in lines)
    assert all(line.isprintable() for line in lines if 'forged' in line)
