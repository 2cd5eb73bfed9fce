# SPDX-License-Identifier: Apache-2.0
"""A rejected record is quarantined once, and is retried with a backoff."""

import time

import pytest

from glance_geo.core.records.record import REVOKED

pytestmark = pytest.mark.hostile

DAY = 86_400


@pytest.fixture
def rejecting(cloud):
    """Paris rejects a site record that rennes signs and nantes relays."""
    paris, rennes, nantes = cloud
    rennes.clock_error = nantes.clock_error = 0.5 * DAY
    revoke(rennes)
    cloud.wait_for(lambda: entries(paris))
    return cloud


def revoke(node, days=1.25):
    future = {REVOKED: int((time.time() + days * DAY) * 1e6)}
    node.records.update('site', 'lille', lambda present: {}, extra=future)


def entries(node):
    return node.run('quarantine', 'list')


def traffic(cloud, seconds):
    counter = cloud.environment.network.bytes
    before = counter.total()
    cloud.sleep(seconds)
    return counter.total() - before


def test_a_record_has_one_entry_however_it_is_sent(rejecting):
    paris, rennes, _ = rejecting
    rejecting.sleep(40)
    revoke(rennes, 1.3)
    rejecting.sleep(43)
    (entry,) = entries(paris)
    assert entry['record'] == 'site/lille'


def test_a_rejected_record_is_retried_until_it_is_acceptable(rejecting):
    paris, *_ = rejecting
    rejecting.sleep(130)
    while_rejected = traffic(rejecting, 120)
    paris.clock_error = 0.5 * DAY
    rejecting.wait_for(lambda: paris.records.get('site', 'lille'), 300)
    assert not entries(paris)
    rejecting.sleep(30)
    assert while_rejected < 2 * traffic(rejecting, 120)


def test_only_new_content_opens_a_discarded_entry(rejecting):
    paris, rennes, _ = rejecting
    paris.run('quarantine', 'discard', entries(paris)[0]['id'], '--yes')
    paris.attempt('audit')
    assert not entries(paris)
    revoke(rennes, 1.3)
    assert len(rejecting.wait_for(lambda: entries(paris))) == 1
