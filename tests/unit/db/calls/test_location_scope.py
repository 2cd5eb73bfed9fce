# SPDX-License-Identifier: Apache-2.0
"""A site cannot remove a location that other sites need."""

import itertools

import pytest
import webob.exc
from hypothesis import given, settings
from hypothesis import strategies as st

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from tests.support.records import conflicts
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all
from tests.support.records.locations import (
    FILE,
    GEO,
    SWARM,
    announce,
    create,
    location,
    remove,
    seen,
    urls,
)

sites = conflicts.sites  # a fixture


WAYS = {
    'delete and save': remove,
    'save': lambda data_api, url: data_api.image_update(
        ADMIN,
        ID,
        {'locations': [each for each in seen(data_api) if each['url'] != url]},
    ),
    'status': lambda data_api, url: [
        data_api.image_location_update(
            ADMIN, ID, {**each, 'status': 'pending_delete'}
        )
        for each in seen(data_api)
        if each['url'] == url
    ],
    'save with a status': lambda data_api, url: data_api.image_update(
        ADMIN,
        ID,
        {
            'locations': [
                {
                    **each,
                    'status': 'deleted'
                    if each['url'] == url
                    else each['status'],
                }
                for each in seen(data_api)
            ]
        },
    ),
}


@pytest.mark.parametrize('way', WAYS.values(), ids=WAYS)
def test_p4_last_shared_location_cannot_be_removed(sites, way):
    paris, rennes = sites
    create(paris, GEO, FILE)
    merge_all(*sites)
    with pytest.raises(webob.exc.HTTPConflict, match='geo_policy'):
        way(paris, GEO)
    merge_all(*sites)
    assert urls(paris) == {GEO, FILE}
    assert urls(rennes) == {GEO}
    # A site-local location can be removed in every way.
    way(paris, FILE)
    assert urls(paris) == {GEO}


@pytest.mark.parametrize('policy', ['everywhere', 'local'])
def test_shared_location_stays_until_the_image_is_deleted(sites, policy):
    """Glance removes each location and then the image. If it fails in between,
    the image must stay readable.
    """
    paris, rennes = sites
    create(paris, GEO, FILE, properties={'geo_policy': policy})
    merge_all(*sites)
    for row in seen(paris):
        paris.image_location_delete(ADMIN, ID, row['id'], 'deleted')
    assert urls(paris) == {GEO}
    paris.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    paris.image_destroy(ADMIN, ID)
    merge_all(*sites)
    assert resolved_values(rennes.records.get('image', ID))['deletion'][
        'deleted'
    ]


def test_named_but_unknown_sites_protect_a_location(sites):
    paris, _ = sites
    create(
        paris,
        GEO,
        FILE,
        properties={'geo_policy': 'sites', 'geo_sites': 'lyon'},
    )
    with pytest.raises(webob.exc.HTTPConflict):
        remove(paris, GEO)


@pytest.mark.parametrize('lone', ['geo_policy', 'site'])
def test_location_that_no_other_site_may_read_can_be_removed(sites, lone):
    paris, _ = sites
    create(
        paris,
        GEO,
        FILE,
        properties={'geo_policy': 'local'} if lone == 'geo_policy' else {},
    )
    announce(*(sites if lone == 'geo_policy' else [paris]))
    remove(paris, GEO)
    assert urls(paris) == {FILE}


def test_import_can_remove_the_location_it_added(sites):
    paris, rennes = sites
    create(paris, FILE)
    paris.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    paris.image_location_add(ADMIN, ID, location(GEO))
    merge_all(*sites)
    remove(paris, GEO)
    assert urls(paris) == {FILE}
    # After the import ends, other sites may depend on the location.
    paris.image_location_add(ADMIN, ID, location(GEO))
    paris.image_delete_property_atomic(ID, 'os_glance_import_task', 't')
    with pytest.raises(webob.exc.HTTPConflict):
        remove(paris, GEO)


def test_import_cannot_remove_an_earlier_location(sites):
    paris, _ = sites
    create(paris, GEO)
    paris.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    paris.image_location_add(ADMIN, ID, location(FILE))
    with pytest.raises(webob.exc.HTTPConflict):
        remove(paris, GEO)


def test_placeholder_of_an_import_becomes_a_shared_location(sites):
    """A parallel import adds a placeholder row and fills it in later."""
    paris, rennes = sites
    create(paris, FILE)
    paris.image_location_add(ADMIN, ID, location('pending://geo', 'pending'))
    (row,) = [row for row in seen(paris) if row['status'] == 'pending']
    paris.image_location_update(ADMIN, ID, {**row, **location(GEO)})
    merge_all(*sites)
    assert GEO in urls(rennes)


def test_p4_two_sites_cannot_remove_all_locations_between_them(sites):
    paris, rennes = sites
    create(paris, GEO, SWARM)
    announce(*sites)
    with pytest.raises(webob.exc.HTTPConflict, match='paris'):
        remove(rennes, SWARM)
    remove(paris, GEO)
    merge_all(*sites)
    assert urls(paris) == urls(rennes) == {SWARM}


def test_another_site_decides_once_the_home_is_retired(sites):
    paris, rennes = sites
    create(paris, GEO, SWARM)
    announce(*sites)
    rennes.records.update(
        'site', 'paris', lambda present: {'retired': {'by': 'rennes', 'at': 1}}
    )
    rennes.records.update(
        'site', 'nantes', lambda present: {'site': {'role': 'core'}}
    )
    with pytest.raises(webob.exc.HTTPConflict, match='nantes'):
        remove(rennes, SWARM)


@settings(max_examples=50, deadline=None)
@given(
    st.lists(
        st.tuples(
            st.sampled_from(('add', 'remove', 'remove', 'meet')),
            st.integers(0, 2),
            st.sampled_from((GEO, SWARM, FILE)),
        ),
        max_size=12,
    )
)
def test_p4_no_history_of_removals_leaves_an_image_without_data(steps):
    sites = [
        api.load('memory://', site=name)
        for name in ('paris', 'rennes', 'nantes')
    ]
    create(sites[0], GEO)
    announce(*sites)

    def pull(to, source):
        to.records.merge(source.records.get('image', ID))

    for step, at, url in steps:
        site = sites[at]
        if step == 'meet':
            pull(site, sites[(at + 1) % 3])
            pull(sites[(at + 1) % 3], site)
        elif step == 'add' and url not in urls(site):
            site.image_location_add(ADMIN, ID, location(url))
        elif step == 'remove' and url in urls(site) and len(urls(site)) > 1:
            try:
                remove(site, url)
            except webob.exc.HTTPConflict:
                assert url != FILE
    for to, source in [*itertools.permutations(sites, 2)] * 2:
        pull(to, source)
    for site in sites:
        assert urls(site) & {GEO, SWARM}
