# SPDX-License-Identifier: Apache-2.0
"""Random histories, short histories, and tests of the model itself."""

import collections
import functools

import pytest

from glance_geo.core.replicas import safety
from glance_geo.replication.placement.drain import DrainController
from tests.model import bugs, events, history
from tests.model.history import History, Step
from tests.model.known_faults import (
    FIXED_FAULTS,
    KNOWN_FAULTS,
    NODES,
    SILENT_FAILOVER,
)
from tests.model.ledger import Violation
from tests.support.harness import seeds
from tests.support.harness.tiers import variants


@functools.cache
def _outcome(seed):
    """Run a generated history; return it, its failure and its events."""
    steps = history.generate(seed)
    with events.counted() as counts:
        return steps, history.failure_of(steps, KNOWN_FAULTS), counts


@pytest.mark.parametrize(
    'run', variants(range(1, 201), fast_values=history.REGULAR_SEEDS)
)
def test_the_guarantees_hold_in_a_random_history(rng, run):
    seed = rng.getrandbits(32) if seeds.given() else run
    steps, failure, _ = _outcome(seed)
    if failure:
        failure.add_note(
            f'Seed {seed} fails. This shorter history fails in the same way:\n'
            f'{history.shorten(steps, failure, KNOWN_FAULTS)}'
        )
        raise failure


def test_the_regular_histories_reach_every_event():
    """This reuses the runs above, if they were in the same process."""
    counters = [_outcome(seed)[2] for seed in history.REGULAR_SEEDS]
    print(events.describe(counters))
    assert sum(counters, collections.Counter()).keys() == events.EVENTS.keys()


@pytest.mark.parametrize('bug', bugs.BUGS)
def test_an_injected_bug_still_applies_to_the_package(bug):
    with bugs.injected(bug):
        pass


@pytest.mark.xfail(strict=True, raises=Violation, reason='a known fault')
@pytest.mark.parametrize('rule', KNOWN_FAULTS)
def test_a_known_fault_is_fixed(impatient, rule):
    failure = history.failure_of(
        KNOWN_FAULTS[rule], KNOWN_FAULTS.keys() - {rule}
    )
    if getattr(failure, 'rule', None) == rule:
        raise failure
    assert failure is None


@pytest.mark.xfail(strict=True, raises=Violation, reason='a known fault')
def test_the_sites_converge_after_a_silent_failover(impatient):
    history.run(SILENT_FAILOVER)


@pytest.mark.parametrize('fault', FIXED_FAULTS)
def test_a_fixed_fault_stays_fixed(fault):
    history.run(FIXED_FAULTS[fault], KNOWN_FAULTS)


def test_a_seed_determines_the_run():
    steps = history.generate(2, length=12)
    again = history.generate(2, length=12)
    assert history.run(steps, KNOWN_FAULTS) == history.run(again, KNOWN_FAULTS)


def test_a_printed_history_repeats_the_run_without_random_choices():
    steps = history.generate(2, length=12)
    traffic = history.run(steps, KNOWN_FAULTS)
    printed = eval(str(steps), {'History': History, 'Step': Step})
    assert not printed.is_random
    assert history.run(printed, KNOWN_FAULTS) == traffic


def test_a_lossy_drain_is_detected_and_its_history_is_shortened(monkeypatch):
    monkeypatch.setattr(DrainController, '_local_images', lambda *_: iter(()))
    monkeypatch.setattr(safety, 'depends_on', lambda *_: False)
    create, leave = Step(1, 'create', 'rennes'), Step(3, 'leave', 'rennes')
    steps = History(
        0, NODES, 'nantes', [create, Step(2, 'restart', 'paris'), leave]
    )
    failure = history.failure_of(steps, KNOWN_FAULTS)
    assert failure.rule == 'P8: the last replica stays'
    shorter = history.shorten(steps, failure, KNOWN_FAULTS)
    assert shorter.steps == [create, leave]
