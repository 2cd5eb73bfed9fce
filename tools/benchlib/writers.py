# SPDX-License-Identifier: Apache-2.0
"""``tools/bench writers``: concurrent image creation through the data API.

This compares only the metadata backends. It excludes Glance's own request
handling, which takes most of the time of a request.
"""

import platform
import shutil
import statistics
import tempfile
from pathlib import Path

from benchlib import backends, population
from benchlib.backends import SQL
from benchlib.helper import Helper

# The backend that is compared with the others.
_OURS = 'geo-sqlite'
# The backend that is the reference for concurrent writes.
_REDIS = 'geo-redis'
_IMAGES = 1000
_TIMES = ('p50', 'p95', 'p99', 'max')


class _Figures:
    """Accumulates the rounds of one process count and backend."""

    def __init__(self):
        self._rates, self._slowest, self._latencies = [], [], []

    def add(self, latencies, seconds):
        """Add a round: each process's latencies in ms, and its duration."""
        counts = [len(of_process) for of_process in latencies]
        self._rates.append(sum(counts) / seconds)
        self._slowest.append(min(counts) / statistics.mean(counts))
        self._latencies += [ms for each in latencies for ms in each]

    def result(self):
        """Return the statistics of all rounds.

        They are the median round's requests per second, latencies in ms, and
        the slowest process's request count relative to the mean.
        """
        ordered = sorted(self._latencies)
        return {
            'rate': statistics.median(self._rates),
            'p50': statistics.median(ordered),
            'p95': ordered[int(len(ordered) * 0.95)],
            'p99': ordered[int(len(ordered) * 0.99)],
            'max': ordered[-1],
            'slowest': statistics.median(self._slowest),
        }


class _Creators(Helper):
    """Parent of one backend's creator processes (``benchlib.creators``)."""

    def __init__(self, backend):
        super().__init__(
            'benchlib.creators',
            backend.name.partition('-')[0],
            backend.url,
            log=backend.directory / 'creators.log',
        )
        self.wait()

    def run_concurrently(self, processes, seconds):
        """Return each process's latencies in ms."""
        return self.ask([processes, seconds])


def summary(results):
    """Compare glance_geo with the best SQL backend.

    Each ratio is the worst over all process counts above one.
    """
    concurrent_runs = [
        by_backend for count, by_backend in results.items() if count != '1'
    ]
    figures = {}
    for metric, best, worst in (('p99', min, max), ('rate', max, min)):
        figures[f'create_{metric}_vs_sql'] = worst(
            by_backend[_OURS][metric]
            / best(by_backend[sql][metric] for sql in SQL if sql in by_backend)
            for by_backend in concurrent_runs
        )
    if all(_REDIS in by_backend for by_backend in concurrent_runs):
        figures['create_rate_vs_redis'] = min(
            by_backend[_OURS]['rate'] / by_backend[_REDIS]['rate']
            for by_backend in concurrent_runs
        )
    figures['fairness'] = min(
        by_backend[_OURS]['slowest'] for by_backend in concurrent_runs
    )
    return {name: round(value, 3) for name, value in figures.items()}


def run(counts, seconds, rounds, progress):
    """Run the benchmark; return its results.

    :param counts: numbers of processes; at least one must be above 1
    :param seconds: duration of each interval
    :raises Unavailable: no baseline is installed
    """
    directory = Path(tempfile.mkdtemp(prefix='geo-bench-'))
    directory.chmod(0o755)
    progress('databases')
    running = backends.start(directory, backends.KINDS)
    try:
        population.fill(running, 0, _IMAGES, seed=1)
        creators = {backend.name: _Creators(backend) for backend in running}
        collected = {
            str(count): {name: _Figures() for name in creators}
            for count in counts
        }
        for number in range(rounds):
            turn = number % len(running)
            for count in counts:
                progress(f'round {number + 1} of {rounds}, {count} processes')
                for backend in running[turn:] + running[:turn]:
                    collected[str(count)][backend.name].add(
                        creators[backend.name].run_concurrently(
                            count, seconds
                        ),
                        seconds,
                    )
        for creator in creators.values():
            creator.stop()
        results = {
            count: {
                name: figures.result() for name, figures in by_backend.items()
            }
            for count, by_backend in collected.items()
        }
        return {
            'summary': summary(results),
            'results': results,
            'seconds': seconds,
            'rounds': rounds,
            'machine': platform.platform(),
        }
    finally:
        for backend in running:
            backend.stop()
        shutil.rmtree(directory, ignore_errors=True)


def table(results):
    """Return the results as text; times are in ms."""
    lines = [
        f'{"processes":18}{"req/s":>9}'
        + ''.join(f'{metric:>8}' for metric in _TIMES)
        + f'{"slowest":>9}'
    ]
    for count, by_backend in results['results'].items():
        for number, (name, stats) in enumerate(by_backend.items()):
            lines.append(
                f'{"" if number else count:>3} {name:14}'
                f'{stats["rate"]:9.0f}'
                + ''.join(f'{stats[metric]:8.1f}' for metric in _TIMES)
                + f'{stats["slowest"]:9.2f}'
            )
    return '\n'.join(
        [*lines, '']
        + [f'{name}: {value}' for name, value in results['summary'].items()]
    )
