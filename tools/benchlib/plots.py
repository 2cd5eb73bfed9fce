# SPDX-License-Identifier: Apache-2.0
"""Draw the plots of the README and the results page from saved results."""

import json
import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib
from matplotlib.figure import Figure

from benchlib import Unavailable, trials
from benchlib.samples import CACHE, CENTRAL, GEO, RSYNC, Results, number

# The colour-blind-safe palette of Okabe and Ito.
_COLOURS = {
    CENTRAL: '#d55e00',
    CACHE: '#e69f00',
    RSYNC: '#999999',
    GEO: '#0072b2',
    'download first': '#d55e00',
    'no profile': '#56b4e9',
    'with profile': '#0072b2',
}
STYLE: Any = {
    'svg.fonttype': 'none',
    'svg.hashsalt': 'the same results give the same file',
    'font.sans-serif': ['DejaVu Sans', 'Arial'],
    'axes.spines.top': False,
    'axes.spines.right': False,
}
_FORMATS = {'raw': 'raw', 'qcow2': 'qcow2', 'compressed': 'compressed qcow2'}


class Panel(NamedTuple):
    """Horizontal bars on one linear scale.

    :ivar bars: the samples of each bar, by its label; may be empty
    """

    title: str
    unit: str
    bars: Mapping[str, Sequence[float]]


def _draw_panel(axes: Any, panel: Panel) -> None:
    bars = {label: values for label, values in panel.bars.items() if values}
    for label, values in bars.items():
        median = statistics.median(values)
        spread = [[median - min(values)], [max(values) - median]]
        drawn = axes.barh(
            label, median, 0.7, xerr=spread, color=_COLOURS[label]
        )
        axes.bar_label(drawn, [f'{number(median)} {panel.unit}'], padding=4)
    axes.set_title(panel.title, loc='left', fontsize=10, fontweight='bold')
    axes.invert_yaxis()
    axes.set_xlim(0, 1.4 * axes.get_xlim()[1])
    axes.tick_params(left=False)
    axes.xaxis.set_visible(False)
    axes.spines['bottom'].set_visible(False)


def _draw(rows: Sequence[Sequence[Panel]], caption: str) -> Figure:
    size = 1.5 + 3.5 * len(rows[0]), 0.4 + 1.5 * len(rows)
    figure = Figure(size, layout='constrained')
    grid = figure.subplots(
        len(rows), len(rows[0]), squeeze=False, gridspec_kw={'hspace': 0.12}
    )
    panels = (panel for row in rows for panel in row)
    for axes, panel in zip(grid.flat, panels, strict=True):
        _draw_panel(axes, panel)
    figure.supxlabel(caption, fontsize=9, color='#555555')
    return figure


def _comparison(results: Results) -> dict[str, Figure]:
    def panel(title: str, unit: str, figure: str, case: str = '') -> Panel:
        bars = {
            system: results.values(system, figure, case)
            for system in (CENTRAL, CACHE, RSYNC, GEO)
        }
        return Panel(title, unit, bars)

    def update(title: str, unit: str, case: str) -> Panel:
        first, updated = {
            's': (trials.FIRST_SECONDS, trials.UPDATE_SECONDS),
            'MB': (trials.FIRST_MB, trials.UPDATE_MB),
        }[unit]
        # Stock Glance sends an update as it sends any other file.
        bars = {
            CENTRAL: results.values(CENTRAL, first, case),
            RSYNC: results.values(RSYNC, updated, case),
            GEO: results.values(GEO, updated, case),
        }
        return Panel(title, unit, bars)

    caption = (
        'Links of {mbit} Mbit/s with a round-trip time of {rtt_ms} ms. '
        'Bars are medians, and lines are ranges.'
    ).format(**results.conditions)
    headline = [
        [
            panel(
                'Listing images at an edge site', 'ms', trials.LATENCY, 'list'
            ),
            panel('Operations that work offline', 'of 6', trials.AVAILABLE),
        ],
        [
            update(f'Debian update, {_FORMATS[case]}', 'MB', case)
            for case in ('qcow2', 'compressed')
        ],
    ]
    transfers = [
        [
            panel(f'First image, {name}', 's', trials.FIRST_SECONDS, case),
            update(f'Update, {name}', 's', case),
        ]
        for case, name in _FORMATS.items()
    ]
    return {
        'headline': _draw(headline, caption),
        'transfers': _draw(transfers, caption),
    }


def _login(boots: Sequence[dict[str, Any]]) -> Figure:
    rates: dict[int, dict[str, list[float]]] = {}
    for boot in boots:
        bars = rates.setdefault(boot['rate'], {})
        bars.setdefault(boot['mode'], []).append(boot['login'])
    rows = [
        [Panel(f'Time to login at {rate} Mbit/s', 's', bars)]
        for rate, bars in sorted(rates.items())
    ]
    return _draw(rows, 'Bars are medians, and lines are ranges.')


def write(directory: Path) -> list[Path]:
    """Write SVG files beside the results in a directory; return their paths.

    :raises Unavailable: the directory has no results
    """
    figures = {}
    with matplotlib.rc_context(STYLE):
        if (path := directory / 'compare.json').exists():
            figures.update(_comparison(Results.load(path)))
        if (path := directory / 'boot.json').exists():
            figures['login'] = _login(json.loads(path.read_text())['trials'])
        for name, figure in figures.items():
            figure.savefig(directory / f'{name}.svg', metadata={'Date': None})
    if not figures:
        raise Unavailable(
            f'{directory} has no compare.json or boot.json: run "make results"'
        )
    return [directory / f'{name}.svg' for name in figures]
