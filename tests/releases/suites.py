# SPDX-License-Identifier: Apache-2.0
"""What is run with each release. A suite takes ``run``, which gives a line to
a shell in the top of the source, where ``python3`` is that release's, and
returns a ``subprocess.CompletedProcess``."""

import re

_PYTEST = 'python3 -m pytest -q -rfE --tb=short -p no:cacheprovider'
_OURS = '_on_sqlite'
_V2 = 'tests/glance/test_glance_v2_api.py'
# The others are shown with one release; their servers are not Debian's.
_ENGINES = "-k 'not riak and not cockroachdb and not ipfs and not Glance'"


def _passes(run, line):
    done = run(line)
    assert done.returncode == 0, (done.stdout + done.stderr)[-8000:]
    print(done.stdout.strip().rpartition('\n')[2])


def conformance(run):
    _passes(run, f'{_PYTEST} tests/conformance -m "not long" {_ENGINES}')


def data_api(run):
    cases = 'tests/glance/test_glance_data_api.py'
    _passes(run, f"{_PYTEST} {cases} -m 'not long' -k 'OnSQLite or OnRedis'")
    _passes(
        run,
        f'{_PYTEST} tests/integration/test_data_api_selection.py -m "not long"',
    )


def _failed(done):
    summary = done.stdout.strip().rpartition('\n')[2]
    assert re.search(r'\d+ (passed|failed)', summary), done
    print(summary)
    return set(re.findall(r'(?m)^(?:FAILED|ERROR) (\S+)', done.stdout))


def v2_api(run):
    """Glance's own suite of that release: what fails, fails on stock too."""
    done = run(f'{_PYTEST} {_V2} -m "not long"')
    failed = _failed(done)
    # A set-up that is broken would fail all of them alike.
    assert len(failed) < 20, done.stdout[-8000:]
    if not failed:
        return
    names = ' '.join(failed).replace(_OURS, '')
    stock = _failed(run(f'GLANCE_GEO_TEST_STOCK=1 {_PYTEST} {names}'))
    print('Also on stock Glance:', *sorted(stock))
    ours = [its for its in failed if its.replace(_OURS, '') not in stock]
    assert not ours, done.stdout[-8000:]


def servers(run):
    files = 'tests/integration/test_green.py tests/functional/test_servers.py'
    _passes(run, f'{_PYTEST} {files}')


def demo(run):
    _passes(run, 'python3 tools/demo')


ALL = (conformance, data_api, v2_api, servers, demo)
