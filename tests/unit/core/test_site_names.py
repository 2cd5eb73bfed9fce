# SPDX-License-Identifier: Apache-2.0
"""Every Keystone region has one site name, in the server and the client."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.conf import agent_options, options
from glance_geo.core import site_names
from glance_geo_client import site_names as client_names


@given(st.text(max_size=255) | st.text('aB1-_ ', min_size=30, max_size=40))
def test_every_region_has_the_same_valid_name_on_both_sides(region):
    name = site_names.from_region(region)
    assert options.is_name(name)
    assert client_names.from_region(region) == name


@given(st.from_regex(options._NAME, fullmatch=True))
def test_existing_sites_keep_their_names(name):
    assert site_names.parse(name) == name


@pytest.mark.parametrize(
    'region, name',
    [
        ('RegionOne', 'regionone'),
        ('EU_West 1', 'eu-west-1'),
        ('Zürich', 'zurich'),
        ('東京1', '1-7092966a'),
        ('x' * 33, 'x' * 23 + '-11ba55a3'),
        ('../paris', '../paris'),
        ('{{ region }}', '{{ region }}'),
    ],
)
def test_the_rule_does_not_change(region, name):
    assert site_names.parse(region) == name


def test_peers_are_admitted_under_their_site_names():
    assert agent_options.parse_peer('RegionOne@a:1') == ('regionone', 'a', 1)
