# SPDX-License-Identifier: Apache-2.0
"""P9: an image lacks copies just when fewer sites that are there told that
they have all of it than should."""

from types import SimpleNamespace

from geolab import uploads
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records.families import PREFETCHES
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.placement.health import ReplicaHealthMonitor
from glance_geo.replication.placement.under_replication import (
    find_under_replication,
)
from tests.support.coordination import coordinator
from tests.support.markers import ID

SITES = ('paris', 'rennes', 'nantes', 'lyon')
NODES = {site: [f'{site}/{site}'] for site in SITES}
NOW = 1_800_000_000_000_000


def hold(log, site, here, pull=None):
    node = f'{site}/{site}'
    holding = {
        'image': ID,
        'site': site,
        'node': node,
        'manifest': bytes(32).hex(),
        'here': here,
        'total': 4,
        'stored': here,
        **({'pull': pull} if pull else {}),
    }
    log.update('holding', report_id(ID, node), lambda _: {'holding': holding})


def made(told, **properties):
    """Return the records of a site that was told what others hold."""
    log = RecordStore(MemoryBackend(), 'paris')
    uploads.record(log, 'paris', ID, bytes(32), 9, **properties)
    for site, here in told.items():
        if here is not None:
            hold(log, site, here)
    return log


@given(
    told=st.fixed_dictionaries(
        {site: st.sampled_from([None, 0, 3, 4]) for site in SITES}
    ),
    absent=st.frozensets(st.sampled_from(SITES)),
    copies=st.integers(1, 4),
)
def test_p9_copies_are_missing_when_fewer_are_good(told, absent, copies):
    log = made(told, geo_policy='replicas', geo_replicas=str(copies))
    decision = ReplicaSet(SITES[:copies], 'so it is', copies)
    log.update(
        'placement',
        ID,
        lambda _: {replica_set.FIELD: replica_set.to_document(decision)},
    )
    good = {site for site in SITES if told[site] == 4} - absent
    found = find_under_replication(
        log,
        read_image_info(log.get('image', ID)),
        NODES,
        dict.fromkeys(absent, 90_000.0),
        NOW,
    )
    assert (found is None) == (len(good) >= copies)
    if found is not None:
        assert (found.healthy, found.required) == (len(good), copies)
        assert found.sites.keys() == {*SITES[:copies]} - good
        assert found.since <= NOW and found.text()


def test_p9_with_named_sites_no_other_one_stands_in():
    log = made(
        {'paris': 4, 'lyon': 4}, geo_policy='sites', geo_sites='rennes,nantes'
    )
    hold(log, 'rennes', 3, {'state': 'failed', 'since': 7, 'error': 'x'})
    found = find_under_replication(
        log, read_image_info(log.get('image', ID)), NODES, {}, NOW
    )
    assert (found.healthy, found.required, found.since) == (1, 3, 7)
    assert found.reason == 'nantes: waiting; rennes: failed (x)'


def test_p7_what_a_site_tells_of_its_clock_is_no_time_to_come():
    log = made({'paris': 4}, geo_policy='everywhere')
    hold(log, 'rennes', 0, {'state': 'waiting', 'since': 1 << 57})
    found = find_under_replication(
        log, read_image_info(log.get('image', ID)), NODES, {}, NOW
    )
    assert found.since == NOW
    assert found.text()


def test_a_site_that_is_to_have_it_early_stands_in_for_none():
    log = made({'paris': 4}, geo_policy='replicas', geo_replicas='2')
    decision = ReplicaSet(('paris', 'rennes'), 'so it is', 2)
    log.update(
        'placement',
        ID,
        lambda _: {
            replica_set.FIELD: replica_set.to_document(decision),
            PREFETCHES.field('lyon'): prefetch.to_document(
                PrefetchRequest(2 * NOW)
            ),
        },
    )
    found = find_under_replication(
        log, read_image_info(log.get('image', ID)), NODES, {}, NOW
    )
    assert found.sites.keys() == {'rennes'}
    # Once it is there, it is a copy like any other.
    hold(log, 'lyon', 4)
    bits = read_image_info(log.get('image', ID))
    assert find_under_replication(log, bits, NODES, {}, NOW) is None


def test_who_says_that_an_image_does_not_fit_is_not_given_up():
    """It would get no copy of any other."""
    log = made({'paris': 4}, geo_policy='sites', geo_sites='rennes,nantes')
    hold(log, 'rennes', 0, {'state': 'does not fit', 'since': 7, 'error': 'x'})
    for site in SITES:
        log.update('site', site, lambda _, site=site: {'site': {'name': site}})
    given_up = []
    absent = SimpleNamespace(
        look=lambda sites: {}, known=lambda: {}, dead_after=1e-9
    )
    keeper = ReplicaHealthMonitor(
        coordinator('paris', log),
        absent,
        lambda sites: None,
        lambda image, site: given_up.append(site),
    )
    record = log.get('image', ID)
    keeper.image_changed(record, read_image_info(record))
    keeper.run_once()
    keeper.run_once()
    assert given_up == ['nantes']
    (its,) = keeper.status()['oldest'].values()
    assert 'rennes: does not fit (x)' in its['reason']
