# SPDX-License-Identifier: Apache-2.0
"""P4: a change notification lists the new writes, and only one notifying peer
is asked for them.
"""

import pytest

from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.sync import peer_sync

A = 'paris.0123456789ab'
B = 'nantes.0123456789ab'


@pytest.mark.parametrize(
    'theirs, expected',
    [
        ([{A: 3}], {A: 5, B: 2}),
        ([{A: 5, B: 2}], {}),
        ([{A: 9, B: 9}], {}),
        ([{A: 3}, {B: 2}], {A: 5}),
        ([None, {A: 5}], {B: 2}),
        ([None, None], None),
    ],
)
def test_p4_notification_lists_the_writes_that_the_peer_lacks(
    theirs, expected
):
    assert peer_sync.writes_to_announce({A: 5, B: 2}, *theirs) == expected


def test_p4_notification_omits_a_long_list_of_writes():
    vector = {f'paris.{number:012x}': 1 for number in range(100)}
    assert peer_sync.writes_to_announce(vector, {}) is None


def test_p4_notification_with_long_names_fits_the_size_limit():
    vector = {f'{"x" * 255}.{number:012x}': 1 for number in range(3)}
    news = peer_sync.writes_to_announce(vector, {})
    assert len(framing.pack({'news': news})) <= messages.NOTIFY.max_bytes
    assert (
        peer_sync.writes_to_announce(
            {**vector, A: 1, f'{"y" * 255}.{0:012x}': 1}, {}
        )
        is None
    )


def test_p4_backend_without_sequence_numbers_sends_no_write_list():
    assert (
        peer_sync.writes_to_announce({'changed': 1_700_000_000_000}, {A: 1})
        is None
    )


def test_p4_second_peer_is_asked_only_after_a_delay(runtime):
    pending = peer_sync.PendingPulls(runtime.clock)
    assert pending.pause({A: 5}) == 0
    runtime.clock.sleep(0.25)
    assert pending.pause({A: 5}) == 0.75
    assert pending.pause({A: 4}) == 0.75
    assert pending.pause({A: 6}) == 0, 'that is newer'
    assert pending.pause({A: 6, B: 1}) == 0, 'a part of it is asked of nobody'
    runtime.clock.sleep(2)
    assert pending.pause({A: 6}) == 0
