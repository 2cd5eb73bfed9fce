# SPDX-License-Identifier: Apache-2.0
"""An image keeps a location that all sites can read, whichever locations the
sites add and remove.
"""

import itertools

import webob.exc
from hypothesis import given, settings
from hypothesis import strategies as st

from glance_geo.db import api
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID
from tests.support.records.locations import (
    FILE,
    GEO,
    SWARM,
    announce,
    create,
    location,
    remove,
    urls,
)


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
