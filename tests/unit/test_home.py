# SPDX-License-Identifier: Apache-2.0
"""Of several sites that begin to fill one image, one does (P4)."""

import pytest
from glance.common.exception import InvalidImageStatusTransition as Refused

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.calls.image_home import BINDING_STATUSES
from glance_geo.replication.sync import home
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, meet
from tests.support.locations import FILE, create, location

SITES = 'paris', 'rennes', 'nantes'
WAYS = *BINDING_STATUSES, 'lock', 'location'


class Agent(api.NoAgent):
    """Has the home hand an image over; then it calls ``meanwhile``."""

    def __init__(self, site, sites):
        self.site, self.sites = site, sites
        self.meanwhile = lambda: None

    def claim_home(self, image_id):
        (giver,) = (
            each.records
            for site, each in self.sites.items()
            if resolved_values(each.records.get('image', ID))['home'] == site
        )
        home.hand_over(giver, giver.site, image_id, self.site)
        meet(*self.sites.values())
        self.meanwhile()


def add_location(data_api, read):
    """Save as Glance does after a PATCH: it names no state to come from."""
    values = {'status': 'active', 'locations': [location(FILE)]}
    data_api.image_update(
        ADMIN, ID, {**values, 'created_at': read['created_at']}
    )


def begin(data_api, way):
    if way == 'lock':
        data_api.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    elif way == 'location':
        add_location(data_api, data_api.image_get(ADMIN, ID))
    else:
        data_api.image_update(ADMIN, ID, {'status': way}, from_state='queued')


@pytest.fixture
def sites():
    """They all know a queued image of paris."""
    made = {}
    for name in SITES:
        agent = Agent(name, made)
        made[name] = api.load('memory://', site=name, node_agent=agent)
        made[name].agent = agent
    create(made['paris'], status='queued')
    meet(*made.values())
    yield made
    for each in made.values():
        each.close()


@pytest.mark.parametrize('other', ['paris', 'nantes'])
@pytest.mark.parametrize('others_way', ['saving', 'lock'])
@pytest.mark.parametrize('way', WAYS)
def test_p4_a_home_that_was_given_and_taken_again_binds_nothing(
    sites, way, others_way, other
):
    sites['rennes'].agent.meanwhile = lambda: begin(sites[other], others_way)
    with pytest.raises(Refused, match=f'ite {other}'):
        begin(sites['rennes'], way)


@pytest.mark.parametrize('way', WAYS)
def test_p4_each_way_to_fill_an_image_takes_its_home(sites, way):
    begin(sites['rennes'], way)
    assert (
        resolved_values(sites['paris'].records.get('image', ID))['home']
        == 'rennes'
    )


@pytest.mark.parametrize('status', BINDING_STATUSES)
def test_p4_no_location_is_added_over_bits_that_were_heard_of_meanwhile(
    sites, status
):
    read = sites['rennes'].image_get(ADMIN, ID)
    begin(sites['paris'], status)
    meet(*sites.values())
    with pytest.raises(Refused, match='site paris'):
        add_location(sites['rennes'], read)
