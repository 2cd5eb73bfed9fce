# SPDX-License-Identifier: Apache-2.0
"""A member that forges stability rounds (P4).

Sync continues, and rounds complete once the member is honest again.
"""

import pytest

from glance_geo.replication.rpc import framing, messages
from tests.hostile import ordinary
from tests.hostile.members import assert_healthy, exchange
from tests.support.agents import post

pytestmark = pytest.mark.system

_LAST = (1 << 40) - 1
ALL = ['nantes', 'paris', 'rennes']

# The arguments are the encoded fields of a round: number, starter, floor,
# done, entered, told, least, wrote, beyond.
LIES = {
    'all know that it is over': lambda n, s, f, d, e, *rest: [
        *(n, s, f, d, ALL, b'\7'),
        *rest[1:],
    ],
    'there can be no later one': lambda n, s, f, d, *rest: [
        *(_LAST, s, f, d),
        *rest,
    ],
    'it is years ahead': lambda n, s, f, d, *rest: [1 << 30, s, f, d, *rest],
    'none before it counts': lambda n, s, f, d, *rest: [n, s, n, d, *rest],
    'others were over that nobody knows': lambda n, s, f, d, *rest: [
        *(n + 1, s, f, n),
        *rest,
    ],
    'it begins anew each time': lambda n, s, f, d, *rest: [
        *(n + 1, 'nantes', n + 1, d, [], b''),
        *({}, {}, {}),
    ],
    'thousands are in it': lambda n, s, f, d, e, t, *rest: [
        *(n, s, f, d, sorted([*ALL, *map(str, range(4000))]), t),
        *rest,
    ],
    'nobody has anything': lambda n, s, f, d, e, t, *rest: [
        *(n, s, f, d, ALL, t),
        *({}, {}, {}),
    ],
    'everybody has everything': lambda n, s, f, d, e, t, least, wrote, b: [
        *(n, s, f, d, ALL, t),
        {name: 1 << 39 for name in least},
        wrote,
        {name: b'x' for name in least},
    ],
}


def sync_all(sites, times=3):
    """Sync every pair of sites several times."""
    for _ in range(times):
        for site in sites:
            for sync in site.agent.syncs.values():
                exchange(sync)


def write(site, number):
    return site.records.create(
        'image', f'{number}{ordinary.IMAGE[1:]}', lambda present: {'name': 'x'}
    )


@pytest.mark.parametrize('lie', LIES.values(), ids=LIES)
def test_p4_forged_rounds_do_not_block_sync(met, lie):
    paris, rennes, nantes = met
    sync_all(met)

    def lies(body):
        honest = framing.unpack(body)['round']
        return framing.pack({'round': honest and lie(*honest)})

    nantes.lies['/v1/round'] = lies
    peer = nantes.agent.peers['paris']
    for number in range(2):
        write(paris, number)
        sync_all(met, 1)
        honest = peer.call(messages.ROUND, messages.RoundMessage())
        post(
            peer,
            '/v1/round',
            framing.pack({'base': None, 'round': lie(*honest.round)}),
        )
    assert_healthy(paris, rennes, 1)
    nantes.lies.clear()
    record = write(paris, 7)
    for _ in range(4):
        sync_all(met)
    assert paris.records.rounds.is_stable(
        record
    ) and rennes.records.rounds.is_stable(record)
    assert not [
        sync.peer.error
        for sync in paris.agent.syncs.values()
        if sync.peer.error
    ]
