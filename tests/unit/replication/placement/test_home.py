# SPDX-License-Identifier: Apache-2.0
"""If several sites start to upload the same image, only one succeeds (P4)."""

import pytest
from glance.common.exception import InvalidImageStatusTransition as Refused

from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.db.calls.image_home import BINDING_STATUSES
from glance_geo.replication.placement import home
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, merge_all
from tests.support.records.locations import FILE, create, location

SITES = 'paris', 'rennes', 'nantes'
WAYS = *BINDING_STATUSES, 'lock', 'location'


class Agent(api.NoAgent):
    """Makes the home hand over an image, then calls ``meanwhile``."""

    def __init__(self, site, sites):
        self.site, self.sites = site, sites
        self.meanwhile = lambda: None

    def claim_home(self, image_id):
        (home_records,) = (
            site_api.records
            for site, site_api in self.sites.items()
            if resolved_values(site_api.records.get('image', ID))['home']
            == site
        )
        home.hand_over(home_records, home_records.site, image_id, self.site)
        merge_all(*self.sites.values())
        self.meanwhile()


def add_location(data_api, read):
    """Save as Glance does after a PATCH, without ``from_state``."""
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
    """Three sites that know a queued image whose home is paris."""
    data_apis = {}
    for name in SITES:
        agent = Agent(name, data_apis)
        data_apis[name] = api.load('memory://', site=name, node_agent=agent)
        data_apis[name].agent = agent
    create(data_apis['paris'], status='queued')
    merge_all(*data_apis.values())
    yield data_apis
    for site_api in data_apis.values():
        site_api.close()


@pytest.mark.parametrize('other', ['paris', 'nantes'])
@pytest.mark.parametrize('others_way', ['saving', 'lock'])
@pytest.mark.parametrize('way', WAYS)
def test_p4_upload_is_refused_if_the_home_moved_on(
    sites, way, others_way, other
):
    sites['rennes'].agent.meanwhile = lambda: begin(sites[other], others_way)
    with pytest.raises(Refused, match=f'ite {other}'):
        begin(sites['rennes'], way)


@pytest.mark.parametrize('way', WAYS)
def test_p4_every_kind_of_upload_claims_the_home(sites, way):
    begin(sites['rennes'], way)
    assert (
        resolved_values(sites['paris'].records.get('image', ID))['home']
        == 'rennes'
    )


@pytest.mark.parametrize('status', BINDING_STATUSES)
def test_p4_location_is_refused_after_a_concurrent_upload(sites, status):
    read = sites['rennes'].image_get(ADMIN, ID)
    begin(sites['paris'], status)
    merge_all(*sites.values())
    with pytest.raises(Refused, match='site paris'):
        add_location(sites['rennes'], read)
