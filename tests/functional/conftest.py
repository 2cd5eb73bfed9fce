# SPDX-License-Identifier: Apache-2.0
"""Clients of a module's ``lab``, and fixtures for attacks."""

import contextlib

import pytest

from tests.support.sites.labs import Client, heal


@pytest.fixture
def paris(lab):
    return Client(lab, 'paris')


@pytest.fixture
def rennes(lab):
    return Client(lab, 'rennes')


@pytest.fixture
def admin(lab):
    return Client(lab, 'paris', 'root:demo:admin')


@pytest.fixture
def healed(lab):
    """Restore all links and processes after the test."""
    yield
    heal(lab, ('ipfs', 'agent', 'glance-api')[not lab.state.get('ipfs') :])


@pytest.fixture
def sites(lab, healed):
    return [Client(lab, site) for site in lab.sites]


@pytest.fixture
def byzantine(make_cloud):
    """A cloud in which the malicious site nantes reaches only paris.

    Stability rounds are frequent, because many attacks aim at them.
    """
    cloud = make_cloud(tombstone_gc_interval=10)
    _, rennes, nantes = cloud
    cloud.cut(rennes, nantes)
    return cloud


@pytest.fixture
def opened():
    """Return a function that keeps a connection open until the test ends."""
    with contextlib.ExitStack() as stack:
        yield stack.enter_context


@pytest.fixture
def closing(opened):
    """Return a function that closes an object when the test ends."""
    return lambda each: opened(contextlib.closing(each))
