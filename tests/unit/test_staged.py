# SPDX-License-Identifier: Apache-2.0
"""Requests that sites have an image early: they merge, count until they end,
and leave nothing behind."""

import time
from types import SimpleNamespace

import pytest
from geolab import uploads
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import decisions, errors
from glance_geo.core.decisions import Placement
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement import prefetch, replica_set
from glance_geo.core.placement.prefetch import PrefetchRequest
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec, record, revert, validation
from glance_geo.core.records.clock import HybridClock
from glance_geo.core.records.families import PREFETCHES
from glance_geo.core.records.record import Record, Sibling
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.local_state import wall_ms
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import prefetch as operations
from glance_geo.replication.placement.prefetch import PrefetchScheduler
from tests.support.coordination import coordinator

ID = '00000000-0000-4000-8000-000000000000'
HOUR = 3600 * 1_000_000
NOW = time.time_ns() // 1000
LATER = PrefetchRequest(NOW + 24 * HOUR)
SITES = ('paris', 'rennes', 'nantes')


def store(site='paris'):
    log = RecordStore(MemoryBackend(), site)
    for each in SITES:
        said = {'name': each, 'node': f'{each}/{each}', 'reads': 1}
        log.update('site', each, lambda _, said=said: {'site': said})
    return log


def create(log, image=ID, **properties):
    uploads.record(log, 'paris', image, b'm' * 32, 1000, **properties)
    return log.get('image', image)


def ask(log, *sites, request=LATER, image=ID):
    return operations.request_images(
        log, [log.get('image', image)], sites, request
    )


def asked(log, image=ID):
    return decisions.prefetch_requests(log.get('placement', image))


def wanted(log, site):
    bits = read_image_info(log.get('image', ID))
    return decisions.decide(log, bits, site)


# -- what a request changes ---------------------------------------------------
def test_an_image_is_wanted_where_it_was_asked_for_until_that_ends():
    log = store()
    create(log)
    assert not ask(log, 'rennes')
    found = wanted(log, 'rennes')
    assert found.required and found.reason.startswith(
        'prefetch: requested, and kept'
    )
    assert not wanted(log, 'nantes').required
    placement = Placement(log, read_image_info(log.get('image', ID)))
    assert placement.required_at(SITES) == {'paris', 'rennes'}
    # Who leaves hands nothing on to a site that has it for some days alone.
    lasting = Placement(
        log, read_image_info(log.get('image', ID)), include_prefetch=False
    )
    assert lasting.required_at(SITES) == {'paris'}
    assert operations.cancel(log, [ID]) == [(ID, 'rennes')]
    assert not operations.cancel(log, [ID])
    assert not wanted(log, 'rennes').required and wanted(log, 'rennes').allowed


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
def test_what_properties_forbid_is_refused_and_stays_forbidden(
    properties, why
):
    log = store()
    image = create(log, **properties)
    with pytest.raises(errors.ConfigurationInvalid, match=why):
        ask(log, 'rennes')
    assert not asked(log)
    (skipped,) = ask(log, 'paris', 'rennes')
    assert skipped.site == 'rennes' and why in skipped.reason
    assert list(asked(log)) == ['paris']
    # Somebody may have asked before that was so.
    log.update(
        'placement',
        ID,
        lambda _: {PREFETCHES.field('rennes'): prefetch.to_document(LATER)},
    )
    found = decisions.decide(log, read_image_info(image), 'rennes')
    assert not found.allowed and not found.required and why in found.reason


def test_who_repeats_a_request_writes_nothing():
    log = store()
    create(log)
    ask(log, 'rennes', 'nantes')
    before = log.vector()
    ask(log, 'rennes')
    ask(log, 'rennes', request=PrefetchRequest(LATER.until + HOUR // 60))
    assert log.vector() == before
    ask(log, 'rennes', request=PrefetchRequest(LATER.until, NOW + HOUR))
    assert asked(log) == {
        'rennes': PrefetchRequest(LATER.until, NOW + HOUR),
        'nantes': LATER,
    }


def test_p4_requests_of_two_sites_unite_and_a_cancel_ends_what_it_saw():
    paris, rennes = store(), store('rennes')
    create(paris)
    rennes.merge(paris.get('image', ID))
    ask(paris, 'nantes')
    ask(rennes, 'rennes')
    for log, other in ((paris, rennes), (rennes, paris)):
        log.merge(other.get('placement', ID))
    assert (
        asked(paris)
        == asked(rennes)
        == dict.fromkeys(('nantes', 'rennes'), LATER)
    )
    operations.cancel(paris)
    sooner = PrefetchRequest(LATER.until, NOW + HOUR)
    ask(rennes, 'nantes', request=sooner)
    for log, other in ((paris, rennes), (rennes, paris)):
        log.merge(other.get('placement', ID))
    assert asked(paris) == asked(rennes) == {'nantes': sooner}


def test_p4_clocks_that_are_apart_bring_nothing_back():
    ahead, behind = store(), store('rennes')
    for log, hours in ((ahead, 1), (behind, -1)):
        log.clock = HybridClock(lambda its=hours: wall_ms() + its * 3_600_000)
    create(ahead)
    behind.merge(ahead.get('image', ID))
    ask(ahead, 'rennes', 'nantes')
    behind.merge(ahead.get('placement', ID))
    sooner = PrefetchRequest(LATER.until, NOW + HOUR)
    ask(behind, 'rennes', request=sooner)
    operations.cancel(behind, [ID], ['nantes'])
    ahead.merge(behind.get('placement', ID))
    assert asked(ahead) == asked(behind) == {'rennes': sooner}


def test_decisions_and_requests_do_not_touch_each_other():
    log = store()
    create(log, geo_policy='replicas')
    found = ReplicaSet(('paris', 'nantes'), 'near')
    log.update(
        'placement',
        ID,
        lambda _: {replica_set.FIELD: replica_set.to_document(found)},
    )
    ask(log, 'rennes')
    assert decisions.replica_set_of(log.get('placement', ID)) == found
    assert wanted(log, 'rennes').required and wanted(log, 'nantes').required
    log.update('placement', ID, lambda _: {replica_set.FIELD: None})
    assert asked(log) == {'rennes': LATER}
    assert not log.is_deleted_or_expired(log.get('placement', ID))


# -- what peers say -----------------------------------------------------------
@given(st.integers(0, 1 << 50), st.none() | st.integers(0, 1 << 50))
def test_requests_are_told_as_they_are(until, by):
    found = PrefetchRequest(until, by)
    assert prefetch.from_document(prefetch.to_document(found)) == found
    assert found.reason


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
def test_p7_requests_that_make_no_sense_are_refused(site, value):
    dot = 'evil.1', 1
    said = {PREFETCHES.field(site): {dot: Sibling(1, value)}}
    with pytest.raises(errors.RecordInvalid):
        validation.check_record(
            Record('placement', ID, None, dict([dot]), said)
        )


def test_p7_what_a_site_asked_for_goes_when_its_writes_do():
    log, evil = store(), store('nantes')
    create(log)
    evil.merge(log.get('image', ID))
    ask(evil, 'rennes')
    ask(log, 'paris')
    sent = codec.decode(codec.encode(evil.get('placement', ID)))
    validation.check_record(sent)
    log.merge(sent)
    changes = revert.revert_changes(log.get('placement', ID), 'nantes', NOW)
    assert changes == {PREFETCHES.field('rennes'): record.REMOVED}
    log.update('placement', ID, lambda _: changes)
    assert asked(log) == {'paris': LATER}


# -- the end ------------------------------------------------------------------
def stager(log, site='paris', silent=()):
    syncs = {
        each: SimpleNamespace(reachable=each not in silent)
        for each in SITES
        if each != site
    }
    return PrefetchScheduler(coordinator(site, log, syncs))


def follow(log, its):
    """Show it all that there is, as the follower does."""
    for each in list(log.newer({})):
        if each.kind in ('site', 'placement'):
            its.record_changed(each)
    for each in log.list('image'):
        its.image_changed(each, read_image_info(each))
    return its.once()


def test_requests_end_when_their_time_is_over():
    log = store()
    create(log)
    ask(log, 'rennes', request=PrefetchRequest(NOW - HOUR))
    ask(log, 'nantes')
    # The image's home ends them; another site does while that is silent.
    assert follow(log, stager(log, 'rennes')) == 0
    assert follow(log, stager(log)) == 1
    assert asked(log) == {'nantes': LATER}
    assert follow(log, stager(log)) == 0
    ask(log, 'nantes', request=PrefetchRequest(NOW - HOUR))
    assert 1 == sum(
        follow(log, stager(log, site, {'paris'}))
        for site in ('rennes', 'nantes')
    )
    assert not asked(log)


def test_nothing_is_left_of_requests_for_a_deleted_image():
    log = store()
    create(log)
    its = stager(log)
    ask(log, 'rennes', 'nantes')
    assert follow(log, its) == 0
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    log.update('image', ID, lambda present: deletion)
    assert follow(log, its) == 1 and not asked(log)
    for key in (f'image/{ID}', f'placement/{ID}'):
        gone = {each.key: token for each, token in log.tombstones(NOW)}
        assert log.compact_tombstone(log.get(*key.split('/')), gone[key])
    assert log.backend.get(f'placement/{ID}') is None


def test_what_is_due_first_comes_first():
    log = store()
    its = stager(log, 'rennes')
    due = {1: NOW + 3 * HOUR, 2: NOW + HOUR, 3: None, 4: NOW + 2 * HOUR}
    names = {n: f'00000000-0000-4000-8000-{n:012}' for n in due}
    for number, by in due.items():
        create(log, names[number])
        request = PrefetchRequest(LATER.until, by)
        ask(log, 'rennes', request=request, image=names[number])
    follow(log, its)
    assert [*its.first()] == [names[2], names[4], names[1]]
    operations.cancel(log, [names[4]])
    follow(log, its)
    assert its.first() == {names[2]: due[2], names[1]: due[1]}


def test_thousands_of_requests_are_followed_in_no_time():
    log = store()
    its = stager(log, 'rennes')
    field = PREFETCHES.field('rennes')
    images = [f'00000000-0000-4000-8000-{n:012}' for n in range(3000)]
    for number, image in enumerate(images):
        value = prefetch.to_document(
            PrefetchRequest(LATER.until, NOW + number)
        )
        log.update('placement', image, lambda _, its=value: {field: its})
    began = time.process_time()
    for each in log.newer({}):
        if each.kind == 'placement':
            its.record_changed(each)
    assert [*its.first()] == images
    assert its.once() == 0
    assert time.process_time() - began < 2
