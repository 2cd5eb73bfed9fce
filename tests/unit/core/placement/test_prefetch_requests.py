# SPDX-License-Identifier: Apache-2.0
"""Prefetch requests merge, apply until they expire, and leave no trace."""

import time

import pytest
from geolab import uploads
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import decisions, errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec, record, revert, validation
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import Record, Sibling
from glance_geo.db.records.local_state import wall_ms
from glance_geo.operations import prefetch as operations
from tests.support.agents.placement_nodes import MINUTE, PlacementNode
from tests.support.records.stored_records import memory_store

ID = '00000000-0000-4000-8000-000000000000'
HOUR = 3600 * 1_000_000
NOW = time.time_ns() // 1000
LATER = PrefetchRequest(NOW + 24 * HOUR)
SITES = ('paris', 'rennes', 'nantes')


def store(site='paris'):
    records = memory_store(site)
    for entry in SITES:
        value = {'name': entry, 'node': f'{entry}/{entry}', 'reads': 1}
        records.update('site', entry, lambda _, value=value: {'site': value})
    return records


def create(records, image=ID, **properties):
    uploads.record(records, 'paris', image, b'm' * 32, 1000, **properties)
    return records.get('image', image)


def request_prefetch(records, *sites, request=LATER, image=ID):
    return operations.request_images(
        records, [records.get('image', image)], sites, request
    )


def stored_requests(records, image=ID):
    return decisions.prefetch_requests(records.get('placement', image))


def decision_for(records, site):
    image_info = read_image_info(records.get('image', ID))
    return decisions.decide(records, image_info, site)


# -- effects of a request ---------------------------------------------------


@pytest.mark.parametrize(
    'properties, why',
    [
        (
            {'geo_policy': 'local'},
            'geo_policy=local: the image data stays at paris',
        ),
        ({'geo_policy': 'sites', 'geo_sites': 'nantes'}, 'stays at paris and'),
        ({'geo_zones': 'paris,nantes'}, 'must stay in these zones'),
        ({'geo_policy': 'everwhere'}, 'is unknown'),
    ],
)
def test_prefetch_cannot_override_placement_restrictions(properties, why):
    records = store()
    image = create(records, **properties)
    with pytest.raises(errors.ConfigurationInvalid, match=why):
        request_prefetch(records, 'rennes')
    assert not stored_requests(records)
    (skipped,) = request_prefetch(records, 'paris', 'rennes')
    assert skipped.site == 'rennes' and why in skipped.reason
    assert list(stored_requests(records)) == ['paris']
    # A request may predate the restriction.
    records.update(
        'placement',
        ID,
        lambda _: {PREFETCHES.field('rennes'): prefetch.to_document(LATER)},
    )
    result = decisions.decide(records, read_image_info(image), 'rennes')
    assert not result.allowed and not result.required and why in result.reason


def test_repeated_request_writes_nothing():
    records = store()
    create(records)
    request_prefetch(records, 'rennes', 'nantes')
    before = records.replication.vector()
    request_prefetch(records, 'rennes')
    request_prefetch(
        records, 'rennes', request=PrefetchRequest(LATER.until + HOUR // 60)
    )
    assert records.replication.vector() == before
    request_prefetch(
        records, 'rennes', request=PrefetchRequest(LATER.until, NOW + HOUR)
    )
    assert stored_requests(records) == {
        'rennes': PrefetchRequest(LATER.until, NOW + HOUR),
        'nantes': LATER,
    }


def test_p4_concurrent_requests_merge_and_cancel_removes_observed_ones():
    paris, rennes = store(), store('rennes')
    create(paris)
    rennes.merge(paris.get('image', ID))
    request_prefetch(paris, 'nantes')
    request_prefetch(rennes, 'rennes')
    for records, other in ((paris, rennes), (rennes, paris)):
        records.merge(other.get('placement', ID))
    assert (
        stored_requests(paris)
        == stored_requests(rennes)
        == dict.fromkeys(('nantes', 'rennes'), LATER)
    )
    operations.cancel(paris)
    sooner = PrefetchRequest(LATER.until, NOW + HOUR)
    request_prefetch(rennes, 'nantes', request=sooner)
    for records, other in ((paris, rennes), (rennes, paris)):
        records.merge(other.get('placement', ID))
    assert (
        stored_requests(paris) == stored_requests(rennes) == {'nantes': sooner}
    )


def test_p4_clock_skew_does_not_resurrect_requests():
    ahead, behind = store(), store('rennes')
    for records, hours in ((ahead, 1), (behind, -1)):
        records.clock = HybridClock(
            lambda skew=hours: wall_ms() + skew * 3_600_000
        )
    create(ahead)
    behind.merge(ahead.get('image', ID))
    request_prefetch(ahead, 'rennes', 'nantes')
    behind.merge(ahead.get('placement', ID))
    sooner = PrefetchRequest(LATER.until, NOW + HOUR)
    request_prefetch(behind, 'rennes', request=sooner)
    operations.cancel(behind, [ID], ['nantes'])
    ahead.merge(behind.get('placement', ID))
    assert (
        stored_requests(ahead) == stored_requests(behind) == {'rennes': sooner}
    )


def test_decisions_and_requests_do_not_touch_each_other():
    records = store()
    create(records, geo_policy='replicas')
    result = ReplicaSet(('paris', 'nantes'), 'near')
    records.update(
        'placement',
        ID,
        lambda _: {replica_set.FIELD: replica_set.to_document(result)},
    )
    request_prefetch(records, 'rennes')
    assert decisions.replica_set_of(records.get('placement', ID)) == result
    assert (
        decision_for(records, 'rennes').required
        and decision_for(records, 'nantes').required
    )
    records.update('placement', ID, lambda _: {replica_set.FIELD: None})
    assert stored_requests(records) == {'rennes': LATER}
    assert not records.gc.is_deleted_or_expired(records.get('placement', ID))


# -- requests from peers ----------------------------------------------------
@given(st.integers(0, 1 << 50), st.none() | st.integers(0, 1 << 50))
def test_request_round_trips_through_its_document(until, by):
    result = PrefetchRequest(until, by)
    assert prefetch.from_document(prefetch.to_document(result)) == result
    assert result.reason


@pytest.mark.parametrize(
    'site, value',
    [
        ('rennes', {}),
        ('rennes', None),
        ('rennes', {'until': None}),
        ('rennes', {'until': 1 << 62}),
        ('rennes', {'until': True}),
        ('rennes', {'until': 1, 'by': '06:00'}),
        ('rennes', {'until': 1, 'by': -(1 << 62)}),
        ('', {'until': 1}),
        ('\x1b[2J', {'until': 1}),
        ('x' * 256, {'until': 1}),
    ],
)
def test_p7_invalid_requests_are_rejected(site, value):
    dot = 'evil.1', 1
    fields = {PREFETCHES.field(site): {dot: Sibling(1, value)}}
    with pytest.raises(errors.RecordInvalid):
        validation.check_record(
            Record('placement', ID, None, dict([dot]), fields)
        )


def test_p7_site_revert_removes_its_requests():
    records, evil = store(), store('nantes')
    create(records)
    evil.merge(records.get('image', ID))
    request_prefetch(evil, 'rennes')
    request_prefetch(records, 'paris')
    sent = codec.decode(codec.encode(evil.get('placement', ID)))
    validation.check_record(sent)
    before = records.get('placement', ID)
    records.merge(sent)
    after = records.get('placement', ID)
    change = revert.attribute(before, after)['nantes']
    changes = revert.inverse(after, [change], NOW)
    assert changes == {PREFETCHES.field('rennes'): record.REMOVED}
    records.update('placement', ID, lambda _: changes)
    assert stored_requests(records) == {'paris': LATER}


# -- expiry -----------------------------------------------------------------
def expire(records, site='paris', silent=()):
    """Run a site's placement controller and count the changed records."""
    return PlacementNode(site, records, silent).follow()


def test_expired_requests_are_removed():
    records = store()
    create(records)
    request_prefetch(records, 'rennes', request=PrefetchRequest(NOW - HOUR))
    request_prefetch(records, 'nantes')
    # The home removes expired requests; if it is down, another site does.
    assert expire(records, 'rennes') == 0
    assert expire(records) == 1
    assert stored_requests(records) == {'nantes': LATER}
    assert expire(records) == 0
    request_prefetch(records, 'nantes', request=PrefetchRequest(NOW - HOUR))
    assert 1 == sum(
        expire(records, site, {'paris'}) for site in ('rennes', 'nantes')
    )
    assert not stored_requests(records)


def test_request_is_removed_within_a_minute_of_its_expiry():
    records = store()
    create(records)
    node = PlacementNode('paris', records)
    until = node.clock.time_us() + HOUR
    request_prefetch(records, 'rennes', request=PrefetchRequest(until))
    assert node.follow(60 * MINUTE - 1) == 0
    assert node.follow(MINUTE + 1) == 1
    assert not stored_requests(records)


def test_nothing_is_left_of_requests_for_a_deleted_image():
    records = store()
    create(records)
    node = PlacementNode('paris', records)
    request_prefetch(records, 'rennes', 'nantes')
    assert node.follow() == 0
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    records.update('image', ID, lambda present: deletion)
    assert node.follow() == 1 and not stored_requests(records)
    for key in (f'image/{ID}', f'placement/{ID}'):
        gone = {
            entry.key: token
            for entry, token in records.gc.tombstones(records.now_us())
        }
        assert records.gc.compact_tombstone(
            records.get(*key.split('/')), gone[key]
        )
    assert records.backend.get(f'placement/{ID}') is None
