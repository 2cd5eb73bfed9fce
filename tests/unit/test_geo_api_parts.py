# SPDX-License-Identifier: Apache-2.0
"""Parts of /v2/geo, in the cases that a lab does not come to."""

from unittest import mock

import pytest
import webob
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.records import deletion_markers, vectors
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import barriers, conflicts, images, links
from glance_geo.replication.monitoring import events
from glance_geo.replication.transfer import failure_causes
from glance_geo.rest import errors as rest_errors
from glance_geo.rest.middleware import GeoMiddleware
from tests.support.agents import IMAGE


@pytest.fixture
def records():
    made = RecordStore(MemoryBackend(), 'paris')
    made.create('image', IMAGE, lambda _: {'name': 'a', 'owner': 'demo'})
    return made


def test_p7_before_the_context_filter_nothing_is_served():
    misplaced = GeoMiddleware(webob.Response('Glance'), pytest.fail)
    answer = webob.Request.blank('/v2/geo/links').get_response(misplaced)
    assert 'after "context"' in answer.json['error']['message']
    other = webob.Request.blank('/v2/geography').get_response(misplaced)
    assert other.text == 'Glance'


@pytest.mark.parametrize(
    'kind, status',
    [(errors.BackendUnavailable, 503), (OSError, 500), (KeyError, 500)],
)
def test_p7_a_failure_is_told_without_its_text(kind, status):
    answer = rest_errors.from_exception(kind('/run/secret'), 'paris').response(
        None
    )
    assert answer.status_int == status and b'secret' not in answer.body
    assert ('Retry-After' in answer.headers) is (status == 503)


def test_p7_a_marker_tells_of_a_deletion_to_the_owner_alone(records):
    assert not barriers.is_deleted(records, IMAGE, 'demo')
    later = mock.Mock()
    later.states.return_value = [
        deletion_markers.make_marker(records.get('image', IMAGE))
    ]
    assert barriers.is_deleted(later, IMAGE, 'demo')
    assert not barriers.is_deleted(later, IMAGE, 'other')


def test_a_conflict_is_not_ended_by_a_value_that_others_would_refuse(records):
    other = RecordStore(MemoryBackend(), 'rennes')
    other.merge(records.get('image', IMAGE))
    records.update('image', IMAGE, lambda _: {'name': 'b'})
    records.merge(other.update('image', IMAGE, lambda _: {'name': 'c'}))
    with pytest.raises(errors.ConfigurationInvalid, match='image schema'):
        conflicts.resolve(
            records, 'image', IMAGE, 'name', conflicts.SetValue([])
        )
    conflicts.resolve(records, 'image', IMAGE, 'name', conflicts.SetValue('d'))


def test_distances_between_other_sites_are_estimates(records):
    records.update('site', 'lyon', lambda _: {'position': [0, 0, 10]})
    records.update('site', 'metz', lambda _: {'position': [300, 400, 10]})
    link = links.SiteLink('lyon', 'alive', '', 7.0, *[None] * 5)
    found = links.list_sites(records, [link], 'paris', ['nice'], 'lyon')
    assert {its.name: (its.rtt_ms, its.measured) for its in found} == {
        'lyon': (0.0, True),
        'metz': (52.0, False),
        'nice': (None, False),
        'paris': (7.0, True),
    }


def test_marks_of_vectors_are_no_writes():
    mine = {'a.x': 7 | vectors.SEALED, 'a.': 10**12, 'b.x': 1, 'c.x': 3}
    assert vectors.count_writes_ahead(mine, {'a.x': 5, 'b.x': 9}) == 5


def test_who_missed_events_is_told_so(monkeypatch):
    monkeypatch.setattr(events, 'MAX_EVENTS', 2)
    kept = events.Events({}, lambda: True)
    whole = {'site': 's', 'node': 's/n', 'here': 1, 'total': 1}

    def after(at, images):
        for image in images:
            kept.report_changed({**whole, 'image': image})
        return kept.answer({'after': at, 'of': None, 'limit': 9})

    (first,) = after(0, 'aa')['events']
    assert after(first['at'], 'bc')['complete']
    late = after(first['at'], 'd')
    assert not late['complete']
    assert [its['image'] for its in late['events']] == ['c', 'd']


def test_users_hear_of_a_pause_and_not_of_each_of_500_sites():
    asked = [(f'site s{n}', errors.TransferPaused('x')) for n in range(500)]
    said = failure_causes.unavailable_error(IMAGE, 1, asked).plain
    assert 'paused' in said and '495 more' in said and len(said) < 400


def test_p9_shares_count_as_copies_of_a_spread_image():
    records = RecordStore(MemoryBackend(), 'a')
    uploads.record(records, 'a', IMAGE, bytes(32), 9, geo_policy='spread')
    decision = {'sites': ['a', 'b', 'c'], 'why': 'spread', 'each': 2}
    records.update('placement', IMAGE, lambda _: {'decision': decision})

    def with_share_at(site):
        node = f'{site}/{site}'
        held = {'image': IMAGE, 'site': site, 'node': node, 'kept': 'x'}
        held |= {'manifest': '00' * 32, 'here': 2, 'total': 3, 'stored': 6}
        records.update(
            'holding', f'{IMAGE}.{node}', lambda _: {'holding': held}
        )
        summarizer = images.ImageSummarizer(records, 'abc')
        (found,) = summarizer.summarize_all()
        assert found == summarizer.summarize(records.get('image', IMAGE))
        return found.missing_at, found.at_risk

    assert with_share_at('a') == (('b', 'c'), True)
    assert with_share_at('b') == (('c',), True)
    assert with_share_at('c') == ((), False)
