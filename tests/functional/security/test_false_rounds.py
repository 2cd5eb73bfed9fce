# SPDX-License-Identifier: Apache-2.0
"""A member that forges stability rounds (P4).

Sync continues, and rounds complete once the member is honest again.
"""

import pytest

from glance_geo.replication.rpc import framing, messages
from tests.support.attacks.members import (
    PULL_SECONDS,
    assert_healthy,
    sync_error,
    withhold_records,
)

pytestmark = pytest.mark.hostile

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
    'it restarts each time': lambda n, s, f, d, *rest: [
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


def send_claim(liar, lie):
    """Make a site rewrite the rounds in its responses."""

    def rewrite(body):
        honest = framing.unpack(body)['round']
        return framing.pack({'round': honest and lie(*honest)})

    liar.tamper['/v1/round'] = rewrite


@pytest.mark.parametrize('lie', LIES.values(), ids=LIES)
def test_p4_forged_rounds_do_not_block_sync(byzantine, lie):
    paris, rennes, nantes = byzantine
    send_claim(nantes, lie)
    for _ in range(2):
        paris.images.create()
        byzantine.sleep(PULL_SECONDS)
        honest = nantes.client(paris).call(
            messages.ROUND, messages.RoundMessage()
        )
        forged = framing.pack({'base': None, 'round': lie(*honest.round)})
        nantes.post(paris, '/v1/round', forged)
    assert_healthy(byzantine)
    nantes.tamper.clear()
    byzantine.heal()
    record = paris.records.get('image', paris.images.create())
    byzantine.wait_for(
        lambda: all(
            n.records.rounds.is_stable(record) for n in (paris, rennes)
        ),
        300,
    )
    assert not sync_error(paris, nantes)


def test_p4_a_forged_entry_restarts_the_round(byzantine):
    """Otherwise tombstones could be collected before a site has seen them."""
    paris, rennes, nantes = byzantine
    byzantine.sleep(3 * PULL_SECONDS)
    byzantine.isolate(rennes)
    record = paris.records.get('image', paris.images.create())
    send_claim(
        nantes, lambda n, s, f, d, e, t, *rest: [n, s, f, d, ALL, b'', *rest]
    )
    byzantine.wait_for(lambda: paris.records.rounds.is_stable(record))
    byzantine.isolate(nantes)
    withhold_records(paris)
    byzantine.cuts -= {('paris', 'rennes'), ('rennes', 'paris')}
    byzantine.wait_for(lambda: not paris.records.rounds.is_stable(record))
    paris.tamper.clear()
    nantes.tamper.clear()
    byzantine.heal()
    byzantine.wait_for(lambda: paris.records.rounds.is_stable(record), 300)
