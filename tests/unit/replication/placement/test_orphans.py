# SPDX-License-Identifier: Apache-2.0
"""Placement records of images that do not exist are eventually removed."""

import pytest

from glance_geo.core import decisions
from glance_geo.core.placement import prefetch
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.records.families import PREFETCHES
from tests.support.agents.placement_nodes import DAY, MINUTE, PlacementNode
from tests.support.records import deletions
from tests.support.records.callers import ADMIN
from tests.support.records.markers import ID


@pytest.fixture
def sites():
    return deletions.SyncedStores()


def clear_orphans(sites):
    """Run placement at every site for a day and count the cleared records."""
    cleared = 0
    for name, records in sites.stores.items():
        node = PlacementNode(name, records)
        assert not node.follow(DAY - MINUTE)
        cleared += node.follow(5 * MINUTE)
    sites.meet()
    return cleared


def ask(records):
    """Request a prefetch that never expires."""
    request = prefetch.to_document(PrefetchRequest(1 << 52))
    records.update(
        'placement', ID, lambda _: {PREFETCHES.field('rennes'): request}
    )


def decide(records):
    deletions.decide(records, 'nantes')


@pytest.mark.parametrize('make', [decide, ask])
def test_orphaned_decision_is_cleared_and_purged(sites, make):
    make(sites['nantes'])
    sites.meet()
    assert clear_orphans(sites) == 1
    for name in deletions.SITES:
        record = sites[name].get('placement', ID)
        assert decisions.replica_set_of(record) is None
        assert not decisions.prefetch_requests(record)
    sites.forget()
    sites.compare()
    sites.check_equal()
    assert not any(
        list(store.list('placement')) for store in sites.stores.values()
    )


def test_p1_decisions_of_existing_images_are_kept(sites):
    _, make, _ = deletions.DELETED['a decision']
    make(sites.api('paris'))
    policy = {'properties': {'geo_policy': 'replicas'}}
    sites.api('paris').image_update(ADMIN, ID, policy)
    sites.meet()
    assert clear_orphans(sites) == 0
    # The decision is also kept if the image record is unreadable.
    for records in sites.stores.values():
        entry = records.backend.get(f'image/{ID}')
        records.backend.put(f'image/{ID}', b'x', entry.token, ())
    assert clear_orphans(sites) == 0
