# SPDX-License-Identifier: Apache-2.0
"""Of several sites that begin to fill one image, one does (P4)."""

import contextlib

import pytest
from glance.common import exception

from glance_geo.core.records.resolution import shown
from glance_geo.db import api
from glance_geo.db.calls.image_home import BINDING
from glance_geo.replication.sync import home
from tests.support.callers import ADMIN
from tests.support.conflicts import ID, meet
from tests.support.locations import create

SITES = 'paris', 'rennes', 'nantes'
WAYS = *BINDING, 'lock'


class Agent(api.NoAgent):
    """Has the home hand an image over; then it calls ``meanwhile``."""

    def __init__(self, site, sites):
        self.site, self.sites = site, sites
        self.meanwhile = lambda: None

    def claim_home(self, image_id):
        (giver,) = (
            each.records
            for site, each in self.sites.items()
            if shown(each.records.get('image', ID))['home'] == site
        )
        home.hand_over(giver, giver.site, image_id, self.site)
        meet(*self.sites.values())
        self.meanwhile()


def begin(data_api, way):
    if way == 'lock':
        data_api.image_set_property_atomic(ID, 'os_glance_import_task', 't')
    else:
        data_api.image_update(ADMIN, ID, {'status': way}, from_state='queued')


@pytest.mark.parametrize('other', ['paris', 'nantes'])
@pytest.mark.parametrize('others_way', ['saving', 'lock'])
@pytest.mark.parametrize('way', WAYS)
def test_p4_a_home_that_was_given_and_taken_again_binds_nothing(
    way, others_way, other
):
    with contextlib.ExitStack() as stack:
        sites = {}
        agents = {name: Agent(name, sites) for name in SITES}
        for name, agent in agents.items():
            sites[name] = api.load('memory://', site=name, node_agent=agent)
            stack.callback(sites[name].close)
        create(sites['paris'], status='queued')
        meet(*sites.values())
        agents['rennes'].meanwhile = lambda: begin(sites[other], others_way)
        with pytest.raises(
            exception.InvalidImageStatusTransition, match=f'ite {other}'
        ):
            begin(sites['rennes'], way)
