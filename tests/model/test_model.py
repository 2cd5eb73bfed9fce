# SPDX-License-Identifier: Apache-2.0
"""Random histories, the known faults, and bugs that the model must detect."""

import pytest

from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.cluster import retirement
from glance_geo.replication.placement.drain import DrainController
from tests.model import history
from tests.model.history import History, Step
from tests.model.known_faults import FIXED_FAULTS, KNOWN_FAULTS, NODES
from tests.model.ledger import Violation
from tests.support.tiers import variants


@pytest.mark.parametrize('run', variants(range(200), each_time=range(6)))
def test_the_guarantees_hold_in_a_random_history(rng, run):
    seed = rng.getrandbits(32)
    steps = history.generate(seed)
    if failure := history.failure_of(steps, KNOWN_FAULTS):
        failure.add_note(
            f'Seed {seed} fails. This shorter history fails in the same way:\n'
            f'{history.shorten(steps, failure, KNOWN_FAULTS)}'
        )
        raise failure


@pytest.mark.xfail(strict=True, raises=Violation, reason='a known fault')
@pytest.mark.parametrize('rule', KNOWN_FAULTS)
def test_a_known_fault_is_fixed(rule):
    failure = history.failure_of(
        KNOWN_FAULTS[rule], KNOWN_FAULTS.keys() - {rule}
    )
    if getattr(failure, 'rule', None) == rule:
        raise failure
    assert failure is None


@pytest.mark.parametrize('rule', FIXED_FAULTS)
def test_a_fixed_fault_stays_fixed(rule):
    history.run(FIXED_FAULTS[rule], KNOWN_FAULTS)


def test_a_seed_determines_the_run():
    steps = history.generate(2, length=12)
    assert history.run(steps, KNOWN_FAULTS) == history.run(steps, KNOWN_FAULTS)


def test_a_site_that_drops_replicated_images_is_detected(monkeypatch):
    merge = RecordStore._merge
    monkeypatch.setattr(
        RecordStore,
        '_merge',
        lambda self, record, *rest: (
            (self.site, record.kind) == ('nantes', 'image')
            or merge(self, record, *rest)
        ),
    )
    steps = History(2, NODES, 'nantes', [Step(1, 'create', 'rennes')])
    with pytest.raises(Violation, match=r'^P4: '):
        history.run(steps, KNOWN_FAULTS)


def test_a_lossy_drain_is_detected_and_its_history_is_shortened(monkeypatch):
    monkeypatch.setattr(DrainController, '_local_images', lambda *_: iter(()))
    retire = retirement.retire
    monkeypatch.setattr(
        retirement,
        'release',
        lambda records, site, by, vector: retire(records, site, by, True),
    )
    create, leave = Step(1, 'create', 'rennes'), Step(3, 'leave', 'rennes')
    steps = History(
        2, NODES, 'nantes', [create, Step(2, 'restart', 'paris'), leave]
    )
    failure = history.failure_of(steps, KNOWN_FAULTS)
    assert failure.rule == 'P8: the last replica stays'
    shorter = history.shorten(steps, failure, KNOWN_FAULTS)
    assert shorter.steps == [create, leave]
