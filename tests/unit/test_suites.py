# SPDX-License-Identifier: Apache-2.0
"""The division of the tests into suites and shards leaves no test out."""

import json
import subprocess
import sys
from typing import NamedTuple

import pytest

from tests.support import metadata_backends, shards, suites
from tests.support.documents import ROOT

_COLLECT = """
import json, sys, pytest

class Plugin:
    def pytest_collection_finish(self, session):
        from tests.support import suites
        with open(sys.argv[1], 'w') as output:
            json.dump([
                (item.nodeid, suites.suite_of(item),
                 suites.is_in_long_suite(item))
                for item in session.items
            ], output)

sys.exit(pytest.main(['--collect-only', '-qq', 'tests'], [Plugin()]))
"""


class Collected(NamedTuple):
    node_id: str
    suite: str
    is_in_long_suite: bool


@pytest.fixture(scope='module')
def all_tests(tmp_path_factory):
    """Every test of the repository, whichever ones this run has selected."""
    path = tmp_path_factory.mktemp('collected') / 'tests.json'
    run = subprocess.run(
        [sys.executable, '-c', _COLLECT, path],
        cwd=ROOT,
        capture_output=True,
        text=True,
    )
    assert run.returncode == 0, run.stdout + run.stderr
    return [Collected(*row) for row in json.loads(path.read_text())]


@pytest.fixture
def long_ids(all_tests):
    return [test.node_id for test in all_tests if test.is_in_long_suite]


@pytest.fixture
def fast_ids(all_tests):
    return [test.node_id for test in all_tests if test.suite == 'fast']


def test_every_long_test_belongs_to_exactly_one_shard(long_ids):
    assigned = {node_id: shards.shards_of(node_id) for node_id in long_ids}
    assert not {
        node_id: names
        for node_id, names in assigned.items()
        if len(names) != 1
    }


def test_every_prefix_of_a_shard_matches_a_long_test(long_ids):
    """After a file is renamed, its tests must not move to another shard."""
    assert not [
        prefix
        for shard in shards.SHARDS
        for prefix in shard.prefixes
        if not any(
            node_id.startswith(f'tests/{prefix}') for node_id in long_ids
        )
    ]


def test_the_contributor_guide_lists_every_shard():
    guide = (ROOT / 'CONTRIBUTING.rst').read_text()
    assert not [name for name in shards.NAMES if f'``{name}``' not in guide]


@pytest.mark.parametrize('number', range(1, 10))
def test_the_fast_suite_checks_every_guarantee(fast_ids, number):
    assert any(f'_p{number}_' in node_id for node_id in fast_ids)


@pytest.mark.parametrize('backend', metadata_backends.NAMES)
def test_the_fast_suite_checks_every_backend(fast_ids, backend):
    assert any(
        node_id.startswith('tests/conformance/') and f'[{backend}]' in node_id
        for node_id in fast_ids
    )


def test_the_fast_suite_runs_the_real_client_at_three_sites(fast_ids):
    assert any(
        node_id.startswith(suites.THREE_SITE_SCENARIO)
        and 'openstack_client' in node_id
        for node_id in fast_ids
    )
