# SPDX-License-Identifier: Apache-2.0
"""Run cells unattended. A failure is recorded, and the run continues."""

import functools
import itertools
import shutil
import sys
import time
from pathlib import Path

from tqdm import tqdm

from studylib import scratch
from studylib.evaluation import matrix, rally, scenarios
from studylib.evaluation.clouds import Cloud, LabCloud, Settings
from studylib.evaluation.matrix import Cell, Deployment
from studylib.evaluation.results import Results
from studylib.evaluation.testbed import Testbed

_SCENARIOS = {
    'requests': scenarios.requests,
    'burst': scenarios.burst,
    'distribution': scenarios.distribution,
    'partition': scenarios.partition,
    'rally': rally.rally,
}


class Runner:
    """Starts each cloud for its first cell, and stops it after its last.

    :param directory: working directory for the clouds
    """

    def __init__(self, results: Results, settings: Settings, directory: Path):
        self._results, self._settings = results, settings
        self._directories = (directory / str(n) for n in itertools.count())
        self._clouds: dict[Deployment, Cloud] = {}
        self._unable: dict[Deployment, Exception] = {}

    def run(self, chosen: list[Cell], seed: int, budget: float) -> int:
        """Run the cells that fit into ``budget`` seconds; return how many
        failed.
        """
        end, failed = time.monotonic() + budget, 0
        # A testbed has only one set of ports and links.
        at_once = 1 if self._settings.testbed else matrix.SITES_AT_ONCE
        order = matrix.ordered(chosen, seed, at_once)
        last = {cell.deployment: cell for cell in order}
        try:
            for cell in tqdm(
                order, unit='cell', disable=None, leave=False, smoothing=0
            ):
                is_up = cell.deployment in self._clouds
                needed = cell.seconds if is_up else matrix.seconds([cell])
                if time.monotonic() + needed > end:
                    tqdm.write(f'{cell}: skipped, not enough time', sys.stderr)
                else:
                    failed += not self._run(cell)
                if cell == last[cell.deployment]:
                    self._take_down(cell.deployment)
        finally:
            for deployment in list(self._clouds):
                self._take_down(deployment)
        return failed

    def _run(self, cell: Cell) -> bool:
        try:
            result = _measure(self._cloud(cell.deployment), cell)
            line = f'{result["seconds"]:.0f} s, CPU {result["cpu"]:.0%}'
        except Exception as error:
            result = {'error': f'{type(error).__name__}: {error}'}
            line = f'failed: {error}'
            if cloud := self._clouds.get(cell.deployment):
                logs = self._results.directory / 'logs' / str(cell)
                scratch.keep_logs(cloud.directory, logs)
                line += f'; logs are in {logs}'
            self._take_down(cell.deployment)  # Its state is unknown.
        self._results.save(cell, result)
        tqdm.write(f'{cell}: {line}', sys.stderr)
        return 'figures' in result

    def _cloud(self, deployment: Deployment) -> Cloud:
        if deployment in self._unable:
            raise self._unable[deployment]
        if deployment not in self._clouds:
            kind = Testbed if self._settings.testbed else LabCloud
            cloud = kind(next(self._directories), deployment, self._settings)
            self._clouds[deployment] = cloud
            try:
                cloud.up()
                if not deployment.has_keystone:
                    cloud.populate()
            except Exception as error:
                self._unable[deployment] = error
                raise
        return self._clouds[deployment]

    def _take_down(self, deployment: Deployment) -> None:
        if cloud := self._clouds.pop(deployment, None):
            cloud.down()
            shutil.rmtree(cloud.directory, ignore_errors=True)


def _measure(cloud: Cloud, cell: Cell) -> dict:
    shares: list[float] = []
    wan = functools.partial(cloud.measured, cell.rtt, cell.loss, shares)
    began = time.time()
    figures = _SCENARIOS[cell.scenario](cloud, cell, wan)
    return {
        'began': round(began),
        'seconds': round(time.time() - began, 1),
        'cpu': round(max(shares), 2),
        'figures': figures,
    }
