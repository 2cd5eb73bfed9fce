# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin with runtimes for components, in simulated or real time."""

import pytest
from studylib.clock import Clock

from glance_geo.replication.runtime.runtime import Runtime


@pytest.fixture
def simulation():
    """Simulated time. ``simulation.run(seconds)`` runs all due tasks."""
    return Clock(seed=1)


@pytest.fixture
def runtime(simulation):
    """A runtime whose tasks run in ``simulation``, without threads."""
    return simulation.runtime()


@pytest.fixture
def threaded_runtime():
    """A runtime with real threads, for components that use sockets."""
    system = Runtime.system()
    yield system
    system.stop()
