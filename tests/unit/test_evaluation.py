# SPDX-License-Identifier: Apache-2.0
"""What ``tools/study wan`` chooses to run, and what it makes of the cells."""

import collections
import math
import subprocess
import sys
import time

import pytest
from geolab import apart, clocks
from geolab.processes import LabError
from hypothesis import given, settings
from hypothesis import strategies as st
from studylib import cli, scratch
from studylib.evaluation import compare, findings, matrix, report
from studylib.evaluation.matrix import Cell
from studylib.evaluation.results import Results

ENGINES = ('sqlite', 'redis', 'postgresql')
ALL = matrix.cells(
    matrix.SCENARIOS, ENGINES, matrix.SITES, matrix.RTTS, matrix.LOSSES
)
CONDITIONS = {'rate': 100, 'cc': 'cubic', 'testbed': None}
RUN = dict.fromkeys(('command', 'date', 'commit', 'machine', 'software'), 'x')


@settings(max_examples=10)
@given(st.integers(0, 7200), st.integers())
def test_a_budget_takes_whole_comparisons_that_fit(budget, seed):
    chosen = matrix.within(budget, ALL)
    assert matrix.seconds(chosen) <= budget
    points = collections.Counter(cell.point for cell in chosen)
    assert set(points.values()) <= {len(ENGINES)}
    assert sorted(matrix.ordered(chosen, seed, 15)) == sorted(chosen)


def test_twenty_minutes_answer_every_question():
    chosen = matrix.within(20 * 60, ALL)
    assert {cell.scenario for cell in chosen} == set(matrix.SCENARIOS)
    assert {0, 100} <= {
        its.rtt for its in chosen if its.scenario == 'requests'
    }
    assert len(matrix.within(math.inf, ALL)) == len(ALL)


def test_engines_take_turns_where_their_clouds_fit_side_by_side():
    order = matrix.ordered(ALL, 1, 15)
    assert order != matrix.ordered(ALL, 2, 15)
    last, standing, most = {its.deployment: its for its in order}, set(), 0
    for cell in order:
        standing.add(cell.deployment)
        assert len(standing) == 1 or sum(its.sites for its in standing) <= 15
        most = max(most, len(standing))
        if cell == last[cell.deployment]:
            standing.remove(cell.deployment)
    assert most == len(ENGINES)


def timed(engine, cpu=0.5, **kinds):
    times = {kind: [ms] for kind, ms in kinds.items()}
    return {
        Cell('requests', engine, 3, 0, 0): {
            'cpu': cpu,
            'figures': {'ms': times},
        }
    }


@pytest.mark.parametrize(
    'ours, best, goal',
    [
        (timed('sqlite', show=1, list=1), 'SQLite per site.', ': met'),
        (timed('sqlite', show=1, list=90), 'Stock on PostgreSQL.', 'MISSED'),
        (timed('sqlite', show=1), 'SQLite per site.', 'MISSED'),
        (timed('sqlite', 0.81, show=1, list=1), 'The median', 'LAN: no valid'),
    ],
    ids=['faster', 'slower', 'unanswered', 'void'],
)
def test_verdicts_follow_the_cells(ours, best, goal):
    choice, share = findings.of(ours | timed('postgresql', show=10, list=10))
    assert choice.verdict.startswith(best)
    assert goal in share.verdict


def test_a_verdict_compares_also_where_a_larger_cloud_has_one_engine():
    def burst(engine, sites, cpu):
        found = {'ms': {'show': [sites]}, 'spread_seconds': 1}
        cell = Cell('burst', engine, sites, 100, 0)
        return {cell: {'cpu': cpu, 'figures': found}}

    (finding,) = findings.of(
        burst('sqlite', 3, 0.5)
        | burst('postgresql', 3, 0.5)
        | burst('sqlite', 45, 1.0)
        | burst('postgresql', 45, 0.5)
    )
    assert '(3 sites, 100 ms): SQLite' in finding.verdict


def test_a_report_shows_what_is_void_and_what_failed(tmp_path):
    results, failed = Results(tmp_path), Cell('burst', 'redis', 9, 20, 0.1)
    results.begin(CONDITIONS, RUN)
    ((busy, found),) = timed('sqlite', 0.9, show=3).items()
    results.keep(busy, found)
    results.keep(failed, {'error': '<b>broke'})
    assert results.lacking([busy, failed]) == [failed]
    document = report.write(results)
    assert ([*document['void']], [*document['failed']]) == (
        [str(busy)],
        [str(failed)],
    )
    page = (tmp_path / 'report.html').read_text()
    assert 'ms†' in page and '&lt;b&gt;broke' in page
    with pytest.raises(LabError, match='has cc cubic, not bbr'):
        results.begin({**CONDITIONS, 'cc': 'bbr'}, RUN)


def test_one_study_at_a_time_works_on_a_folder(tmp_path):
    with scratch.of(tmp_path) as folder:
        with (
            pytest.raises(LabError, match='another study'),
            scratch.of(tmp_path),
        ):
            pass
        assert folder.exists()
    assert not folder.exists()


@pytest.mark.parametrize(
    'option, advice',
    [
        ('--engines=oracle', 'use sqlite'),
        ('--engines=riak', 'riak=URL'),
        ('--sites=1000', '2 to 64'),
        ('--rtts=nan', '0 to 2000'),
        ('--budget=20', '20m'),
    ],
)
def test_bad_input_is_told_what_to_use(option, advice, capsys):
    with pytest.raises(SystemExit):
        cli._parser().parse_args(['wan', option])
    assert advice in capsys.readouterr().err.splitlines()[-1]


def test_a_change_is_told_from_noise_and_from_one_slow_start(rng):
    def rounds(factor):
        drifts = [rng.uniform(5, 50) for _ in range(15)]
        return [(ms, ms * factor * rng.uniform(0.9, 1.1)) for ms in drifts]

    factors = {number: (1, 1, 1) for number in range(30)} | {
        'slower': (1.2, 1.2, 1.2),
        'faster': (0.8, 0.8, 0.8),
        'bad starts': (1.5, 1.5, 0.95),
    }
    found = compare.judge(
        {str(kind): [*map(rounds, its)] for kind, its in factors.items()}
    )
    assert {
        kind: its['change'] for kind, its in found.items() if its['change']
    } == {'slower': 'slower', 'faster': 'faster'}
    assert compare.sign_test([(1, 2)] * 9 + [(2, 1), (1, 1)]) == 22 / 1024


def test_a_sites_clock_jumps_while_its_process_runs(tmp_path):
    clocks.set_ahead(tmp_path, 0)
    with subprocess.Popen(
        [
            sys.executable,
            '-uc',
            'import time; input("\\n"); print(time.time())',
        ],
        env=apart.environment(tmp_path),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        process.stdout.readline()
        clocks.set_ahead(tmp_path, -86_400)
        told = float(process.communicate(b'\n')[0])
    assert round((told - time.time()) / 86_400) == -1
