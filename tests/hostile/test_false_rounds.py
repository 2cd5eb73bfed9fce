# SPDX-License-Identifier: Apache-2.0
"""A member that lies about the rounds by which sites find out what all have:
the exchange goes on, and once it is honest again rounds end (P4)."""

import pytest

from glance_geo.replication.rpc import framing
from tests.hostile import ordinary
from tests.hostile.members import exchange, is_well

pytestmark = pytest.mark.system

_LAST = (1 << 40) - 1
ALL = ['nantes', 'paris', 'rennes']

# Of number, starter, floor, done, entered, told, least, wrote, beyond.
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


def talk(sites, times=3):
    """Let all exchange with all, as in some minutes."""
    for _ in range(times):
        for site in sites:
            for sync in site.agent.syncs.values():
                exchange(sync)


def write(site, number):
    return site.records.create(
        'image', f'{number}{ordinary.IMAGE[1:]}', lambda present: {'name': 'x'}
    )


@pytest.mark.parametrize('lie', LIES.values(), ids=LIES)
def test_p4_lies_about_rounds_hold_nothing_up(met, lie):
    paris, rennes, nantes = met
    talk(met)

    def lies(body):
        honest = framing.unpack(body)['round']
        return framing.pack({'round': honest and lie(*honest)})

    nantes.lies['/v1/round'] = lies
    peer = nantes.agent.syncs['paris'].peer
    for number in range(2):
        write(paris, number)
        talk(met, 1)
        honest = peer.ask('/v1/round', {'base': None, 'round': None})
        peer._http.post(
            '/v1/round',
            content=framing.pack(
                {'base': None, 'round': lie(*honest['round'])}
            ),
        )
    is_well(paris, rennes, 1)
    nantes.lies.clear()
    made = write(paris, 7)
    for _ in range(4):
        talk(met)
    assert paris.records.is_stable(made) and rennes.records.is_stable(made)
    assert not [
        sync.error for sync in paris.agent.syncs.values() if sync.error
    ]
