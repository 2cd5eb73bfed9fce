# SPDX-License-Identifier: Apache-2.0
"""Figures from the cells of a study. Pure."""

import collections
import dataclasses
import statistics
from typing import NamedTuple

from geolab.measuring import BUSY

from studylib.evaluation.matrix import ENGINES, Cell


class Where(NamedTuple):
    """The conditions of a cell."""

    sites: int
    loss: float
    rtt: float

    @property
    def link(self) -> str:
        delay = f'{self.rtt:g} ms' if self.rtt else 'LAN'
        return f'{delay}, {self.loss:g} % loss' if self.loss else delay

    def __str__(self) -> str:
        return f'{self.sites} sites, {self.link}'


@dataclasses.dataclass
class Measured:
    """A cell with its repeats; those that are void count only if all are."""

    runs: list[dict]
    is_void: bool

    @classmethod
    def of(cls, found: list[dict]) -> 'Measured':
        good = [each for each in found if each['cpu'] <= BUSY]
        return cls([each['figures'] for each in good or found], not good)

    def get(self, name: str):
        return self.runs[0].get(name)

    @property
    def kinds(self) -> dict[str, float]:
        """The median ms of each kind of request."""
        times: dict[str, list[float]] = collections.defaultdict(list)
        for run in self.runs:
            for kind, its in run['ms'].items():
                times[kind] += its
        return {kind: statistics.median(its) for kind, its in times.items()}

    @property
    def ms(self) -> float | None:
        """Of the median kind; None: nothing was answered."""
        return statistics.median(self.kinds.values()) if self.kinds else None

    @property
    def failures(self) -> list[str]:
        return [text for run in self.runs for text in run.get('failures', ())]


Row = dict[str, Measured]
"""By engine."""
Grid = dict[Where, Row]


def grid(cells: dict[Cell, dict], scenario: str) -> Grid:
    """Return what was measured of a scenario, in order."""
    found: dict = collections.defaultdict(
        lambda: collections.defaultdict(list)
    )
    for cell, its in cells.items():
        if cell.scenario == scenario and 'figures' in its:
            where = Where(cell.sites, cell.loss, cell.rtt)
            found[where][cell.engine].append(its)
    return {
        where: {
            name: Measured.of(row[name]) for name in ENGINES if name in row
        }
        for where, row in sorted(found.items())
    }


def valid(found: Grid) -> Grid:
    """Return what a verdict may rest on."""
    rows = {
        where: {name: its for name, its in row.items() if not its.is_void}
        for where, row in found.items()
    }
    return {where: row for where, row in rows.items() if row}


def typical(found: Grid) -> Where:
    """Return the conditions that are nearest to few sites at 100 ms."""
    return min(found, key=lambda at: (at.loss, at.sites, abs(at.rtt - 100)))


def against_stock(found: Grid) -> Grid:
    """Return for our engines how many ``kinds`` are ``faster`` than on
    whichever stock Glance is fastest at each. One that ours did not answer
    counts as slower."""
    made: Grid = {}
    for where, row in found.items():
        stock = [its for name, its in row.items() if ENGINES[name].is_stock]
        best: dict[str, float] = {}
        for each in stock:
            for kind, ms in each.kinds.items():
                best[kind] = min(ms, best.get(kind, ms))
        for name, its in row.items():
            if best and not ENGINES[name].is_stock:
                ours = its.kinds
                faster = sum(
                    ours.get(kind, ms) < ms for kind, ms in best.items()
                )
                made.setdefault(where, {})[name] = Measured(
                    [{'faster': faster, 'kinds': len(best)}],
                    any(each.is_void for each in (its, *stock)),
                )
    return made
