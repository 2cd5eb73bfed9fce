# SPDX-License-Identifier: Apache-2.0
"""Decisions on images that are not there do not stay for ever."""

import pytest

from glance_geo.core import decisions
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import prefetch
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.records.families import PREFETCHES
from glance_geo.replication.placement import orphans
from glance_geo.replication.placement.orphans import OrphanedPlacementCleaner
from tests.support import deletions
from tests.support.coordination import coordinator
from tests.support.markers import ID


@pytest.fixture
def sites(monkeypatch):
    monkeypatch.setattr(orphans, '_WAIT_SECONDS', 0)
    return deletions.Sites()


def end(sites):
    """Have the follower of each site show all that there is; return how many
    decisions they ended."""
    done = 0
    for name, log in sites.stores.items():
        found = OrphanedPlacementCleaner(coordinator(name, log))
        for record in list(log.newer({})):
            if record.kind == 'placement':
                found.record_changed(record)
        for record in log.list('image'):
            found.image_changed(record, read_image_info(record))
        done += found.clear_orphans()
    sites.meet()
    return done


def ask(log):
    """Ask for it until the end of time."""
    request = prefetch.to_document(PrefetchRequest(1 << 52))
    log.update(
        'placement', ID, lambda _: {PREFETCHES.field('rennes'): request}
    )


def decide(log):
    deletions.decide(log, 'nantes')


@pytest.mark.parametrize('make', [decide, ask])
def test_a_decision_on_no_image_ends_and_is_forgotten(sites, make):
    make(sites['nantes'])
    sites.meet()
    assert end(sites) == 1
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


def test_p1_decisions_on_images_that_are_there_stay(sites):
    _, make, _ = deletions.DELETED['a decision']
    make(sites.api('paris'))
    sites.meet()
    assert end(sites) == 0
    # So does one whose image can't be read here.
    for log in sites.stores.values():
        entry = log.backend.get(f'image/{ID}')
        log.backend.put(f'image/{ID}', b'x', entry.token, ())
    assert end(sites) == 0
