# SPDX-License-Identifier: Apache-2.0
"""Cell selection and result analysis of ``tools/study wan``."""

import collections
import math
import subprocess
import sys
import time

import pytest
from geolab import clocks, isolation
from geolab.processes import LabError
from hypothesis import given, settings
from hypothesis import strategies as st
from studylib import cli, scratch
from studylib.evaluation import findings, matrix, report
from studylib.evaluation.matrix import Cell
from studylib.evaluation.results import Results

BACKENDS = ('sqlite', 'redis', 'postgresql')
ALL = matrix.cells(
    matrix.SCENARIOS, BACKENDS, matrix.SITES, matrix.RTTS, matrix.LOSSES
)
CONDITIONS = {'rate': 100, 'cc': 'cubic', 'testbed': None}
RUN = dict.fromkeys(('command', 'date', 'commit', 'machine', 'software'), 'x')


@settings(max_examples=10)
@given(st.integers(0, 7200), st.integers())
def test_a_budget_takes_whole_comparisons_that_fit(budget, seed):
    chosen = matrix.within(budget, ALL)
    assert matrix.seconds(chosen) <= budget
    points = collections.Counter(cell.point for cell in chosen)
    assert set(points.values()) <= {len(BACKENDS)}
    assert sorted(matrix.ordered(chosen, seed, 15)) == sorted(chosen)


def test_twenty_minutes_answer_every_question():
    chosen = matrix.within(20 * 60, ALL)
    assert {cell.scenario for cell in chosen} == set(matrix.SCENARIOS)
    assert {0, 100} <= {
        entry.rtt for entry in chosen if entry.scenario == 'requests'
    }
    assert len(matrix.within(math.inf, ALL)) == len(ALL)


def test_backends_alternate_if_their_clouds_fit_together():
    order = matrix.ordered(ALL, 1, 15)
    assert order != matrix.ordered(ALL, 2, 15)
    last, deployed, most = (
        {entry.deployment: entry for entry in order},
        set(),
        0,
    )
    for cell in order:
        deployed.add(cell.deployment)
        assert (
            len(deployed) == 1 or sum(entry.sites for entry in deployed) <= 15
        )
        most = max(most, len(deployed))
        if cell == last[cell.deployment]:
            deployed.remove(cell.deployment)
    assert most == len(BACKENDS)


def timed(backend, cpu=0.5, **kinds):
    times = {kind: [ms] for kind, ms in kinds.items()}
    return {
        Cell('requests', backend, 3, 0, 0): {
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
    ids=['faster', 'slower', 'unanswered', 'invalid'],
)
def test_verdicts_follow_the_cells(ours, best, goal):
    choice, share = findings.of(ours | timed('postgresql', show=10, list=10))
    assert choice.verdict.startswith(best)
    assert goal in share.verdict


def test_verdict_compares_despite_a_single_backend_in_a_larger_cloud():
    def burst(backend, sites, cpu):
        result = {'ms': {'show': [sites]}, 'spread_seconds': 1}
        cell = Cell('burst', backend, sites, 100, 0)
        return {cell: {'cpu': cpu, 'figures': result}}

    (finding,) = findings.of(
        burst('sqlite', 3, 0.5)
        | burst('postgresql', 3, 0.5)
        | burst('sqlite', 45, 1.0)
        | burst('postgresql', 45, 0.5)
    )
    assert '(3 sites, 100 ms): SQLite' in finding.verdict


def test_a_report_shows_invalid_and_failed_cells(tmp_path):
    results, failed = Results(tmp_path), Cell('burst', 'redis', 9, 20, 0.1)
    results.start_run(CONDITIONS, RUN)
    ((busy, result),) = timed('sqlite', 0.9, show=3).items()
    results.save(busy, result)
    results.save(failed, {'error': '<b>broke'})
    assert results.missing_cells([busy, failed]) == [failed]
    document = report.write(results)
    assert ([*document['invalid']], [*document['failed']]) == (
        [str(busy)],
        [str(failed)],
    )
    page = (tmp_path / 'report.html').read_text()
    assert 'ms†' in page and '&lt;b&gt;broke' in page
    with pytest.raises(LabError, match='has cc cubic, not bbr'):
        results.start_run({**CONDITIONS, 'cc': 'bbr'}, RUN)


def test_only_one_study_can_use_a_directory(tmp_path):
    with scratch.of(tmp_path) as directory:
        with (
            pytest.raises(LabError, match='another study'),
            scratch.of(tmp_path),
        ):
            pass
        assert directory.exists()
    assert not directory.exists()


@pytest.mark.parametrize(
    'option, advice',
    [
        ('--backends=oracle', 'use sqlite'),
        ('--backends=riak', 'riak=URL'),
        ('--sites=1000', '2 to 64'),
        ('--rtts=nan', '0 to 2000'),
        ('--budget=20', '20m'),
    ],
)
def test_invalid_input_gets_advice(option, advice, capsys):
    with pytest.raises(SystemExit):
        cli._parser().parse_args(['wan', option])
    assert advice in capsys.readouterr().err.splitlines()[-1]


def test_a_sites_clock_jumps_while_its_process_runs(tmp_path):
    clocks.set_ahead(tmp_path, 0)
    with subprocess.Popen(
        [
            sys.executable,
            '-uc',
            'import time; input("\\n"); print(time.time())',
        ],
        env=isolation.environment(tmp_path),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        process.stdout.readline()
        clocks.set_ahead(tmp_path, -86_400)
        reported_time = float(process.communicate(b'\n')[0])
    assert round((reported_time - time.time()) / 86_400) == -1
