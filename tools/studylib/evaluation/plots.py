# SPDX-License-Identifier: Apache-2.0
"""Plot the tables of a report. Invalid measurements are drawn hollow."""

import io

import matplotlib
from benchlib.plots import STYLE
from matplotlib.figure import Figure
from matplotlib.patches import Patch

from studylib.evaluation.findings import Table
from studylib.evaluation.matrix import BACKENDS

# The colour-blind-safe palette of Okabe and Ito. Stock Glance has warm
# colours.
_PALETTE = (
    '#0072b2 #009e73 #332288 #882255 #56b4e9 #777777 #000000 #d55e00 #e69f00 '
    '#cc79a7'
)
COLOURS = dict(zip(BACKENDS, _PALETTE.split(), strict=True))


def _lines(axes, table):
    for backend in table.backends:
        colour = COLOURS[backend]
        points = [
            (x, *table.rows[label][backend])
            for label, x in table.x.items()
            if table.rows[label].get(backend, (None,))[0]
        ]
        axes.plot(
            [point[0] for point in points],
            [point[1] for point in points],
            colour,
        )
        for x, y, is_invalid in points:
            axes.plot(x, y, 'o', mec=colour, mfc='w' if is_invalid else colour)
    ticks = list(table.x.values())
    axes.set_xticks(ticks, [f'{x:g}' for x in ticks])
    axes.set(xlabel='round-trip time, ms', ylabel=table.unit, yscale='log')
    axes.yaxis.set_major_formatter('{x:g}')
    axes.grid(axis='y', alpha=0.3)


def _bars(axes, table):
    # A single bar gives no comparison, and could distort the scale.
    rows = {
        label: row for label, row in table.rows.items() if len(row) > 1
    } or table.rows
    place, ticks = 0, []
    for label, row in rows.items():
        ticks.append(place + (len(row) - 1) / 2)
        for backend, (value, is_invalid) in row.items():
            colour = COLOURS[backend]
            bar = axes.barh(
                place, value or 0, ec=colour, fc='w' if is_invalid else colour
            )
            axes.bar_label(
                bar, [table.text(label, backend)], padding=3, size=8
            )
            place += 1
        place += 1
    axes.set_yticks(ticks, [name.replace('ms, ', 'ms,\n') for name in rows])
    axes.invert_yaxis()
    axes.margins(x=0.2, y=0.01)
    axes.xaxis.set_visible(False)
    axes.spines['bottom'].set_visible(False)
    axes.figure.set_figheight(0.8 + 0.17 * place)


def svg(table: Table) -> str:
    """Return the plot of a table that has one."""
    text = io.StringIO()
    with matplotlib.rc_context(STYLE):
        figure = Figure((4.8, 3.6), layout='constrained')
        (_lines if table.plot == 'lines' else _bars)(figure.subplots(), table)
        keys = [
            Patch(color=COLOURS[name], label=BACKENDS[name].title)
            for name in table.backends
        ]
        figure.legend(
            handles=keys, loc='outside upper center', ncols=2, frameon=False
        )
        figure.savefig(text, format='svg', metadata={'Date': None})
    return text.getvalue()
