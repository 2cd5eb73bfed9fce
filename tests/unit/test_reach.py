# SPDX-License-Identifier: Apache-2.0
"""What other sites need can't be removed by what one site sees."""

import pytest
import webob.exc

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, meet
from tests.support.locations import (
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


@pytest.fixture
def sites():
    made = [api.load('memory://', site=name) for name in ('paris', 'rennes')]
    yield made
    for data_api in made:
        data_api.close()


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
def test_p4_the_last_location_that_others_can_read_stays(sites, way):
    paris, rennes = sites
    create(paris, GEO, FILE)
    meet(*sites)
    with pytest.raises(webob.exc.HTTPConflict, match='geo_policy'):
        way(paris, GEO)
    meet(*sites)
    assert urls(paris) == {GEO, FILE}
    assert urls(rennes) == {GEO}
    # What is the site's own goes, by all ways.
    way(paris, FILE)
    assert urls(paris) == {GEO}


def test_a_deletion_alone_leaves_it_until_the_image_goes(sites):
    """Glance removes each location, then the image: if it fails in between,
    the image is whole."""
    paris, rennes = sites
    create(paris, GEO, FILE)
    meet(*sites)
    for each in seen(paris):
        paris.image_location_delete(ADMIN, ID, each['id'], 'deleted')
    assert urls(paris) == {GEO}
    paris.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    paris.image_destroy(ADMIN, ID)
    meet(*sites)
    assert resolved_values(rennes.records.get('image', ID))['deletion'][
        'deleted'
    ]


def test_sites_that_are_named_and_not_known_yet_need_it(sites):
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
def test_what_no_other_site_may_read_is_the_sites_own(sites, lone):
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


def test_an_import_takes_back_what_it_added(sites):
    paris, rennes = sites
    create(paris, FILE)
    paris.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    paris.image_location_add(ADMIN, ID, location(GEO))
    meet(*sites)
    remove(paris, GEO)
    assert urls(paris) == {FILE}
    # Once the import is over, others may use it.
    paris.image_location_add(ADMIN, ID, location(GEO))
    paris.image_delete_property_atomic(ID, 'os_glance_import_task', 't')
    with pytest.raises(webob.exc.HTTPConflict):
        remove(paris, GEO)


def test_an_import_takes_nothing_back_that_was_there_before(sites):
    paris, _ = sites
    create(paris, GEO)
    paris.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    paris.image_location_add(ADMIN, ID, location(FILE))
    with pytest.raises(webob.exc.HTTPConflict):
        remove(paris, GEO)


def test_a_row_of_an_import_becomes_a_location_of_all_sites(sites):
    """A parallel import adds a row with a stand-in, and fills it in."""
    paris, rennes = sites
    create(paris, FILE)
    paris.image_location_add(ADMIN, ID, location('pending://geo', 'pending'))
    (row,) = [each for each in seen(paris) if each['status'] == 'pending']
    paris.image_location_update(ADMIN, ID, {**row, **location(GEO)})
    meet(*sites)
    assert GEO in urls(rennes)


def test_p4_two_sites_do_not_each_remove_what_the_other_leaves(sites):
    paris, rennes = sites
    create(paris, GEO, SWARM)
    announce(*sites)
    with pytest.raises(webob.exc.HTTPConflict, match='paris'):
        remove(rennes, SWARM)
    remove(paris, GEO)
    meet(*sites)
    assert urls(paris) == urls(rennes) == {SWARM}


def test_another_site_decides_once_the_home_is_retired(sites):
    paris, rennes = sites
    create(paris, GEO, SWARM)
    announce(*sites)
    rennes.records.update(
        'site', 'paris', lambda present: {'retired': {'by': 'rennes', 'at': 1}}
    )
    rennes.records.update(
        'site', 'nantes', lambda present: {'site': {'name': 'nantes'}}
    )
    with pytest.raises(webob.exc.HTTPConflict, match='nantes'):
        remove(rennes, SWARM)
