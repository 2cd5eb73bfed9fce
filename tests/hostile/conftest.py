# SPDX-License-Identifier: Apache-2.0
"""Fixtures for a victim site, an honest site and a hostile site."""

import contextlib

import pytest

from glance_geo.replication.pki import ca
from glance_geo.replication.rpc.limits import Limits
from tests.hostile import members
from tests.hostile.sites import Site

met = members.met  # a fixture


@pytest.fixture
def authority(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    return tmp_path / 'ca'


@pytest.fixture
def make(tmp_path, authority):
    """Return a factory of sites that are stopped after the test."""
    created = []

    def one(name, limits=None):
        site = Site(name, tmp_path, authority)
        site.limits = limits or Limits()
        created.append(site)
        return site

    yield one
    for site in created:
        site.stop()


@pytest.fixture
def sites(make):
    """The victim, an honest site, and a hostile site that has keys but no
    agent.
    """
    victim, honest, hostile = (
        make(name) for name in ('paris', 'rennes', 'nantes')
    )
    victim.serve()
    honest.serve()
    victim.connect([honest])
    honest.connect([victim])
    victim.run()
    honest.run()
    return victim, honest, hostile


@pytest.fixture
def opened():
    """Return a function that keeps a connection open until the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda connected: stack.enter_context(connected)
