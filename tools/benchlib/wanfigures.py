# SPDX-License-Identifier: Apache-2.0
"""Compute the summary of the WAN benchmark from its results, without I/O."""

from collections.abc import Iterable, Iterator
from typing import Any

from benchlib.wanimages import IMAGES, LONG, REBUILT, SERIES, UPGRADED

OURS = 'glance_geo'
Row = dict[str, Any]
"""One measurement."""
GOALS = {
    'bytes_first': 0.32,
    'bytes_updated': 0.15,
    'bytes_third': None,
    'goodput_cubic': 0.75,
    'goodput_bbr': 0.75,
    'crowd_origin': 1.15,
    'crowd_time': 1.5,
    'crowd_killed': 1.1,
    'first_byte_rtts': 2,
    'bytes_rebuilt': 0.15,
    'bytes_upgraded': 0.135,
    'bytes_series': 0.17,
    'bytes_ranges': 1.1,
    'bytes_cuts': 1.02,
    'memory_mib': 128,
}
MEANINGS = {
    'bytes_first': 'bytes over the link / non-zero bytes, for a first image',
    'bytes_updated': 'the same for the updated image',
    'bytes_third': 'the same for a third, similar image',
    'goodput_cubic': 'fraction of the link rate at 100 ms each way, 1 % loss',
    'goodput_bbr': 'the same under BBR',
    'crowd_origin': 'bytes that the origin sends to a crowd / to one site',
    'crowd_time': 'download time of the whole crowd / of one site alone',
    'crowd_killed': 'the worse of these two with one site killed / without',
    'first_byte_rtts': 'round trips until the first byte, less 200 ms',
    'bytes_rebuilt': 'bytes / non-zero bytes, for a rebuilt cloud image',
    'bytes_upgraded': 'the same for that image upgraded in place',
    'bytes_series': 'the same for a series of eight images',
    'bytes_ranges': "bytes for a boot's ranges / stored bytes of their chunks",
    'bytes_cuts': 'bytes with ten one-second link cuts / without',
    'memory_mib': "an agent's MiB above idle for a very large image",
}
_ALLOWED_SECONDS = 0.2


def _round_trips(row: Row) -> float:
    """Return the time to first byte in round trips, less 200 ms for
    processing.
    """
    waited = max(0.0, row['first_byte'] - _ALLOWED_SECONDS)
    return float(waited / (2 * row['delay'] / 1000))


def summary(results: dict[str, Any]) -> dict[str, float | None]:
    """Return the figures that have goals; None means not measured."""
    return {name: figure[0] for name, figure in _figures(results).items()}


def void(results: dict[str, Any]) -> list[str]:
    """Return the names of the figures that high CPU load made invalid."""
    return [name for name, figure in _figures(results).items() if figure[1]]


def _figures(results: dict[str, Any]) -> dict[str, tuple[float | None, bool]]:
    """Return {name: (worst value, whether it is invalid)}."""
    ours = [row for row in results['rows'] if row['system'] == OURS]
    lossless = [row for row in ours if not row['loss'] and row['whole']]

    def worst(
        candidates: Iterable[tuple[float, bool]], of: Any = max
    ) -> tuple[float | None, bool]:
        return of(candidates, default=(None, False))

    figures = {
        f'bytes_{what}': worst(
            (row['share'], False) for row in lossless if row['image'] == what
        )
        for what in IMAGES
    }
    for cc in ('cubic', 'bbr'):
        figures[f'goodput_{cc}'] = worst(
            (
                (row['goodput'], row['void'])
                for row in ours
                if (row['image'], row['cc']) == (LONG, cc)
            ),
            min,
        )
    figures['first_byte_rtts'] = worst(
        (round(_round_trips(row), 2), row['void'])
        for row in lossless
        if row['image'] in IMAGES and row['delay']
    )
    figures.update(_of_crowd(results.get('crowd', {})))
    figures.update(
        (name, (round(figure, 4), False))
        for name, figure in _of_trials(results)
    )
    return {name: figures.get(name, (None, False)) for name in GOALS}


def _of_crowd(
    crowd: dict[str, Any],
) -> Iterator[tuple[str, tuple[float, bool]]]:
    def ratio(what: str, to: str, value: str) -> tuple[float, bool]:
        one, other = crowd[what], crowd[to]
        return (
            round(one[value] / other[value], 3),
            value == 'seconds' and (one['void'] or other['void']),
        )

    if crowd:
        yield 'crowd_origin', ratio('crowd', 'alone', 'origin_sent')
        yield 'crowd_time', ratio('crowd', 'alone', 'seconds')
    if 'killed' in crowd:
        yield (
            'crowd_killed',
            max(
                ratio('killed', 'crowd', value)
                for value in ('origin_sent', 'seconds')
            ),
        )


def _of_trials(results: dict[str, Any]) -> Iterator[tuple[str, float]]:
    series = results.get('series', {})
    for figure, names in (
        ('bytes_rebuilt', [REBUILT]),
        ('bytes_upgraded', [UPGRADED]),
        ('bytes_series', SERIES),
    ):
        if series.keys() >= {*names}:
            transferred = sum(series[name]['bytes'] for name in names)
            yield (
                figure,
                transferred / sum(series[n]['not_zero'] for n in names),
            )
    if ranges := results.get('ranges'):
        yield 'bytes_ranges', ranges['bytes'] / ranges['stored']
    if cuts := results.get('cuts'):
        yield 'bytes_cuts', cuts['cut']['bytes'] / cuts['whole']['bytes']
    if memory := results.get('memory'):
        yield 'memory_mib', max(memory['above_idle'].values()) / (1 << 20)
