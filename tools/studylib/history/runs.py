# SPDX-License-Identifier: Apache-2.0
"""One run: clients work, a nemesis injects faults, and the sites converge."""

import random
import time
from pathlib import Path

from geolab import clocks, processes
from geolab.lab import Lab

from studylib.history import checker, nemeses, register
from studylib.history.clients import Recorder
from studylib.history.events import OK, Event

# The longest wait for responses, or for the sites to converge.
_TIMEOUT_SECONDS = 180.0
# The number of responses to wait for before a fault, and after it.
_RESPONSES_WITHOUT_FAULT = 15
# The number of responses to wait for during a fault.
_RESPONSES_DURING_FAULT = 30


def lab_for(nemesis: str, backend: str, directory: Path) -> Lab:
    """Start a lab that suits a nemesis. ``scratch`` unmounts its disk."""
    if nemesis == 'disk-full':
        disk = directory / nemeses.SMALL_DISK
        disk.mkdir(parents=True)
        processes.check(
            ['mount', '-t', 'tmpfs', '-o', 'size=256m', 'lab', disk]
        )
    for site in nemeses.SITES:
        clocks.set_ahead(directory / site / 'etc', 0)
    lab = Lab(directory)
    # Sites can't join a lab whose links are shaped.
    wan = None if nemesis == 'membership' else 'delay=10ms'
    # The membership nemesis adds and retires sites at any of these sites.
    # Clients that wait for the end of a fault would record nothing during it.
    extra = ('[glance_geo]', 'read_stall_timeout = 0')
    lab.up(list(nemeses.SITES), backend, wan, extra=extra, cores=nemeses.SITES)
    return lab


def record(lab: Lab, nemesis, seed: int) -> list[Event]:
    """Return the history of one run.

    The seed determines the operations, but not how they interleave.
    """
    rng, recorder = random.Random(seed), Recorder()

    def wait_for_responses(count):
        goal = len(recorder.history) + count
        processes.wait_for(
            lambda: len(recorder.history) >= goal,
            'clients work',
            _TIMEOUT_SECONDS,
        )

    def endpoints(*names):
        return {name: lab.sites[name]['endpoint'] for name in names}

    with recorder.running(endpoints(*nemeses.SITES), seed):
        wait_for_responses(_RESPONSES_WITHOUT_FAULT)
        for _ in nemesis(lab, rng, recorder):
            wait_for_responses(_RESPONSES_DURING_FAULT)
            time.sleep(rng.uniform(0, 1))
        wait_for_responses(_RESPONSES_WITHOUT_FAULT)
    newest = list(lab.sites)[-1]
    recorder.read_final_state(
        endpoints(*nemeses.SITES, newest), _TIMEOUT_SECONDS
    )
    return recorder.history


def violations(history: list[Event]) -> list[checker.Violation]:
    """Return all violations in a history."""
    problems = checker.violations(history) + register.violations(history)
    if not any(
        event.kind == 'create' and event.outcome == OK for event in history
    ):
        problems.append(
            checker.Violation('no progress', '', 'no image was created')
        )
    return problems
