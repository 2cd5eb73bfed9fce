# SPDX-License-Identifier: Apache-2.0
"""Results as tables, and as a plot."""

import dataclasses
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from studylib.scale import summary
from studylib.scenarios import Outcome

SIZES = (20, 50, 100, 200)
"""Sizes of the smaller clouds that a plot includes."""
_ROWS = {
    'idle: bytes/s per direction': 'idle_bytes_per_s',
    'a change: hops': 'spread_hops',
    'a change: seconds': 'spread_seconds',
    'a change: record sends per site': 'spread_sends_per_site',
    'a change: verification requests': 'spread_questions',
    'audit of one difference: bytes': 'audit_bytes',
}


def table(results: dict[str, Any]) -> str:
    """Format the traffic, one column per cloud."""
    clouds = results['clouds']
    summaries = [summary(cloud) for cloud in clouds]
    lines = [
        f'{"sites":34}' + ''.join(f'{each["sites"]:9}' for each in clouds)
    ]
    lines += ['-' * len(lines[0])]
    for text, name in _ROWS.items():
        lines.append(
            f'{text:34}' + ''.join(f'{each[name]:9}' for each in summaries)
        )
    for part in ('pulls', 'drawing', 'audits'):
        of_part = [cloud['idle'][part] for cloud in clouds]
        cells = ''.join(
            f'{each["mean"] if isinstance(each, dict) else each:9.0f}'
            for each in of_part
        )
        lines.append(f'{f"  of the idle bytes: {part}":34}{cells}')
    return '\n'.join(lines)


def outcomes(results: Sequence[Outcome]) -> tuple[dict[str, Any], str]:
    """Return the outcomes of fault scenarios as a document and as text."""
    lines = [
        f'{"":24}{"writes":>8}{"converged in":>13}{"differ":>8}{"lost":>6}'
    ]
    lines += [
        f'{outcome.scenario:24}{outcome.writes:8}{outcome.seconds:11.0f} s'
        f'{outcome.differing:8}{outcome.lost:6}'
        for outcome in results
    ]
    document = {
        'summary': {'agree': all(outcome.is_good for outcome in results)},
        'scenarios': [dataclasses.asdict(outcome) for outcome in results],
    }
    return document, '\n'.join(lines)


def plot(clouds: Sequence[dict[str, Any]], path: Path) -> None:
    """Plot the traffic of an idle site against the number of sites."""
    import matplotlib

    matplotlib.use('Agg')
    from matplotlib import pyplot

    figure, panel = pyplot.subplots(figsize=(7, 4))
    sizes = [cloud['sites'] for cloud in clouds]
    below = [0.0] * len(clouds)
    for part, colour in (
        ('pulls', '#1b7837'),
        ('drawing', '#7fbf7b'),
        ('audits', '#af8dc3'),
    ):
        top = []
        for cloud, before in zip(clouds, below, strict=True):
            each = cloud['idle'][part]
            top.append(
                before + (each['mean'] if isinstance(each, dict) else each)
            )
        panel.fill_between(sizes, below, top, color=colour, label=part)
        below = top
    panel.set_xlabel('sites')
    panel.set_ylabel('bytes per second and direction')
    panel.set_title('Traffic of an idle site')
    panel.set_ylim(bottom=0)
    panel.grid(color='#dddddd')
    panel.legend(loc='upper left')
    figure.tight_layout()
    figure.savefig(path)
    pyplot.close(figure)
