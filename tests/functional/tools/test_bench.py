# SPDX-License-Identifier: Apache-2.0
"""The benchmarks run, and their summaries contain the metrics of the goals.

Timings are not checked, because machines differ. Most runs are marked long,
including those with ``--quick``.
"""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from benchlib import samples, trials

from tests import ROOT
from tests.support.harness.requirements import needs_root

pytestmark = pytest.mark.real_servers

# Seconds after which a run is considered hung, even on a busy machine.
RUN_TIMEOUT = 3600


def sql_needed():
    if not (
        shutil.which('mariadbd')
        or list(Path('/usr/lib/postgresql').glob('*/bin/postgres'))
    ):
        pytest.skip('neither PostgreSQL nor MariaDB is installed')


def bench(*arguments):
    """Run a benchmark; return its results."""
    result = subprocess.run(
        [
            sys.executable,
            '-W',
            'ignore',
            str(ROOT / 'tools/bench'),
            *arguments,
            '-f',
            'json',
        ],
        capture_output=True,
        text=True,
        timeout=RUN_TIMEOUT,
    )
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


@pytest.mark.parametrize(
    'images, arguments',
    [
        pytest.param(
            '100', ['--images', '100', '--rounds', '1'], marks=pytest.mark.long
        ),
        pytest.param('1000', ['--quick'], marks=pytest.mark.long),
    ],
)
def test_bench_metadata(tmp_path, images, arguments):
    sql_needed()
    results = bench('metadata', *arguments, '--out', str(tmp_path))
    assert 0 <= results['summary']['share_faster'] <= 1
    assert results['summary']['api_show_times_faster_min'] > 0
    assert 'image create' in results['results'][images]['http']
    assert (tmp_path / 'metadata.png').stat().st_size > 1000
    assert 'ratio' in (tmp_path / 'metadata.txt').read_text()


@pytest.mark.long
def test_bench_writers(tmp_path):
    sql_needed()
    output = bench(
        'writers',
        '--processes',
        '1,3',
        '--seconds',
        '0.3',
        '--rounds',
        '1',
        '--out',
        str(tmp_path),
    )
    assert set(output['summary']) == {
        'create_p99_vs_sql',
        'create_rate_vs_sql',
        'create_rate_vs_redis',
        'fairness',
    }
    assert set(output['results']) == {'1', '3'}
    for by_backend in output['results'].values():
        assert {'geo-sqlite', 'geo-redis'} < set(by_backend)
        assert all(stats['rate'] > 0 for stats in by_backend.values())
    assert 'slowest' in (tmp_path / 'writers.txt').read_text()


@pytest.mark.long
def test_bench_store_quick(tmp_path):
    results = bench(
        'store',
        '--quick',
        '--no-http',
        '--rounds',
        '2',
        '--out',
        str(tmp_path),
    )
    for name in (
        'put_raw',
        'put_updated',
        'put_dense',
        'get_raw',
        'get_dense',
        'get_cold',
        'get_random',
        'index_share',
    ):
        assert results['summary'][name] > 0
    assert (
        results['stored']['bytes']['geo'] < results['stored']['bytes']['file']
    )
    assert (tmp_path / 'store.png').stat().st_size > 1000
    assert 'goal' in (tmp_path / 'store.txt').read_text()


@pytest.mark.long
@pytest.mark.root
@needs_root
@pytest.mark.skipif(
    not all(map(shutil.which, ('qemu-img', 'curl', 'rsync', 'mariadbd'))),
    reason='needs qemu-img, curl, rsync and MariaDB',
)
def test_bench_compare_quick(tmp_path):
    bench(
        *('compare', '--quick', '--runs', '1', '--sites', '2'),
        *('--formats', 'qcow2', '--out', str(tmp_path)),
    )
    results = samples.Results.load(tmp_path / 'compare.json')

    def value(system, figure, case='qcow2'):
        (found,) = results.values(system, figure, case)
        return found

    # The baselines use the shaped link, not the lab's management network.
    megabytes = results.conditions['file_bytes']['qcow2'][0] / 1e6
    for system in (samples.CENTRAL, samples.CACHE):
        assert value(system, trials.LATENCY, 'show') > 99
        assert value(system, trials.FIRST_MB) > megabytes
        assert value(system, trials.AVAILABLE, '') == 0
    assert value(samples.CENTRAL, trials.ROLLOUT_MB) > 2 * megabytes
    assert value(samples.GEO, trials.AVAILABLE, '') == 6
    first = value(samples.GEO, trials.FIRST_MB)
    assert 0.1 * megabytes < first < 0.7 * megabytes
    assert value(samples.GEO, trials.ROLLOUT_MB) > 0.1 * megabytes
    for system in (samples.GEO, samples.RSYNC):
        assert 0 < value(system, trials.UPDATE_MB) < first
    assert 'rsync -z' in (tmp_path / 'headline.svg').read_text()


@pytest.mark.long
def test_bench_placement_quick(tmp_path):
    results = bench('placement', '--quick', '--out', str(tmp_path))
    summary = results['summary']
    # These results do not depend on the machine.
    assert summary['worst_vs_random'] < 0.6
    assert summary['worst_vs_best_fit'] < 0.9
    assert summary['worst_vs_optimum'] < 1.15
    assert summary['moved_vs_needed'] < 1.2
    assert 'optimum' in (tmp_path / 'placement.txt').read_text()


@pytest.mark.long
@pytest.mark.root
@needs_root
@pytest.mark.skipif(not shutil.which('qemu-img'), reason='needs qemu-img')
@pytest.mark.skipif(not shutil.which('curl'), reason='needs curl')
def test_bench_formats_quick():
    results = bench('formats', '--quick', '--links', '100mbit')
    reads = results['remote']['100mbit']
    assert (
        set(reads) == set(results['local']) == {'raw', 'qcow2', 'compressed'}
    )
    # No format benefits from the chunks of an earlier measurement.
    assert 0.2 < reads['qcow2']['first_bytes'] < 0.6
    assert reads['compressed']['first_bytes'] > 0.8
    for read in reads.values():
        assert read['cpu_per_gb'] > 0 and read['minimal_cpu_per_gb'] > 0
        # The baseline uses the shaped link, not the lab's management network.
        assert read['stock_bytes'] > 1
    geo, file = (results['local']['raw'][store] for store in ('geo', 'file'))
    assert geo['burst_seconds'] > 0 and file['burst_seconds'] > 0
    assert file['stored_bytes'] == results['sizes']['raw']
    assert 0 < geo['updated_stored_bytes'] < geo['stored_bytes']
