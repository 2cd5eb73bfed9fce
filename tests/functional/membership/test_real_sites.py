# SPDX-License-Identifier: Apache-2.0
"""A site joins and leaves while the other sites serve images."""

import json

import pytest

from tests.support.sites.labs import command, geo_json, serve, wait

pytestmark = pytest.mark.real_servers

SITES = ('paris', 'rennes')


@pytest.fixture
def quiet(tmp_path):
    yield from serve(tmp_path / 'lab', SITES, cores=SITES, apis=[])


def states(lab, site):
    return {
        row['site']: row['state']
        for row in geo_json(lab, site, 'site', 'list')
    }


def test_a_site_joins_and_leaves(quiet):
    quiet.join('lyon', by='paris')
    others = {'paris': 'alive', 'rennes': 'alive', 'lyon': 'alive'}
    for site in others:
        wait(
            lambda s=site: states(quiet, s) == {**others, s: 'this site'},
            60,
            f'site {site} does not find the others',
        )

    def is_described():
        listed = geo_json(quiet, 'paris', 'site', 'list')[0]
        return listed['rtt_ms'] and listed['release']

    # A site can answer before its record, with the release, has replicated.
    wait(is_described, 60)

    def is_safe():
        done = command(
            quiet,
            'lyon',
            *'glance-geo site drain -f json'.split(),
            check=False,
        )
        return done.returncode == 0 and json.loads(done.stdout)['safe']

    wait(is_safe, 60)
    wait(lambda: states(quiet, 'paris')['lyon'] == 'leaving', 60)
    left = geo_json(quiet, 'lyon', 'site', 'leave')
    assert left['retired_by'] in SITES
    for site in SITES:
        wait(lambda s=site: states(quiet, s)['lyon'] == 'retired', 60)
