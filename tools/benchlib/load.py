# SPDX-License-Identifier: Apache-2.0
"""Run concurrent clients against a real glance-api on each backend.

For each workload and client count, the backends alternate in intervals of a
few seconds, so background load affects them equally. Each round starts with a
different backend. All backends are durable, as in ``tools/bench metadata``.
With glance_geo, image data is written to the geo store. With SQL, it is
written to Glance's file store, which does not call fsync.
"""

import platform
import shutil
import statistics
import tempfile
from pathlib import Path

from benchlib import backends, loadclients, population
from benchlib.backends import SQL
from benchlib.loadclients import LOADS

_IMAGES = 1000
_OURS = 'geo-sqlite'


def _quantile(ordered, share):
    return ordered[min(len(ordered) - 1, int(len(ordered) * share))]


def _latencies(seconds):
    ordered = sorted(took * 1000 for took in seconds)
    return {
        'p50': statistics.median(ordered),
        'p95': _quantile(ordered, 0.95),
        'p99': _quantile(ordered, 0.99),
        'max': ordered[-1],
    }


class Figures:
    """Accumulates the rounds of one workload, client count and backend."""

    def __init__(self):
        self._rates, self._slowest, self._kinds = [], [], {}

    def add(self, done, took):
        """Add an interval: [(kind, seconds)] per client, and its length."""
        counts = [len(client_samples) for client_samples in done]
        self._rates.append(sum(counts) / took)
        self._slowest.append(min(counts) / statistics.mean(counts))
        for kind, seconds in (
            sample for client_samples in done for sample in client_samples
        ):
            self._kinds.setdefault(kind, []).append(seconds)

    def result(self):
        """Return the statistics of all rounds.

        They are the median round's requests per second, latencies in ms
        overall and by kind, and the slowest client's request count relative to
        the mean.
        """
        return {
            'rate': statistics.median(self._rates),
            **_latencies(
                [took for kind in self._kinds.values() for took in kind]
            ),
            'slowest': statistics.median(self._slowest),
            'kinds': {
                kind: _latencies(took) for kind, took in self._kinds.items()
            },
        }


def _measure(running, images, loads, counts, seconds, rounds, seed, progress):
    """Return {load: {clients: {backend: figures}}} and the clients' peak CPU
    share.
    """
    collected = {
        load: {
            str(count): {b.name: Figures() for b in running}
            for count in counts
        }
        for load in loads
    }
    peak_cpu_share = 0.0
    for number in range(rounds):
        turn = number % len(running)
        for count in counts:
            for load in loads:
                progress(
                    f'round {number + 1} of {rounds}, {count} clients, {load}'
                )
                for backend in running[turn:] + running[:turn]:
                    done, took, share = loadclients.span(
                        backend,
                        images[backend.name],
                        load,
                        count,
                        seconds,
                        f'{seed}/{number}/{count}/{load}',
                    )
                    collected[load][str(count)][backend.name].add(done, took)
                    peak_cpu_share = max(peak_cpu_share, share)
    return {
        load: {
            count: {
                name: figures.result() for name, figures in by_backend.items()
            }
            for count, by_backend in counts.items()
        }
        for load, counts in collected.items()
    }, peak_cpu_share


def summary(results):
    """Return the summary figures, which ``tools/bench load -h`` explains."""

    def against_sql(load, metric, worst):
        ratios = [
            by_backend[_OURS][metric]
            / best(by_backend[sql][metric] for sql in SQL if sql in by_backend)
            for loads in results.values()
            for by_backend in loads.get(load, {}).values()
        ]
        return round(worst(ratios), 3) if ratios else None

    def shares():
        for loads in results.values():
            for counts in loads.values():
                for by_backend in counts.values():
                    yield by_backend[_OURS]['slowest']

    figures = {}
    for load, metric in (
        ('create', 'p99'),
        ('delete', 'p99'),
        ('create', 'rate'),
        ('show', 'rate'),
        ('list', 'rate'),
    ):
        best, worst = (min, max) if metric == 'p99' else (max, min)
        figures[f'{load}_{metric}_vs_sql'] = against_sql(load, metric, worst)
    return {**figures, 'fairness': round(min(shares()), 3)}


def run(servings, loads, counts, seconds, rounds, seed, progress):
    """Run the benchmark; return its results.

    :param servings: WSGI server configurations, measured in order
    :param loads: keys of ``loadclients.LOADS``
    :param counts: numbers of concurrent clients
    :param seconds: duration of each interval
    :raises Unavailable: no baseline is installed
    """
    folder = Path(tempfile.mkdtemp(prefix='geo-bench-'))
    folder.chmod(0o755)
    progress('databases')
    running = backends.start(folder, backends.KINDS)
    results, peak_cpu_share = {}, 0.0
    try:
        population.fill(running, 0, _IMAGES, seed)
        images = {b.name: loadclients.Images(_IMAGES) for b in running}
        for serving in servings:
            progress(f'{serving}')
            for backend in running:
                backend.serve(serving)
            for backend in running:
                backend.wait()
            for backend in running:
                loadclients.span(
                    backend,
                    images[backend.name],
                    'mixed',
                    2 * serving.processes,
                    seconds,
                    f'{seed}/{serving}',
                )
            results[str(serving)], share = _measure(
                running,
                images,
                [part for load in loads for part in LOADS[load]],
                counts,
                seconds,
                rounds,
                f'{seed}/{serving}',
                progress,
            )
            peak_cpu_share = max(peak_cpu_share, share)
        return {
            'summary': summary(results),
            'results': results,
            'clients_share_of_processors': round(peak_cpu_share, 3),
            'seconds': seconds,
            'rounds': rounds,
            'seed': seed,
            'machine': platform.platform(),
        }
    finally:
        for backend in running:
            backend.stop()
        shutil.rmtree(folder, ignore_errors=True)
