# SPDX-License-Identifier: Apache-2.0
"""Aggregate the cells of a study into figures. Does no I/O."""

import collections
import dataclasses
import statistics
from typing import NamedTuple

from geolab.measuring import BUSY

from studylib.evaluation.matrix import BACKENDS, Cell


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
    """A cell and its repeats. Invalid runs are used only if none is valid."""

    runs: list[dict]
    is_invalid: bool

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
            for kind, samples in run['ms'].items():
                times[kind] += samples
        return {
            kind: statistics.median(samples) for kind, samples in times.items()
        }

    @property
    def ms(self) -> float | None:
        """Median latency over all request kinds; None without any response."""
        return statistics.median(self.kinds.values()) if self.kinds else None

    @property
    def failures(self) -> list[str]:
        return [text for run in self.runs for text in run.get('failures', ())]


Row = dict[str, Measured]
"""Measurements by backend."""
Grid = dict[Where, Row]


def grid(cells: dict[Cell, dict], scenario: str) -> Grid:
    """Return a scenario's measurements, sorted by their conditions."""
    results: dict = collections.defaultdict(
        lambda: collections.defaultdict(list)
    )
    for cell, result in cells.items():
        if cell.scenario == scenario and 'figures' in result:
            where = Where(cell.sites, cell.loss, cell.rtt)
            results[where][cell.backend].append(result)
    return {
        where: {
            name: Measured.of(row[name]) for name in BACKENDS if name in row
        }
        for where, row in sorted(results.items())
    }


def valid(measurements: Grid) -> Grid:
    """Return the grid without its invalid measurements."""
    rows = {
        where: {
            name: measured
            for name, measured in row.items()
            if not measured.is_invalid
        }
        for where, row in measurements.items()
    }
    return {where: row for where, row in rows.items() if row}


def typical(found: Grid) -> Where:
    """Return the conditions that are nearest to few sites at 100 ms."""
    return min(found, key=lambda at: (at.loss, at.sites, abs(at.rtt - 100)))


def against_stock(measurements: Grid) -> Grid:
    """Count the request kinds in which our backends beat stock Glance.

    Each result has ``kinds`` (the total) and ``faster``. A kind is compared
    with the stock Glance that is fastest at it, and counts as slower if our
    backend did not respond.
    """
    counts: Grid = {}
    for where, row in measurements.items():
        stock = [
            measured
            for name, measured in row.items()
            if BACKENDS[name].is_stock
        ]
        best: dict[str, float] = {}
        for each in stock:
            for kind, ms in each.kinds.items():
                best[kind] = min(ms, best.get(kind, ms))
        for name, measured in row.items():
            if best and not BACKENDS[name].is_stock:
                ours = measured.kinds
                faster = sum(
                    ours.get(kind, ms) < ms for kind, ms in best.items()
                )
                counts.setdefault(where, {})[name] = Measured(
                    [{'faster': faster, 'kinds': len(best)}],
                    any(each.is_invalid for each in (measured, *stock)),
                )
    return counts
