# SPDX-License-Identifier: Apache-2.0
"""P3, P4: many sites in one process, over a simulated network and clock."""

import logging

import pytest
from studylib import scale, scenarios

from tests.support.harness.tiers import variants


@pytest.fixture(autouse=True)
def quiet():
    """Silence the many log messages about cut links."""
    logger = logging.getLogger('glance_geo')
    before = logger.level
    logger.setLevel(logging.CRITICAL)
    yield
    logger.setLevel(before)


def ignore(text):
    """Discard a progress message."""


def check(result):
    """Check a result against the targets for a cloud of 500 sites."""
    summary = scale.summary(result)
    assert summary['idle_bytes_per_s'] <= 2000
    assert summary['spread_hops'] <= 5
    assert summary['spread_sends_per_site'] <= 3
    # Not every site that is notified of a change polls for it.
    assert summary['spread_questions'] <= result['partners']


def test_p4_a_cloud_is_idle_when_nothing_changes():
    check(scale.run(16, 32, 1, ignore))


def test_p4_a_cloud_of_several_nodes_is_as_idle():
    check(scale.run(8, 16, 1, ignore, nodes=3))


@pytest.mark.long
def test_p4_a_large_cloud_is_idle_when_nothing_changes():
    check(scale.run(300, 300, 1, ignore))


def check_outcome(name, sites):
    """Run a fault scenario and check that the sites converge afterwards."""
    outcome = scenarios.run(name, sites, 1, ignore)
    assert outcome.is_good, outcome


@pytest.mark.parametrize(
    'name', variants(['cuts', 'nodes that stop'], ['cuts'])
)
def test_p3_sites_converge_after_faults(name):
    check_outcome(name, 6)


@pytest.mark.long
@pytest.mark.parametrize('name', scenarios.SCENARIOS)
def test_p3_many_sites_converge_after_faults(name):
    check_outcome(name, 20)
