# SPDX-License-Identifier: Apache-2.0
"""Three sites: one that is held up, an honest one, and one that is not."""

import contextlib

import pytest

from glance_geo.replication.pki import identity
from glance_geo.replication.rpc.limits import Limits
from tests.hostile import members
from tests.hostile.sites import Site

met = members.met  # a fixture


@pytest.fixture
def authority(tmp_path):
    identity.create_authority(tmp_path / 'ca')
    return tmp_path / 'ca'


@pytest.fixture
def make(tmp_path, authority):
    """Make a site; its agent runs once it is told its peers."""
    made = []

    def one(name, limits=None):
        site = Site(name, tmp_path, authority)
        site.limits = limits or Limits()
        made.append(site)
        return site

    yield one
    for site in made:
        site.stop()


@pytest.fixture
def sites(make):
    """The victim, an honest site, and a hostile one, which has keys only."""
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
    """Keep connections, and close them at the end."""
    with contextlib.ExitStack() as stack:
        yield lambda connected: stack.enter_context(connected)
