# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that selects a suite and reports what the run left out.

fast (``make test``)
    Every test that is in neither of the other suites.
system (``make test-system``)
    Tests marked ``system``, and ``tests/functional`` except for one scenario.
long (``make test-long``)
    Tests marked ``long``. It also repeats all generated tests with new seeds.

Without ``--suite`` or ``--shard``, pytest runs every test that it is given.
"""

import collections

import pytest

from tests.support import shards

THREE_SITE_SCENARIO = 'tests/functional/test_sites.py'
"""The only functional module in the fast suite."""

_COMMANDS = {
    'fast': ('make test', 'lint, types and the fast tests'),
    'system': ('make test-system', 'slower tests with real processes'),
    'long': ('make test-long SHARD=name', 'soak tests and other releases'),
}


def pytest_addoption(parser):
    group = parser.getgroup('glance_geo')
    group.addoption(
        '--suite',
        choices=('fast', 'system'),
        help='run only the tests of "make test" or of "make test-system"',
    )
    group.addoption(
        '--shard',
        choices=shards.NAMES,
        help='run only the tests of one shard of "make test-long"',
    )


def suite_of(item: pytest.Item) -> str:
    """Return ``fast``, ``system`` or ``long``."""
    if item.get_closest_marker('long'):
        return 'long'
    module = item.nodeid.partition('::')[0]
    if item.get_closest_marker('system') or (
        module.startswith('tests/functional/')
        and module != THREE_SITE_SCENARIO
    ):
        return 'system'
    return 'fast'


def is_in_long_suite(item: pytest.Item) -> bool:
    """Return whether one of the shards has to run the test."""
    return any(map(item.get_closest_marker, ('long', 'generated')))


@pytest.hookimpl(tryfirst=True)  # so that "-m generated" works
def pytest_collection_modifyitems(config, items):
    selected, deselected = [], []
    for item in items:
        if 'rng' in item.fixturenames or getattr(
            item.obj, 'is_hypothesis_test', False
        ):
            item.add_marker('generated')
        (selected if _is_selected(item, config) else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


def _is_selected(item: pytest.Item, config: pytest.Config) -> bool:
    if shard := config.getoption('shard'):
        return is_in_long_suite(item) and shard in shards.shards_of(
            item.nodeid
        )
    return config.getoption('suite') in (None, suite_of(item))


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
    if suite:
        terminalreporter.section('not part of this run')
        for other, (command, tests) in _COMMANDS.items():
            if other != suite:
                terminalreporter.line(f'{command:27}{tests}')
