# SPDX-License-Identifier: Apache-2.0
"""Cases of /v2/geo that the lab tests do not reach."""

from unittest import mock

import pytest
import webob
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.placement import shards
from glance_geo.core.records import deletion_markers, vectors
from glance_geo.operations import barriers, conflicts, images, links
from glance_geo.rest import errors as rest_errors
from glance_geo.rest.middleware import GeoMiddleware
from tests.support.image_data.chunks import IMAGE
from tests.support.records.stored_records import memory_store


@pytest.fixture
def records():
    store = memory_store('paris')
    store.create('image', IMAGE, lambda _: {'name': 'a', 'owner': 'demo'})
    return store


def test_p7_before_the_context_filter_nothing_is_served():
    misplaced = GeoMiddleware(webob.Response('Glance'), pytest.fail)
    response = webob.Request.blank('/v2/geo/sites').get_response(misplaced)
    assert 'after "context"' in response.json['error']['message']
    other = webob.Request.blank('/v2/geography').get_response(misplaced)
    assert other.text == 'Glance'


@pytest.mark.parametrize(
    'kind, status',
    [(errors.BackendUnavailable, 503), (OSError, 500), (KeyError, 500)],
)
def test_p7_error_response_hides_the_exception_text(kind, status):
    response = rest_errors.from_exception(
        kind('/run/secret'), 'paris'
    ).response(None)
    assert response.status_int == status and b'secret' not in response.body
    assert ('Retry-After' in response.headers) is (status == 503)


def test_p7_deletion_marker_is_visible_only_to_the_owner(records):
    assert not barriers.is_deleted(records, IMAGE, 'demo')
    later = mock.Mock()
    later.states.return_value = [
        deletion_markers.make_marker(records.get('image', IMAGE))
    ]
    assert barriers.is_deleted(later, IMAGE, 'demo')
    assert not barriers.is_deleted(later, IMAGE, 'other')


def test_conflict_resolution_rejects_an_invalid_value(records):
    other = memory_store('rennes')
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
    result = links.list_sites(records, [link], 'paris', ['nice'], 'lyon')
    assert {
        entry.name: (entry.rtt_ms, entry.measured) for entry in result
    } == {
        'lyon': (0.0, True),
        'metz': (52.0, False),
        'nice': (None, False),
        'paris': (7.0, True),
    }


def test_seals_are_not_counted_as_writes():
    vector = {'a.x': 7 | vectors.SEALED, 'a.': 10**12, 'b.x': 1, 'c.x': 3}
    assert vectors.count_writes_ahead(vector, {'a.x': 5, 'b.x': 9}) == 5


def test_p9_shards_count_as_replicas_of_a_spread_image():
    records = memory_store('a')
    uploads.record(records, 'a', IMAGE, bytes(32), 9, geo_policy='spread')
    decision = {'sites': ['a', 'b', 'c'], 'why': 'spread', 'each': 2}
    records.update('placement', IMAGE, lambda _: {'decision': decision})

    layout = shards.layout_id(decision['sites'], 2)
    for site in 'abc':
        records.update('site', site, lambda _, s=site: {'site': {'name': s}})

    def with_share_at(site):
        node = f'{site}/{site}'
        report = {'image': IMAGE, 'site': site, 'node': node, 'kept': layout}
        report |= {'manifest': '00' * 32, 'here': 2, 'total': 3, 'stored': 6}
        records.update(
            'holding', f'{IMAGE}.{node}', lambda _: {'holding': report}
        )
        (result,) = images.list_summaries(
            records, 'abc', reachable={'a/a', 'b/b', 'c/c'}
        )
        return result.missing_at, result.at_risk

    assert with_share_at('a') == (('b', 'c'), True)
    assert with_share_at('b') == (('c',), True)
    assert with_share_at('c') == ((), False)
