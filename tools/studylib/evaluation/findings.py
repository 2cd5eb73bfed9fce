# SPDX-License-Identifier: Apache-2.0
"""The questions that a report answers, each with a verdict and its evidence.

Verdicts are computed only from valid cells. This module does no I/O.
"""

import dataclasses
from collections.abc import Callable

from studylib.evaluation import figures
from studylib.evaluation.figures import Grid, Measured
from studylib.evaluation.matrix import BACKENDS, Cell

INVALID_MARK = '†'
_ALL_INVALID = 'No verdict: the CPUs were overloaded in all of these cells.'
# The percentage of request kinds that should beat stock Glance on a LAN.
_LAN_GOAL = 80
# From this round-trip time on, all request kinds should.
_FAR_MS = 100


@dataclasses.dataclass
class Table:
    """Figures by row and backend.

    :ivar rows: label -> backend -> (value, whether it is invalid); the value
        is None if the work did not finish
    :ivar plot: ``bars``, or ``lines`` over ``x``, which maps labels to numbers
    """

    title: str
    unit: str
    rows: dict[str, dict[str, tuple[float | None, bool]]]
    plot: str | None = None
    x: dict[str, float] = dataclasses.field(default_factory=dict)
    is_detail: bool = False

    @property
    def backends(self) -> list[str]:
        present = {name for row in self.rows.values() for name in row}
        return [name for name in BACKENDS if name in present]

    def text(self, label: str, backend: str) -> str:
        if backend not in self.rows[label]:
            return '–'
        value, is_invalid = self.rows[label][backend]
        return format_value(value, self.unit) + INVALID_MARK * is_invalid


@dataclasses.dataclass
class Finding:
    question: str
    verdict: str
    method: str
    tables: list[Table]


def format_value(value: float | None, unit: str) -> str:
    """Format a value with its unit and only its significant digits."""
    if value is None:
        return 'timed out'
    if unit == 'ms' and value >= 1000:
        value, unit = value / 1000, 's'
    return f'{value:{".0f" if value >= 10 else ".2g"}}\N{NO-BREAK SPACE}{unit}'


Read = Callable[[Measured], float | None]


def _table(title, unit, grid: Grid, read: Read, plot=None) -> Table:
    rows = {
        str(where): {
            name: (read(measured), measured.is_invalid)
            for name, measured in row.items()
        }
        for where, row in grid.items()
    }
    first = min(grid)
    x = {str(at): at.rtt for at in grid if at[:2] == first[:2]}
    if plot == 'lines' and len(x) < 2:
        plot = 'bars'
    return Table(title, unit, rows, plot, x)


def _by_kind(title: str, grid: Grid, is_detail: bool) -> list[Table]:
    tables = []
    for where, row in grid.items():
        kinds = {name: measured.kinds for name, measured in row.items()}
        rows = {
            kind: {
                name: (kinds[name].get(kind), row[name].is_invalid)
                for name in row
            }
            for kind in max(kinds.values(), key=len)
        }
        tables.append(
            Table(f'{title}: {where}', 'ms', rows, is_detail=is_detail)
        )
    return tables


def _sentence(lead, unit, grid: Grid, read: Read, pick=figures.typical) -> str:
    """Return a sentence with one figure per backend, for one condition."""
    if not (grid := figures.valid(grid)):
        return _ALL_INVALID
    where = pick(grid)
    each = '; '.join(
        f'{BACKENDS[name].title} {format_value(read(measured), unit)}'
        for name, measured in grid[where].items()
    )
    return f'{lead} ({where}): {each}.'


def _ms(measured):
    return measured.ms


def _faster(measured):
    return 100 * measured.get('faster') / measured.get('kinds')


def _working(measured):
    return (
        100 * sum(measured.get('works').values()) / len(measured.get('works'))
    )


def _choice(grid: Grid) -> Finding:
    verdict = _sentence('The median latency', 'ms', grid, _ms)
    if good := figures.valid(grid):
        row = good[figures.typical(good)]
        times = {
            name: measured.ms for name, measured in row.items() if measured.ms
        }
        best = [
            BACKENDS[name].title
            for name, ms in times.items()
            if ms <= 1.25 * min(times.values())
        ]
        if len(times) > 1:
            verdict = f'{" or ".join(best)}. {verdict}'
    return Finding(
        'Which backend has the lowest latency?',
        verdict,
        'One user at an edge site sends each kind of request in turn: '
        'images, lists, tags, members and metadata definitions. A central '
        'database is one link away. The verdict names the fastest backend '
        'and any backend within 25 % of it.',
        [
            _table(
                'Median latency over request kinds', 'ms', grid, _ms, 'lines'
            ),
            *_by_kind('Latency by request kind', grid, True),
        ],
    )


def _goal(lead: str, goal: int, rows: list[figures.Row]) -> str:
    worst: dict[str, float] = {}
    for row in rows:
        for name in filter(lambda name: BACKENDS[name].is_local, row):
            worst[name] = min(_faster(row[name]), worst.get(name, 100))
    if not worst:
        return f'{lead}: no valid cell.'
    each = '; '.join(
        f'{BACKENDS[name].title} {format_value(share, "%")}'
        for name, share in worst.items()
    )
    outcome = 'met' if min(worst.values()) >= goal else 'MISSED'
    return f'{lead}: {each} (goal {format_value(goal, "%")}: {outcome}).'


def _compare_with_stock(grid: Grid) -> Finding:
    good = figures.valid(grid)
    near = [row for at, row in good.items() if not at.rtt + at.loss]
    far = [row for at, row in good.items() if at.rtt >= _FAR_MS]
    return Finding(
        'How many kinds of request are faster than on stock Glance?',
        f'{_goal("On a LAN", _LAN_GOAL, near)} '
        f'{_goal(f"At {_FAR_MS} ms and more", 100, far)}',
        'The median latency of each kind is compared with the stock Glance '
        'configuration that is fastest for that kind. The goals apply to '
        'per-site backends, and the verdict uses the worst cell.',
        [_table('Request kinds that are faster', '%', grid, _faster, 'bars')],
    )


def _partition(grid: Grid) -> Finding:
    def healed(measured):
        return measured.get('heal_seconds')

    sentences = (
        _sentence('Successful requests', '%', grid, _working),
        _sentence('Time to converge', 's', grid, healed),
    )
    return Finding(
        'What works at a disconnected site?',
        ' '.join(dict.fromkeys(sentences)),
        "The site's links drop all packets for five seconds. During that "
        'time, a user at the site lists, shows, downloads, creates, updates '
        'and deletes images, and another user writes at the core site. All '
        'sites are then polled until their image lists match. Sites that '
        'share a database have nothing to replicate, so their time to '
        'converge is only the polling time.',
        [
            _table(
                'Successful requests while disconnected', '%', grid, _working
            ),
            _table('Time to converge', 's', grid, healed, 'bars'),
        ],
    )


def _distribution(grid: Grid) -> Finding:
    def of(version, name, scale=1):
        return lambda measured: (
            measured.get(version) and measured.get(version)[name] / scale
        )

    origin, seconds = (
        of('first', 'origin_bytes', 2**20),
        of('first', 'seconds'),
    )
    sentences = (
        _sentence('Data sent by the origin', 'MiB', grid, origin),
        _sentence('Time until all downloads finish', 's', grid, seconds),
    )
    firsts = (
        measured.get('first')
        for row in grid.values()
        for measured in row.values()
    )
    method = (
        'An image is uploaded at the core site. All other sites download it '
        'concurrently, and then download an updated version. Stock Glance '
        'stores image data only at the core site, so its users download from '
        'there. Agents use BBR congestion control if the kernel provides it. '
        'A download times out after 20 s.'
    )
    if image := next(filter(None, firsts), None):
        method += (
            ' The image is a raw ext4 file system of '
            f'{image["size"] / 2**20:.0f} MiB, of which '
            f'{image["not_zero"] / 2**20:.0f} MiB are non-zero. The savings '
            'would be smaller for a compressed image.'
        )
    return Finding(
        'What does it cost to distribute an image to all sites?',
        ' '.join(dict.fromkeys(sentences)),
        method,
        [
            _table('Data sent by the origin', 'MiB', grid, origin, 'bars'),
            _table(
                'Traffic on all links',
                'MiB',
                grid,
                of('first', 'bytes', 2**20),
            ),
            _table('Time until all downloads finish', 's', grid, seconds),
            _table(
                'Traffic on all links, updated image',
                'MiB',
                grid,
                of('updated', 'bytes', 2**20),
            ),
        ],
    )


def _burst(grid: Grid) -> Finding:
    def largest(good):
        # A single backend gives no comparison.
        good = {at: row for at, row in good.items() if len(row) > 1} or good
        most = max(where.sites for where in good)
        return figures.typical(
            {at: good[at] for at in good if at.sites == most}
        )

    def spread(measured):
        return measured.get('spread_seconds')

    return Finding(
        'What is the latency when all sites are active?',
        _sentence('The median latency', 'ms', grid, _ms, largest),
        'As in the burst scenario of the juice benchmark, a user at every '
        'site creates, shows, updates, lists and deletes images, with 0.25 s '
        'between requests. Latencies are measured at the edge sites. The '
        'verdict uses the largest cloud in which at least two backends have '
        'valid results.',
        [
            _table('Median latency over request kinds', 'ms', grid, _ms),
            _table(
                'Time until all sites list a new image',
                's',
                grid,
                spread,
                'bars',
            ),
        ],
    )


def _rally(grid: Grid) -> Finding:
    failed = sum(
        len(measured.failures)
        for row in grid.values()
        for measured in row.values()
    )
    return Finding(
        "How long do Rally's scenarios take?",
        f'{_sentence("The median duration", "ms", grid, _ms)} Failed '
        f'iterations: {failed}.',
        'Rally runs its Glance scenarios at an edge site with a local '
        "Keystone. Images have 1 MiB, and Rally's pauses are disabled. Each "
        'scenario runs five iterations, or one if link delay dominates its '
        'duration.',
        _by_kind('Duration by scenario', grid, False),
    )


def of(cells: dict[Cell, dict]) -> list[Finding]:
    """Return the findings for which the cells contain data."""
    requests = figures.grid(cells, 'requests')
    asked = (
        (_choice, requests),
        (_compare_with_stock, figures.against_stock(requests)),
        (_partition, figures.grid(cells, 'partition')),
        (_distribution, figures.grid(cells, 'distribution')),
        (_burst, figures.grid(cells, 'burst')),
        (_rally, figures.grid(cells, 'rally')),
    )
    return [answer(grid) for answer, grid in asked if grid]
