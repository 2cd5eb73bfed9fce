# SPDX-License-Identifier: Apache-2.0
"""The WAN benchmark's results as a table and as a plot."""

from pathlib import Path
from typing import Any

from benchlib.wanfigures import GOALS, MEANINGS, OURS, Row, summary, void
from benchlib.wanimages import IMAGES, LONG

_MIB = 1 << 20


def _cell(row: Row | None) -> str:
    if row is None:
        return f'{"":>18}'
    seconds = (
        f'{row["seconds"]:.2f}' if row['whole'] else f'>{row["seconds"]:.0f}'
    )
    mark = '*' if row['void'] else ' '
    return f'{seconds:>8}{mark}{row["bytes"] / _MIB:9.2f}'


def _link(row: Row) -> tuple[str, float, float]:
    return row['cc'], row['delay'], row['loss']


def _readings(rows: list[Row]) -> list[str]:
    """Return a line for each link and system."""
    rows_by_key = {(*_link(r), r['system'], r['image']): r for r in rows}
    head = f'{"":8}{"delay":>6}{"loss":>7}  {"":14}' + ''.join(
        f'{what:>18}' for what in (*IMAGES, LONG)
    )
    lines = [
        'Seconds, and MiB over the link, in both directions and with all '
        'headers',
        '',
        head,
        '-' * len(head),
    ]
    for link in dict.fromkeys(map(_link, rows)):
        for system in dict.fromkeys(r['system'] for r in rows):
            cells = [
                rows_by_key.get((*link, system, what))
                for what in (*IMAGES, LONG)
            ]
            if any(cells):
                cc, delay, loss = link
                lines.append(
                    f'{cc:8}{delay:>3g} ms{loss:>5g} %  {system:14}'
                    + ''.join(map(_cell, cells)).rstrip()
                )
    return [*lines, '']


def _crowd(crowd: dict[str, Any]) -> list[str]:
    return [
        f'Concurrent downloads, {crowd["sites"]} sites, links of '
        f'{crowd["link"]}:',
        *(
            f'{what:8}{crowd[what]["seconds"]:8.2f}'
            f'{"*" if crowd[what]["void"] else " "}s; the origin sent '
            f'{crowd[what]["origin_sent"] / _MIB:.2f} of '
            f'{crowd[what]["bytes"] / _MIB:.2f} MiB'
            for what in ('alone', 'crowd', 'killed')
            if what in crowd
        ),
        '',
    ]


def _series(series: dict[str, Any]) -> list[str]:
    return [
        'Series of images: seconds, MiB transferred, fraction of non-zero '
        'bytes',
        *(
            f'{name:20}{_cell({**info, "whole": True})}'
            f'{info["bytes"] / info["not_zero"]:8.3f}'
            for name, info in series.items()
        ),
        '',
    ]


def _memory(memory: dict[str, Any]) -> list[str]:
    agents = ', '.join(
        f'{name} {size / _MIB:.0f} MiB'
        for name, size in sorted(memory['above_idle'].items())
    )
    return [
        f'Transferred {memory["size"] / 1e9:g} GB in {memory["seconds"]:.0f} '
        f's. Memory above idle: {agents}.',
        '',
    ]


def table(results: dict[str, Any]) -> str:
    """Return the results as text."""
    lines = _readings(results['rows']) if results['rows'] else []
    for name, text in (
        ('crowd', _crowd),
        ('series', _series),
        ('memory', _memory),
    ):
        if name in results:
            lines += text(results[name])
    lines.append(f'{"":17}{"figure":>8}{"goal":>6}')
    busy = void(results)
    for name, value in summary(results).items():
        figure = '–' if value is None else f'{value:.3g}'
        lines.append(
            f'{name:17}{figure:>8}{GOALS[name] or "":>6}'
            f'{"*" if name in busy else " "} {MEANINGS[name]}'
        )
    return '\n'.join([*lines, '', *_notes(results)])


def _failures(results: dict[str, Any]) -> list[str]:
    return [
        *results['failures'],
        *(row['failure'] for row in results['rows'] if row.get('failure')),
    ]


def _notes(results: dict[str, Any]) -> list[str]:
    images = ', '.join(
        f'{what} {info["size"] / _MIB:.0f} MiB ({info["not_zero"] / _MIB:.0f} '
        f'non-zero)'
        for what, info in results['images'].items()
    )
    notes = [
        f'Images: {images}.',
        'Each site runs an agent and the image reader, but no glance-api.',
        'web-download is one HTTP GET into a file. Delays are one-way.',
        f'>: timed out after {results["limit"]:g} s. *: invalid, the '
        f"machine's {results['cpus']} CPUs were overloaded.",
    ]
    if results['not_installed']:
        notes.append(f'Not installed: {", ".join(results["not_installed"])}.')
    notes += [f'Failed: {text}' for text in dict.fromkeys(_failures(results))]
    return notes


def plot(results: dict[str, Any], directory: Path) -> None:
    """Plot the first download's duration per link, and the bytes sent."""
    import matplotlib

    matplotlib.use('Agg')
    from matplotlib import pyplot, ticker

    directory.mkdir(parents=True, exist_ok=True)
    rows = results['rows']
    figure, (times, sizes) = pyplot.subplots(1, 2, figsize=(12, 5))
    colours = {'cubic': '#762a83', 'bbr': '#1b7837'}
    ours = [r for r in rows if r['system'] == OURS and r['image'] == 'first']
    losses = sorted({r['loss'] for r in ours})
    styles = dict(zip(losses, ('-', '--', ':'), strict=False))
    for cc, loss in dict.fromkeys((r['cc'], r['loss']) for r in ours):
        line = sorted(
            (r['delay'], r['seconds'])
            for r in ours
            if (r['cc'], r['loss']) == (cc, loss)
        )
        times.plot(
            *zip(*line, strict=True),
            styles.get(loss, '-.'),
            marker='o',
            color=colours.get(cc),
            label=f'{cc}, {loss:g} % lost',
        )
    times.set_yscale('log')
    for axis in ('major', 'minor'):
        getattr(times.yaxis, f'set_{axis}_formatter')(
            ticker.StrMethodFormatter('{x:g}')
        )
    times.set_xlabel('one-way delay, ms')
    times.set_ylabel(f'seconds, up to {results["limit"]:g}')
    times.set_title('First download at 100 Mbit/s')
    times.legend()
    systems = list(dict.fromkeys(r['system'] for r in rows))
    for place, system in enumerate(systems):
        shares = {
            r['image']: r['share']
            for r in rows
            if r['system'] == system and r['whole'] and not r['loss']
        }
        sizes.bar(
            [n + place / (len(systems) + 1) for n in range(len(IMAGES))],
            [shares.get(what, 0) for what in IMAGES],
            1 / (len(systems) + 1),
            label=system,
        )
    sizes.set_xticks(range(len(IMAGES)), IMAGES)
    sizes.set_title('Bytes transferred / non-zero bytes')
    sizes.legend()
    figure.tight_layout()
    figure.savefig(directory / 'wan.png')
    pyplot.close(figure)
