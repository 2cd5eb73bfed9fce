# SPDX-License-Identifier: Apache-2.0
import json
import os
import random
import sys
from pathlib import Path

import glance
import hypothesis
import pytest
import tqdm

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / 'tools'))

from geolab import apart, layout, planning, processes  # noqa: E402

from glance_geo.db.records import fence  # noqa: E402
from tests.support import kubo, preloaded, seeds  # noqa: E402

pytest_plugins = ['tests.support.leaks', 'tests.support.suites']

# The machine may serve a site of its own.
apart.become_apart()
# So do the other workers that run tests at once (pytest-xdist).
if worker := os.environ.get('PYTEST_XDIST_WORKER'):
    number = int(worker.removeprefix('gw'))
    workers = int(os.environ['PYTEST_XDIST_WORKER_COUNT'])
    share = len(planning.PORTS) // workers
    mine = planning.PORTS[number * share :][:share]
    os.environ[planning.PORTS_VARIABLE] = f'{mine[0]}-{mine[-1]}'
    # Each worker is pinned to its share of the cores, or to one core if there
    # are more workers than cores. Otherwise the dozen processes of one test
    # starve all other workers, and threads that pass the interpreter lock
    # between two busy cores take twice as long.
    cores = sorted(os.sched_getaffinity(0))
    os.sched_setaffinity(0, cores[number % len(cores) :: workers])

processes.popen = preloaded.start
# Otherwise the first progress bar starts a thread that never exits.
tqdm.tqdm.monitor_interval = 0

hypothesis.settings.register_profile(
    'glance-geo',
    deadline=None,
    print_blob=True,
    derandomize=seeds.given() is None,
    # The same examples each time find less than new ones do.
    max_examples=50 if seeds.given() is None else 100,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],
)
hypothesis.settings.load_profile('glance-geo')


def pytest_report_header():
    """Say what decides what is generated, and in which order sets are."""
    return [
        f'{name}={os.environ.get(name, "")}'
        for name in (seeds.VARIABLE, 'PYTHONHASHSEED')
    ]


@pytest.fixture(scope='session', autouse=True)
def fences(tmp_path_factory):
    """Where the tests' sites note their numbers: not in this host's /run."""
    fence.DEFAULT_DIRECTORY = str(tmp_path_factory.mktemp('fences'))


@pytest.fixture(autouse=True)
def nothing_was_told():
    """Let the log say again what it has said in another test."""
    for name, module in list(sys.modules.items()):
        if name.startswith('glance_geo.') and hasattr(module, 'INCIDENTS'):
            module.INCIDENTS._incidents.clear()


@pytest.fixture
def rng(request):
    """A random generator, from the test's own seed (see ``seeds``)."""
    return random.Random(seeds.seed_of(request.node.nodeid))


@pytest.fixture(scope='session')
def nodes(tmp_path_factory):
    """Two nodes of IPFS that know each other."""
    kubo.needed()
    made = kubo.network(tmp_path_factory.mktemp('kubo'), 2)
    yield made
    for each in made:
        each.kill()


@pytest.fixture(scope='session')
def lossy(tmp_path_factory):
    """A node that may be told to lose blocks."""
    kubo.needed()
    made = kubo.Kubo(tmp_path_factory.mktemp('lossy'))
    path = made.folder / 'ipfs' / 'config'
    config = json.loads(path.read_text())
    config['API']['Authorizations']['glance-geo']['AllowedPaths'] = ['/api/v0']
    path.write_text(json.dumps(config))
    yield made.start()
    made.kill()


@pytest.fixture
def here(nodes):
    """A node of IPFS, with the least rights."""
    return nodes[0]


@pytest.fixture(scope='session')
def glance_work_folder(tmp_path_factory):
    """A folder in which Glance's own tests find their data.

    They open files by paths relative to Glance's source tree.
    """
    folder = tmp_path_factory.mktemp('glance-work')
    (folder / 'glance').symlink_to(Path(glance.__file__).parent)
    (folder / 'etc').mkdir()
    for entry in layout.shipped_paste().parent.iterdir():
        (folder / 'etc' / entry.name).symlink_to(entry)
    return folder
