# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that selects a suite, schedules it and summarizes the run.

fast (``make test``)
    The tests in ``tests/fast.txt``, except for those marked ``long``.
system (``make test-system``)
    All other tests that are not marked ``long``.
long (``make test-long``)
    Tests marked ``long``. It also repeats all generated tests with new seeds.

Without ``--suite`` or ``--shard``, pytest runs every test that it is given.
"""

import collections
import time
from collections.abc import Iterator

import pytest

from tests import ROOT
from tests.support.harness import shards

_TESTS = ROOT / 'tests'
_FAST = [
    f'tests/{line}'
    for line in (_TESTS / 'fast.txt').read_text().splitlines()
    if line and not line.startswith('#')
]
_SHARED_LABS = 'tests/functional/images', 'tests/functional/users'
"""Each directory runs in one worker, so that its lab starts only once."""
_SLOW_DIRECTORIES = 'tests/releases/', 'tests/glance/', 'tests/model/'
_COMMANDS = {
    'lint': ('make lint', 'the linters and the type checker'),
    'fast': ('make test', 'the tests in tests/fast.txt'),
    'system': ('make test-system', 'the manual, and all other regular tests'),
    'long': ('make test-long', 'lists the shards: new seeds, other releases'),
}
_STARTED_AT = time.monotonic()


def pytest_addoption(parser):
    group = parser.getgroup('glance_geo')
    group.addoption(
        '--suite',
        choices=('fast', 'system'),
        help='run only the tests of "make test" or of "make test-system"',
    )
    group.addoption(
        '--shard',
        choices=shards.BY_NAME,
        help='run only the tests of one shard of "make test-long"',
    )


def _module(node_id: str) -> str:
    return node_id.partition('::')[0]


def _is_complete_run(config: pytest.Config) -> bool:
    """Return whether the command line names no files."""
    return config.args_source != pytest.Config.ArgsSource.ARGS


def pytest_configure(config):
    """Collect only the modules of the fast suite or of the shard."""
    if not _is_complete_run(config):
        return
    if config.getoption('suite') == 'fast':
        config.args = _existing(map(_module, _FAST), 'tests/fast.txt')
    elif name := config.getoption('shard'):
        paths = (f'tests/{path}' for path in shards.BY_NAME[name].paths)
        config.args = _existing(paths, 'tests/support/harness/shards.py')


def _existing(names: Iterator[str], source: str) -> list[str]:
    paths = [_TESTS.parent / name for name in dict.fromkeys(names)]
    if missing := [str(path) for path in paths if not path.exists()]:
        raise pytest.UsageError(f'{source}: not found: {", ".join(missing)}')
    return [str(path) for path in paths]


def _lists(entry: str, item: pytest.Item) -> bool:
    return f'{item.nodeid}::'.startswith((f'{entry}::', f'{entry}['))


def _suite_of(item: pytest.Item) -> str:
    if item.get_closest_marker('long'):
        return 'long'
    return 'fast' if any(_lists(entry, item) for entry in _FAST) else 'system'


def _is_selected(item: pytest.Item, config: pytest.Config) -> bool:
    if shard := config.getoption('shard'):
        return _shard_of(item) == shard and any(
            map(item.get_closest_marker, ('long', 'generated'))
        )
    return config.getoption('suite') in (None, _suite_of(item))


def _problems_of_fast_suite(items: list[pytest.Item]) -> Iterator[str]:
    from tests.support.servers import metadata_backends

    for entry in _FAST:
        if not any(_lists(entry, item) for item in items):
            yield f'tests/fast.txt: {entry} matches no test'
    for part in (
        *(f'_p{number}_' for number in range(1, 11)),
        *(f'[{name}]' for name in metadata_backends.NAMES),
    ):
        if not any(part in item.name for item in items):
            yield f'tests/fast.txt: list a test with {part} in its name'


def _work_unit(node_id: str) -> str:
    """Return the module or directory whose tests must run in one worker."""
    module = _module(node_id)
    directory = module.rpartition('/')[0]
    return directory if directory in _SHARED_LABS else module


def _start_order(item: pytest.Item) -> tuple[bool, ...]:
    """Start slow modules first, so that no worker ends with one."""
    return (
        _work_unit(item.nodeid) not in _SHARED_LABS,
        not item.get_closest_marker('real_servers'),
        not item.nodeid.startswith(_SLOW_DIRECTORIES),
        not item.get_closest_marker('faults'),
    )


def _shard_of(item: pytest.Item) -> str | None:
    markers = {marker.name for marker in item.iter_markers()}
    return shards.shard_of(item.nodeid, markers)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    selected, deselected = [], []
    for item in items:
        if 'rng' in item.fixturenames or getattr(
            item.obj, 'is_hypothesis_test', False
        ):
            item.add_marker('generated')
        (selected if _is_selected(item, config) else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    problems = {
        f'tests/support/harness/shards.py: no shard has {_module(item.nodeid)}'
        for item in deselected
        if not _shard_of(item)
    }
    if config.getoption('suite') == 'fast' and _is_complete_run(config):
        problems.update(_problems_of_fast_suite(selected))
    if problems:
        # pytest-xdist shows a collection error, but not a usage error.
        report = pytest.CollectReport(
            'tests', 'failed', '\n'.join(sorted(problems)), []
        )
        config.hook.pytest_collectreport(report=report)
    items[:] = selected
    result = yield  # pytest applies -k and -m, and groups the parameters
    if config.getoption('suite') == 'system' or config.getoption('shard'):
        items.sort(key=_start_order)
    return result


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Extend ``--dist loadfile`` to the modules that share a lab."""
    from xdist.scheduler import LoadFileScheduling

    class Scheduling(LoadFileScheduling):
        def _split_scope(self, nodeid):
            return _work_unit(nodeid)

    if config.getoption('dist') == 'loadfile':
        return Scheduling(config, log)
    return None


def pytest_terminal_summary(terminalreporter, config):
    suite = 'long' if config.getoption('shard') else config.getoption('suite')
    reasons = collections.Counter(
        report.longrepr[2].removeprefix('Skipped: ')
        for report in terminalreporter.stats.get('skipped', ())
    )
    if reasons:
        terminalreporter.section('skipped')
        for reason, count in reasons.most_common():
            terminalreporter.line(f'{count:5}  {reason}')
    if not suite or config.getoption('collectonly'):
        return
    seconds = collections.Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[_module(report.nodeid)] += report.duration
    total = time.monotonic() - _STARTED_AT
    terminalreporter.section(f'slowest files, of a run of {total:.0f} s')
    for module, duration in seconds.most_common(5):
        terminalreporter.line(f'{duration:5.0f} s  {module}')
    terminalreporter.section('not part of this run')
    for other, (command, tests) in _COMMANDS.items():
        if other != suite:
            terminalreporter.line(f'{command:18}{tests}')
