# SPDX-License-Identifier: Apache-2.0
"""Fixtures for the victim paris, the honest rennes and the hostile nantes."""

import contextlib

import pytest


@pytest.fixture
def byzantine(make_cloud):
    """A cloud in which only paris talks to nantes.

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
