# SPDX-License-Identifier: Apache-2.0
"""Store the results of a study in a directory.

``study.json`` records the commands and conditions. Each cell is a file in
``cells``, written atomically.
"""

import dataclasses
import json
import os
from pathlib import Path

from geolab.processes import LabError

from studylib.evaluation.matrix import Cell


def _write(path: Path, document: dict) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_suffix('.new')
    with open(new, 'w') as file:
        print(json.dumps(document), file=file, flush=True)
        os.fsync(file)
    new.replace(path)


def _read(path: Path) -> dict:
    try:
        return json.loads(path.read_text())
    except ValueError:
        raise LabError(
            f'{path} is damaged: remove it, and run again'
        ) from None


class Results:
    """The result directory of a study."""

    def __init__(self, directory: Path):
        self.directory = directory
        self._description_file = directory / 'study.json'

    def description(self) -> dict:
        """Return ``conditions``, which all cells share, and ``runs``."""
        if not self._description_file.exists():
            raise LabError(
                f'{self.directory} has no study: run "tools/study wan"'
            )
        return _read(self._description_file)

    def start_run(self, conditions: dict, run: dict) -> None:
        """Record the start of a run.

        :raises LabError: the existing cells were measured under other
            conditions
        """
        description: dict = {'conditions': conditions, 'runs': []}
        if self._description_file.exists():
            description = self.description()
        for name, value in description['conditions'].items():
            if conditions.get(name) != value:
                raise LabError(
                    f'the study in {self.directory} has {name} {value}, not '
                    f'{conditions.get(name)}: use another directory with --out'
                )
        _write(
            self._description_file,
            {**description, 'runs': [*description['runs'], run]},
        )

    def save(self, cell: Cell, result: dict) -> None:
        """Save a cell's ``figures`` and ``cpu``, or its ``error``."""
        path = self.directory / 'cells' / f'{cell}.json'
        _write(path, {'cell': dataclasses.asdict(cell), **result})

    def cells(self) -> dict[Cell, dict]:
        documents = map(_read, sorted(self.directory.glob('cells/*.json')))
        return {Cell(**document['cell']): document for document in documents}

    def missing_cells(self, wanted: list[Cell]) -> list[Cell]:
        """Return the cells without figures, including failed cells."""
        kept = self.cells()
        return [cell for cell in wanted if 'figures' not in kept.get(cell, {})]
