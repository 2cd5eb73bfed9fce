# SPDX-License-Identifier: Apache-2.0
"""The suites that run against each release.

A suite takes ``run``, which executes a shell command at the root of the source
tree, with that release's ``python3``, and returns a
``subprocess.CompletedProcess``.
"""

import re

_PYTEST = 'python3 -m pytest -q -rfE --tb=short -p no:cacheprovider'
_OURS = '_on_sqlite'
_CONFIGURATION = 'tests/functional/configuration'
# The golden files do not depend on the release of Glance.
CONFORMANCE = 'tests/conformance --ignore-glob="*_formats.py" -m "not long"'
_V2 = 'tests/glance/test_glance_v2_api.py'
# The other backends are tested with one release; Debian lacks their servers.
_BACKENDS = (
    "-k 'not (riak or mariadb or galera or postgresql or cockroachdb or ipfs "
    "or Glance)'"
)
LOAD_DRIVERS = """
import glance_geo.db.backends.sql.backend
import glance_geo.db.backends.redis.backend
import glance_geo.db.backends.riak.backend
from glance_geo.db import sql_url
from glance_geo.store.ipfs import rpc
import sqlalchemy
sqlalchemy.create_engine(sql_url.parse('cockroachdb://host/db', 'test'))
rpc.NodeRPC('/ip4/127.0.0.1/tcp/5001/http')
"""
"""Python code that fails unless the client of every backend is usable."""


def _passes(run, line):
    result = run(line)
    assert result.returncode == 0, (result.stdout + result.stderr)[-8000:]
    print(result.stdout.strip().rpartition('\n')[2])


def conformance(run):
    _passes(run, f'{_PYTEST} {CONFORMANCE} {_BACKENDS}')


def data_api(run):
    cases = 'tests/glance/test_glance_data_api.py'
    backends = 'OnSQLite or OnRedis and not Sentinel and not Cluster'
    _passes(run, f"{_PYTEST} {cases} -k '{backends}'")
    _passes(
        run,
        f'{_PYTEST} {_CONFIGURATION}/test_data_api_selection.py -m "not long"',
    )
    _passes(
        run,
        f'{_PYTEST} {_CONFIGURATION}/test_glance_manage.py '
        f'{_CONFIGURATION}/test_config_check.py -k "not server_urls"',
    )


def _failed(result):
    summary = result.stdout.strip().rpartition('\n')[2]
    assert re.search(r'\d+ (passed|failed)', summary), result
    print(summary)
    return set(re.findall(r'(?m)^(?:FAILED|ERROR) (\S+)', result.stdout))


def v2_api(run):
    """Run that release's Glance suite; any failure must also occur on
    stock.
    """
    result = run(f'{_PYTEST} {_V2} -k {_OURS}')
    failed = _failed(result)
    # A broken setup would fail all tests, on stock Glance too.
    assert len(failed) < 20, result.stdout[-8000:]
    if not failed:
        return
    names = ' '.join(failed).replace(_OURS, '')
    stock = _failed(run(f'GLANCE_GEO_TEST_STOCK=1 {_PYTEST} {names}'))
    print('Also on stock Glance:', *sorted(stock))
    regressions = [
        test for test in failed if test.replace(_OURS, '') not in stock
    ]
    # The end of the output has only warnings, and not the tracebacks.
    print(result.stdout)
    assert not regressions


def servers(run):
    files = f'tests/unit/test_green.py {_CONFIGURATION}/test_servers.py'
    _passes(run, f'{_PYTEST} {files}')


def demo(run):
    _passes(run, 'python3 tools/demo')


ALL = (conformance, data_api, v2_api, servers, demo)
