# SPDX-License-Identifier: Apache-2.0
"""One run: clients work, a nemesis strikes, all settles."""

import random
import time
from pathlib import Path

from geolab import clocks, processes
from geolab.lab import Lab

from studylib.history import checker, nemeses, register
from studylib.history.clients import Recorder
from studylib.history.events import OK, Event

_SETTLING = 180.0
_BEFORE, _DURING = 15, 30
"""Answers that clients get before a fault, and during it, however slow the
machine is."""


def lab_for(nemesis: str, engine: str, folder: Path) -> Lab:
    """Return a running lab that a nemesis can strike; ``scratch`` unmounts
    its disk."""
    if nemesis == 'disk-full':
        disk = folder / nemeses.SMALL_DISK
        disk.mkdir(parents=True)
        processes.check(
            ['mount', '-t', 'tmpfs', '-o', 'size=256m', 'lab', disk]
        )
    for site in nemeses.SITES:
        clocks.set_ahead(folder / site / 'etc', 0)
    lab = Lab(folder)
    # Sites can't join a lab whose links are shaped.
    wan = None if nemesis == 'membership' else 'delay=10ms'
    lab.up(list(nemeses.SITES), engine, wan)
    return lab


def record(lab: Lab, nemesis, seed: int) -> list[Event]:
    """Return the history of one run. The seed chooses what is done; how it
    interleaves is the machine's doing."""
    rng, recorder = random.Random(seed), Recorder()

    def let_work(answers):
        goal = len(recorder.history) + answers
        processes.wait_for(
            lambda: len(recorder.history) >= goal, 'clients work', _SETTLING
        )

    def endpoints(*names):
        return {name: lab.sites[name]['endpoint'] for name in names}

    with recorder.at_work(endpoints(*nemeses.SITES), seed):
        let_work(_BEFORE)
        for _ in nemesis(lab, rng, recorder):
            let_work(_DURING)
            time.sleep(rng.uniform(0, 1))
        let_work(_BEFORE)
    newest = list(lab.sites)[-1]
    recorder.look_at_last(endpoints(*nemeses.SITES, newest), _SETTLING)
    return recorder.history


def violations(history: list[Event]) -> list[checker.Violation]:
    """Return all that is wrong with a history."""
    found = checker.violations(history) + register.violations(history)
    if not any(its.kind == 'create' and its.outcome == OK for its in history):
        found.append(checker.Violation('no progress', '', 'none was created'))
    return found
