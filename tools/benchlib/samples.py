# SPDX-License-Identifier: Apache-2.0
"""The samples of ``tools/bench compare``, their medians and their table."""

import dataclasses
import json
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

SYSTEMS = CENTRAL, CACHE, RSYNC, GEO = (
    'Central Glance',
    'Edge cache',
    'rsync -z',
    'glance_geo',
)


class Sample(NamedTuple):
    """One measured value.

    :ivar part: the value of ``--parts`` that measures it
    :ivar figure: the quantity and its unit
    :ivar case: the kind of request or the image format, if there are several
    """

    part: str
    system: str
    figure: str
    case: str
    value: float


def number(value: float) -> str:
    """Format a value with one decimal below 100, and otherwise with none."""
    return f'{value:,.{int(value < 100)}f}'.removesuffix('.0')


def _cell(values: Sequence[float]) -> str:
    if len(values) < 2:
        return number(values[0]) if values else 'n/a'
    low, high = number(min(values)), number(max(values))
    return f'{number(statistics.median(values))} ({low}–{high})'


@dataclasses.dataclass
class Results:
    """The samples of a comparison.

    :ivar conditions: the link, the software versions and the input sizes
    :ivar failures: a message for each part that did not finish
    """

    conditions: dict[str, Any]
    samples: list[Sample] = dataclasses.field(default_factory=list)
    failures: list[str] = dataclasses.field(default_factory=list)

    @classmethod
    def load(cls, path: Path) -> 'Results':
        """Read the conditions and the samples from a ``document`` in JSON."""
        saved = json.loads(path.read_text())
        samples = [Sample(**sample) for sample in saved['samples']]
        return cls(saved['conditions'], samples)

    def document(self) -> dict[str, Any]:
        return {**vars(self), 'samples': [s._asdict() for s in self.samples]}

    def values(self, system: str, figure: str, case: str) -> list[float]:
        wanted = system, figure, case
        return [
            s.value
            for s in self.samples
            if (s.system, s.figure, s.case) == wanted
        ]

    def table(self) -> str:
        """Return a reStructuredText table for each part, in which a cell is
        the median and the range of its samples.
        """
        parts = dict.fromkeys(sample.part for sample in self.samples)
        return '\n\n'.join(map(self._table, parts))

    def _table(self, part: str) -> str:
        samples = [sample for sample in self.samples if sample.part == part]
        systems = sorted({s.system for s in samples}, key=SYSTEMS.index)
        figures = [sample.figure for sample in samples]
        keys = dict.fromkeys((s.figure, s.case) for s in samples)
        rows = [['Median (min–max)', *systems]] + [
            [
                f'{figure}: {case}' if case else figure,
                *(_cell(self.values(name, figure, case)) for name in systems),
            ]
            for figure, case in sorted(keys, key=lambda k: figures.index(k[0]))
        ]
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        rule = ['=' * width for width in widths]
        return '\n'.join(
            '  '.join(map(str.ljust, row, widths)).rstrip()
            for row in (rule, rows[0], rule, *rows[1:], rule)
        )
