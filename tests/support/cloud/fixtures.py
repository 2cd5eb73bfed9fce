# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin with ``make_cloud``, ``cloud`` and related fixtures."""

import collections
import contextlib
import logging
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.support.harness import seeds

_MEMORY = '/dev/shm'
_MIN_FREE_BYTES = 2 << 30


@contextlib.contextmanager
def open_cloud(seed, real_time=False, **options):
    """Yield an empty ``Cloud``, and remove it afterwards.

    :param real_time: use threads, sockets and TLS instead of the simulation
    :param options: options of all nodes that differ from the defaults
    :raises AssertionError: a task of an agent raised an unexpected exception
    """
    # Imported late, because Glance takes two seconds to load.
    from tests.support.cloud.cloud import Cloud
    from tests.support.cloud.real_time import RealTime
    from tests.support.cloud.simulation import Simulation

    # The path of a Unix socket must be short, and disk flushes take most of
    # the time of a simulation.
    in_memory = shutil.disk_usage(_MEMORY).free > _MIN_FREE_BYTES
    with (
        tempfile.TemporaryDirectory(dir=_MEMORY if in_memory else None) as top,
        _no_tracebacks(),
        RealTime() if real_time else Simulation(seed) as environment,
        contextlib.closing(Cloud(environment, Path(top), options)) as cloud,
    ):
        yield cloud


@contextlib.contextmanager
def _no_tracebacks():
    """Fail if a task survives a bug, which it logs with a traceback."""
    handler, logged = logging.Handler(logging.WARNING), []
    handler.emit = lambda r: r.exc_info and logged.append(handler.format(r))
    logger = logging.getLogger('glance_geo')
    logger.addHandler(handler)
    try:
        yield
    finally:
        logger.removeHandler(handler)
    assert not logged, logged[0]


@pytest.fixture
def make_cloud(request):
    """Return a function that starts a cloud. A test can call it once.

    The function takes the names of the nodes, by default three sites. ``edge``
    names the edge sites; all others are core sites. Its other arguments are
    those of ``open_cloud``. The mark ``real_time`` selects real time too.
    """
    from glance_geo.core.roles import Role

    def make(*names, edge=(), **options):
        if request.node.get_closest_marker('real_time'):
            options['real_time'] = True
        seed = seeds.seed_of(request.node.nodeid)
        cloud = stack.enter_context(open_cloud(seed, **options))
        for name in names or ('paris', 'rennes', 'nantes'):
            is_edge = name.partition('/')[0] in edge
            cloud.add(name, Role.EDGE if is_edge else Role.CORE)
        cloud.start()
        return cloud

    with contextlib.ExitStack() as stack:
        yield make


@pytest.fixture
def cloud(make_cloud):
    """The running core sites paris, rennes and nantes."""
    return make_cloud()


@pytest.fixture
def leases(monkeypatch):
    """Return a function that counts the replicas on which a node's running
    agent has granted a lease.
    """
    from glance_geo.replication.replicas.leases import LeaseManager

    granted, grant = collections.defaultdict(set), LeaseManager.grant

    def record(manager, request):
        response = grant(manager, request)
        results = zip(request.replicas, response.results, strict=True)
        granted[manager] |= {key for key, result in results if result is True}
        return response

    monkeypatch.setattr(LeaseManager, 'grant', record)
    return lambda node: len(granted[node.agent.storage.leases])
