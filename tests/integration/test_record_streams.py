# SPDX-License-Identifier: Apache-2.0
"""P4: a busy site still serves its records, although a complete response takes
longer than the peer's timeout.
"""

import threading

import pytest

from glance_geo.core.records import codec
from glance_geo.replication.runtime.clock import SystemClock
from tests.support import manual_sync
from tests.support.manual_sync import client, create

sites = manual_sync.sites  # a fixture


@pytest.mark.parametrize('route', ['records', 'states'])
def test_p4_a_busy_site_sends_records_before_the_response_is_complete(
    sites, monkeypatch, route
):
    paris = sites['paris']
    keys = [create(paris, name, name=name).key for name in 'abc']
    signed, received = [], threading.Event()
    sign, monotonic = paris.records.sign, SystemClock.monotonic

    def sign_slowly(record):
        if record.key == keys[-1]:
            received.wait()
        signed.append(record)
        return sign(record)

    # Each signature advances the clock by two seconds.
    monkeypatch.setattr(paris.records, 'sign', sign_slowly)
    monkeypatch.setattr(
        SystemClock,
        'monotonic',
        lambda self: monotonic(self) + 2 * len(signed),
    )
    peer = client(sites, 'rennes', 'paris')
    request = peer.records({}) if route == 'records' else peer.states(keys)
    received_keys = []
    try:
        with request as frames:
            for frame in frames:
                received.set()
                received_keys.append(codec.decode_frame(frame).key)
    finally:
        received.set()
    assert received_keys[-3:] == keys
