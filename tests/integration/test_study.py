# SPDX-License-Identifier: Apache-2.0
"""P3, P4: many sites in one process, over a simulated network and clock."""

import logging

import pytest
from studylib import scale, scenarios

from tests.support.tiers import variants


@pytest.fixture(autouse=True)
def quiet():
    """Sites say a lot about links that are cut."""
    logger = logging.getLogger('glance_geo')
    before = logger.level
    logger.setLevel(logging.CRITICAL)
    yield
    logger.setLevel(before)


def ignore(text):
    """Take no notice of progress."""


def check(found):
    """Check a cloud by the goals of one of 500 sites."""
    summary = scale.summary(found)
    assert summary['idle_bytes_per_s'] <= 2000
    assert summary['spread_hops'] <= 5
    assert summary['spread_sends_per_site'] <= 3
    # Not each site that hears of a change asks whether there is one.
    assert summary['spread_questions'] <= found['partners']


def test_p4_a_cloud_is_idle_when_nothing_changes():
    check(scale.run(16, 32, 1, ignore))


def test_p4_a_cloud_of_several_nodes_is_as_idle():
    check(scale.run(8, 16, 1, ignore, nodes=3))


@pytest.mark.long
def test_p4_a_large_cloud_is_idle_when_nothing_changes():
    check(scale.run(300, 300, 1, ignore))


def check_outcome(name, sites):
    """Let sites go through a trouble; see that they agree afterwards."""
    outcome = scenarios.run(name, sites, 1, ignore)
    assert outcome.is_good, outcome


@pytest.mark.parametrize(
    'name', variants(['cuts', 'nodes that stop'], ['cuts'])
)
def test_p3_sites_agree_after_troubles(name):
    check_outcome(name, 6)


@pytest.mark.long
@pytest.mark.parametrize('name', scenarios.SCENARIOS)
def test_p3_many_sites_agree_after_troubles(name):
    check_outcome(name, 20)
