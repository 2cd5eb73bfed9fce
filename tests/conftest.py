# SPDX-License-Identifier: Apache-2.0
import contextlib
import gc
import json
import os
import random
import sys
from pathlib import Path

import glance
import hypothesis
import pytest
import tqdm
from geolab import isolation, layout, planning, processes

# Isolate the tests from a real site that may run on this machine. This must
# precede the import of stevedore, which then chooses its cache directory.
isolation.isolate_process()

from glance_geo.db.records import fence  # noqa: E402
from tests.support.harness import library_costs, preloaded, seeds  # noqa: E402
from tests.support.servers import kubo  # noqa: E402

pytest_plugins = [
    'tests.support.cloud.fixtures',
    'tests.support.harness.leaks',
    'tests.support.harness.runtimes',
    'tests.support.harness.suites',
]

# Give each pytest-xdist worker its own range of ports.
if worker := os.environ.get('PYTEST_XDIST_WORKER'):
    number = int(worker.removeprefix('gw'))
    workers = int(os.environ['PYTEST_XDIST_WORKER_COUNT'])
    share = len(planning.PORTS) // workers
    mine = planning.PORTS[number * share :][:share]
    os.environ[planning.PORTS_VARIABLE] = f'{mine[0]}-{mine[-1]}'

processes.popen = preloaded.start
library_costs.reduce()
# Otherwise the first progress bar starts a thread that never exits.
tqdm.tqdm.monitor_interval = 0

hypothesis.settings.register_profile(
    'glance-geo',
    deadline=None,
    print_blob=True,
    derandomize=seeds.given() is None,
    # Fresh seeds find more bugs than fixed ones, so they get more examples.
    max_examples=50 if seeds.given() is None else 100,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile('glance-geo')


def pytest_report_header():
    """Show the seeds that determine generated data and the order of sets."""
    return [
        f'{name}={os.environ.get(name, "")}'
        for name in (seeds.VARIABLE, 'PYTHONHASHSEED')
    ]


def pytest_collection_finish():
    """Keep the garbage collector from scanning all test modules repeatedly."""
    gc.collect()
    gc.freeze()


@pytest.fixture(scope='session', autouse=True)
def fences(tmp_path_factory):
    """Keep this process's fence files separate from those of other workers."""
    fence.DEFAULT_DIRECTORY = str(tmp_path_factory.mktemp('fences'))


@pytest.fixture(autouse=True)
def reset_log_deduplication():
    """Reset log deduplication, so that each test sees its own messages."""
    for name, module in list(sys.modules.items()):
        if name.startswith('glance_geo.') and hasattr(module, 'INCIDENTS'):
            module.INCIDENTS._incidents.clear()


@pytest.fixture
def rng(request):
    """A random generator, from the test's own seed (see ``seeds``)."""
    return random.Random(seeds.seed_of(request.node.nodeid))


@pytest.fixture(scope='session')
def nodes(tmp_path_factory):
    """Two IPFS nodes that are peers."""
    kubo.skip_if_unavailable()
    daemons = kubo.network(tmp_path_factory.mktemp('kubo'), 2)
    yield daemons
    for daemon in daemons:
        daemon.kill()


@pytest.fixture(scope='session')
def lossy(tmp_path_factory):
    """An IPFS node whose API allows removing blocks."""
    kubo.skip_if_unavailable()
    daemon = kubo.Kubo(tmp_path_factory.mktemp('lossy'))
    path = daemon.directory / 'ipfs' / 'config'
    config = json.loads(path.read_text())
    config['API']['Authorizations']['glance-geo']['AllowedPaths'] = ['/api/v0']
    path.write_text(json.dumps(config))
    yield daemon.start()
    daemon.kill()


@pytest.fixture
def here(nodes):
    """An IPFS node whose API grants only the minimum permissions."""
    return nodes[0]


@pytest.fixture(scope='session')
def glance_work_directory(tmp_path_factory):
    """A working directory in which Glance's own tests find their data.

    They open files by paths relative to Glance's source tree.
    """
    directory = tmp_path_factory.mktemp('glance-work')
    (directory / 'glance').symlink_to(Path(glance.__file__).parent)
    (directory / 'etc').mkdir()
    for entry in layout.shipped_paste().parent.iterdir():
        (directory / 'etc' / entry.name).symlink_to(entry)
    return directory


@pytest.fixture(autouse=True)
def restore_working_directory():
    """libfuse changes to ``/`` when a test serves a mount in its process."""
    with contextlib.chdir('.'):
        yield


@pytest.fixture
def in_glance_work_directory(glance_work_directory, monkeypatch):
    monkeypatch.chdir(glance_work_directory)
