# SPDX-License-Identifier: Apache-2.0
"""The tests of the Redis backend, repeated on real Valkey servers."""

import os
import shutil
import subprocess
import sys

import pytest

from tests import ROOT
from tests.support.servers import servers

VALKEY = shutil.which('valkey-server')


@pytest.mark.long
@pytest.mark.skipif(not VALKEY, reason='needs valkey-server on PATH')
@pytest.mark.parametrize(
    'selection',
    [
        ('tests/conformance', '-k', 'redis and not valkey'),
        ('tests/glance/test_glance_data_api.py', '-k', 'redis'),
        (
            'tests/functional/backends/test_backend_faults.py',
            '-k',
            'not riak and not sqlite',
        ),
        ('tests/functional/backends/test_redis_durability.py',),
    ],
    ids=['conformance', 'glance', 'faults', 'durability'],
)
def test_valkey_passes_the_same_tests(selection, tmp_path):
    result = subprocess.run(
        [sys.executable, '-m', 'pytest', '--basetemp', tmp_path, *selection],
        cwd=ROOT,
        env=os.environ | {servers.PROGRAM_VARIABLE: VALKEY},
    )
    assert result.returncode == 0
