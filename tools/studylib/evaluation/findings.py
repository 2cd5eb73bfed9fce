# SPDX-License-Identifier: Apache-2.0
"""The questions that a report answers, each with a verdict and its evidence.

Pure. Every word of a verdict that could be otherwise comes from the cells,
and none from a cell that is void.
"""

import dataclasses
from collections.abc import Callable

from studylib.evaluation import figures
from studylib.evaluation.figures import Grid, Measured
from studylib.evaluation.matrix import ENGINES, Cell

VOID = '†'
_ALL_VOID = 'No verdict: the machine was too busy in all of these cells.'
_LAN_GOAL, _FAR_MS = 80, 100


@dataclasses.dataclass
class Table:
    """Figures by row and engine.

    :ivar rows: label -> engine -> (value, whether it is void); a value of
        None: the work did not end
    :ivar plot: ``bars``, or ``lines`` over ``x``, which has a number by label
    """

    title: str
    unit: str
    rows: dict[str, dict[str, tuple[float | None, bool]]]
    plot: str | None = None
    x: dict[str, float] = dataclasses.field(default_factory=dict)
    is_detail: bool = False

    @property
    def engines(self) -> list[str]:
        present = {name for row in self.rows.values() for name in row}
        return [name for name in ENGINES if name in present]

    def text(self, label: str, engine: str) -> str:
        if engine not in self.rows[label]:
            return '–'
        value, is_void = self.rows[label][engine]
        return said(value, self.unit) + VOID * is_void


@dataclasses.dataclass
class Finding:
    question: str
    verdict: str
    method: str
    tables: list[Table]


def said(value: float | None, unit: str) -> str:
    """Return a figure with as many digits as mean something."""
    if value is None:
        return 'gave up'
    if unit == 'ms' and value >= 1000:
        value, unit = value / 1000, 's'
    return f'{value:{".0f" if value >= 10 else ".2g"}}\N{NO-BREAK SPACE}{unit}'


Read = Callable[[Measured], float | None]


def _table(title, unit, found: Grid, read: Read, plot=None) -> Table:
    rows = {
        str(where): {
            name: (read(its), its.is_void) for name, its in row.items()
        }
        for where, row in found.items()
    }
    first = min(found)
    x = {str(at): at.rtt for at in found if at[:2] == first[:2]}
    if plot == 'lines' and len(x) < 2:
        plot = 'bars'
    return Table(title, unit, rows, plot, x)


def _by_kind(title: str, found: Grid, is_detail: bool) -> list[Table]:
    made = []
    for where, row in found.items():
        kinds = {name: its.kinds for name, its in row.items()}
        rows = {
            kind: {
                name: (kinds[name].get(kind), row[name].is_void)
                for name in row
            }
            for kind in max(kinds.values(), key=len)
        }
        made.append(
            Table(f'{title}: {where}', 'ms', rows, is_detail=is_detail)
        )
    return made


def _sentence(
    lead, unit, found: Grid, read: Read, pick=figures.typical
) -> str:
    """Return one figure of all engines, under one of the conditions."""
    if not (found := figures.valid(found)):
        return _ALL_VOID
    where = pick(found)
    each = '; '.join(
        f'{ENGINES[name].title} {said(read(its), unit)}'
        for name, its in found[where].items()
    )
    return f'{lead} ({where}): {each}.'


def _ms(its):
    return its.ms


def _faster(its):
    return 100 * its.get('faster') / its.get('kinds')


def _working(its):
    return 100 * sum(its.get('works').values()) / len(its.get('works'))


def _choice(found: Grid) -> Finding:
    verdict = _sentence('The median request', 'ms', found, _ms)
    if good := figures.valid(found):
        row = good[figures.typical(good)]
        times = {name: its.ms for name, its in row.items() if its.ms}
        best = [
            ENGINES[name].title
            for name, ms in times.items()
            if ms <= 1.25 * min(times.values())
        ]
        if len(times) > 1:
            verdict = f'{" or ".join(best)}. {verdict}'
    return Finding(
        'Which engine for my links?',
        verdict,
        'One user at an edge site asks each kind of request in turn: images, '
        'lists, tags, members, definitions. A central database is one link '
        'away. Engines within a quarter of the fastest are named with it.',
        [
            _table('The median kind of request', 'ms', found, _ms, 'lines'),
            *_by_kind('Each kind', found, True),
        ],
    )


def _goal(lead: str, goal: int, rows: list[figures.Row]) -> str:
    worst: dict[str, float] = {}
    for row in rows:
        for name in filter(lambda name: ENGINES[name].is_local, row):
            worst[name] = min(_faster(row[name]), worst.get(name, 100))
    if not worst:
        return f'{lead}: no valid cell.'
    each = '; '.join(
        f'{ENGINES[name].title} {said(share, "%")}'
        for name, share in worst.items()
    )
    outcome = 'met' if min(worst.values()) >= goal else 'MISSED'
    return f'{lead}: {each} (goal {said(goal, "%")}: {outcome}).'


def _beside_stock(found: Grid) -> Finding:
    good = figures.valid(found)
    near = [row for at, row in good.items() if not at.rtt + at.loss]
    far = [row for at, row in good.items() if at.rtt >= _FAR_MS]
    return Finding(
        'How many kinds of request are faster than on stock Glance?',
        f'{_goal("On a LAN", _LAN_GOAL, near)} '
        f'{_goal(f"At {_FAR_MS} ms and more", 100, far)}',
        'Medians of each kind, against the stock Glance that is fastest at '
        'it. The goals are for engines per site; the worst cell counts.',
        [_table('Kinds that are faster', '%', found, _faster, 'bars')],
    )


def _partition(found: Grid) -> Finding:
    def healed(its):
        return its.get('heal_seconds')

    sentences = (
        _sentence('Requests that work', '%', found, _working),
        _sentence('All sites agree after', 's', found, healed),
    )
    return Finding(
        'What works at a site that is cut off?',
        ' '.join(dict.fromkeys(sentences)),
        'Its links lose everything for five seconds, in which a user lists, '
        'shows, downloads, creates, updates and deletes, and another writes '
        'at the core. Then all sites are asked until they list the same. '
        'Sites with one database have nothing to exchange: their time is '
        'that of asking.',
        [
            _table('Requests that work in the cut', '%', found, _working),
            _table('Until all agree again', 's', found, healed, 'bars'),
        ],
    )


def _distribution(found: Grid) -> Finding:
    def of(version, name, scale=1):
        return lambda its: its.get(version) and its.get(version)[name] / scale

    origin, seconds = (
        of('first', 'origin_bytes', 2**20),
        of('first', 'seconds'),
    )
    sentences = (
        _sentence('Its origin sends', 'MiB', found, origin),
        _sentence('The last site has it after', 's', found, seconds),
    )
    firsts = (
        its.get('first') for row in found.values() for its in row.values()
    )
    method = (
        'All other sites read a new image of the core at once, then its next '
        'version. Stock Glance has the bits at the core: users ask '
        'there. Agents send by BBR where the kernel has it. A reader gives '
        'up after 20 s.'
    )
    if image := next(filter(None, firsts), None):
        method += (
            f' The image is raw ext4 of {image["size"] / 2**20:.0f} MiB, of '
            f'which {image["not_zero"] / 2**20:.0f} are not zero: a '
            f'compressed one would save less.'
        )
    return Finding(
        'What does an image cost that all sites want?',
        ' '.join(dict.fromkeys(sentences)),
        method,
        [
            _table('Sent by the origin', 'MiB', found, origin, 'bars'),
            _table(
                'Over all links', 'MiB', found, of('first', 'bytes', 2**20)
            ),
            _table('Until the last has it', 's', found, seconds),
            _table(
                'The next version, over all links',
                'MiB',
                found,
                of('updated', 'bytes', 2**20),
            ),
        ],
    )


def _burst(found: Grid) -> Finding:
    def largest(good):
        # One engine alone compares with nothing.
        good = {at: row for at, row in good.items() if len(row) > 1} or good
        most = max(where.sites for where in good)
        return figures.typical(
            {at: good[at] for at in good if at.sites == most}
        )

    def spread(its):
        return its.get('spread_seconds')

    return Finding(
        'And when all sites work at once?',
        _sentence('The median request', 'ms', found, _ms, largest),
        'The burst of juice: a user at every site creates, shows, updates, '
        'lists and deletes, a quarter of a second apart. Times are of the '
        'edge sites; the verdict is of the largest cloud in which two '
        'engines are not void.',
        [
            _table('The median kind of request', 'ms', found, _ms),
            _table(
                'From a creation until all sites show it',
                's',
                found,
                spread,
                'bars',
            ),
        ],
    )


def _rally(found: Grid) -> Finding:
    failed = sum(
        len(its.failures) for row in found.values() for its in row.values()
    )
    return Finding(
        'What does Rally say?',
        f'{_sentence("The median scenario", "ms", found, _ms)} '
        f'Iterations that failed: {failed}.',
        "Rally's Glance scenarios at an edge site with a Keystone of its own, "
        "on images of 1 MiB, without Rally's pauses: five iterations, or one "
        'where links take most of the time.',
        _by_kind('Each scenario', found, False),
    )


def of(cells: dict[Cell, dict]) -> list[Finding]:
    """Return the findings that some cells allow."""
    requests = figures.grid(cells, 'requests')
    asked = (
        (_choice, requests),
        (_beside_stock, figures.against_stock(requests)),
        (_partition, figures.grid(cells, 'partition')),
        (_distribution, figures.grid(cells, 'distribution')),
        (_burst, figures.grid(cells, 'burst')),
        (_rally, figures.grid(cells, 'rally')),
    )
    return [answer(found) for answer, found in asked if found]
