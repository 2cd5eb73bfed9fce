# SPDX-License-Identifier: Apache-2.0
"""The history checker detects deliberately injected bugs.

Each bug is patched into the product code, and must be found by a short
history.
"""

import contextlib

import pytest

from glance_geo.core import errors
from glance_geo.core.records import (
    collisions,
    record,
    resolution,
    stability_rounds,
    vectors,
)
from glance_geo.core.records.stability_rounds import RoundEntry
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records import sibling_writer
from glance_geo.db.records.stability_rounds import StabilityTracker
from glance_geo.replication.rpc.messages import DigestRequest
from tests.histories import history, world
from tests.histories.steps import step


def drop_a_sibling(monkeypatch):
    """Merging keeps one of several values."""
    merge = record.merge

    def merged(a, b):
        result = merge(a, b)
        for name, siblings in result.fields.items():
            if name.startswith('prop:') and len(siblings) > 1:
                result.fields[name] = dict([max(siblings.items())])
        return result

    for user in (collisions, sibling_writer):
        monkeypatch.setattr(user, 'merge', merged)


def drop_a_tag(monkeypatch):
    """Merging loses a tag that only one side has."""
    merge = record.merge

    def merged(a, b):
        result = merge(a, b)
        for name in list(result.fields):
            if name.startswith('tag:') and (
                name not in a.fields or name not in b.fields
            ):
                del result.fields[name]
        return result

    for user in (collisions, sibling_writer):
        monkeypatch.setattr(user, 'merge', merged)


def bring_a_tag_back(monkeypatch):
    """Merging takes the union of tags and ignores the version vectors."""
    merge = record.merge

    def merged(a, b):
        result = merge(a, b)
        for side in (a, b):
            for name, siblings in side.fields.items():
                if name.startswith('tag:'):
                    result.fields.setdefault(name, siblings)
        return result

    for user in (collisions, sibling_writer):
        monkeypatch.setattr(user, 'merge', merged)


def show_the_wider(monkeypatch):
    """Of two visibilities the latest is shown, not the narrower."""
    resolve = resolution.resolve
    monkeypatch.setattr(
        resolution,
        'resolve',
        lambda field, siblings: resolve(
            'name' if field == 'visibility' else field, siblings
        ),
    )


def drop_a_displaced_record(monkeypatch):
    """Of two creations with the same id, the later one is discarded."""
    reconcile = collisions.reconcile
    monkeypatch.setattr(
        collisions,
        'reconcile',
        lambda local, incoming: reconcile(local, incoming)[:1],
    )


def keep_the_first_seen(monkeypatch):
    """Each site keeps the creation that it saw first."""
    reconcile = collisions.reconcile

    def reconciled(local, incoming):
        result = reconcile(local, incoming)
        return (
            result[:1]
            if len(result) == 1
            else [local, collisions.displace(incoming)]
        )

    monkeypatch.setattr(collisions, 'reconcile', reconciled)


def forget_early(monkeypatch):
    """A tombstone is collected before all sites have seen it."""
    monkeypatch.setattr(
        stability_rounds,
        'stable_vector',
        lambda done, going, mine, sites: dict(mine),
    )


def advance_past_a_torn_pull(monkeypatch):
    """An interrupted pull counts as complete."""

    def pull(log, peer, **options):
        with contextlib.suppress(errors.Unreachable):
            return true_pull(log, peer, **options)
        log.replication.advance(peer.digest(DigestRequest()).vector)
        return 0

    true_pull = world.pull
    monkeypatch.setattr(world, 'pull', pull)


def restore_unnoticed(monkeypatch):
    """A restored site reuses the sequence numbers after its backup."""
    monkeypatch.setattr(MemoryBackend, 'renew_generation', lambda self: None)


def close_early(monkeypatch):
    """A site seals an incarnation before all sites reported their vectors."""
    meet = StabilityTracker.join_round

    def hasty(self, *arguments, **options):
        names = self._ended_with_gaps(
            RoundEntry(self._site, self._log.vector(), self._gap_digests())
        )
        self._log.advance(dict.fromkeys(names, vectors.SEALED))
        return meet(self, *arguments, **options)

    monkeypatch.setattr(StabilityTracker, 'join_round', hasty)


A, B, C = 'paris', 'rennes', 'nantes'
IMAGE = [step(1, 'create', A, id='A', owner='p1'), step(2, 'meet', A)]
SHORT = [
    (
        drop_a_sibling,
        'plain',
        'lost',
        [
            *IMAGE,
            step(3, 'set_property', A, image=1, name='a'),
            step(4, 'set_property', B, image=1, name='a'),
        ],
    ),
    (
        drop_a_tag,
        'plain',
        'lost',
        [*IMAGE, step(3, 'tag', A, image=1, tag='red')],
    ),
    (
        bring_a_tag_back,
        'plain',
        'value came back',
        [
            *IMAGE,
            step(3, 'tag', A, image=1, tag='red'),
            step(4, 'meet', A),
            step(5, 'untag', A, image=1, tag='red'),
        ],
    ),
    (
        show_the_wider,
        'plain',
        'rule',
        [
            *IMAGE,
            step(3, 'set_visibility', A, image=1, to='private'),
            step(4, 'set_visibility', B, image=1, to='public'),
        ],
    ),
    (
        drop_a_displaced_record,
        'reuse',
        'lost',
        [*IMAGE[:1], step(2, 'create', B, id='A', owner='p2')],
    ),
    (
        keep_the_first_seen,
        'reuse',
        'id taken over',
        [*IMAGE[:1], step(2, 'create', B, id='A', owner='p2')],
    ),
    (
        forget_early,
        'forgetting',
        'came back',
        [*IMAGE, step(3, 'delete', A, image=1), step(4, 'forget', A)],
    ),
    (
        advance_past_a_torn_pull,
        'torn',
        'lost',
        [*IMAGE[:1], step(2, 'pull', B, source=A, torn=0)],
    ),
    (
        restore_unnoticed,
        'restores',
        'lost',
        [
            step(1, 'back_up', A),
            step(2, 'create', A, id='A', owner='p1'),
            step(3, 'meet', A),
            step(4, 'restore', A),
            step(5, 'create', A, id='B', owner='p1'),
        ],
    ),
    (
        close_early,
        'restores',
        'lost',
        [
            step(1, 'back_up', A),
            step(2, 'create', A, id='A', owner='p1'),
            step(3, 'audit', B),
            step(4, 'create', A, id='B', owner='p1'),
            step(5, 'audit', C),
            step(6, 'restore', A),
            step(7, 'pull', A, source=B),
            step(8, 'forget', A),
        ],
    ),
]


@pytest.mark.parametrize(
    ('fault', 'family', 'kind', 'steps'),
    SHORT,
    ids=[fault.__name__ for fault, *_ in SHORT],
)
def test_the_checker_detects_an_injected_bug(
    fault, family, kind, steps, monkeypatch
):
    sites = (A, B, C) if C in [each.at for each in steps] else (A, B)
    assert history.replay(family, 0, sites, steps) is None
    fault(monkeypatch)
    problem = history.replay(family, 0, sites, steps)
    assert problem is not None and problem.kind == kind, problem


@pytest.mark.long
@pytest.mark.parametrize(
    ('fault', 'family', 'kind'),
    [
        (drop_a_sibling, 'plain', 'lost'),
        (drop_a_tag, 'plain', 'lost'),
        (drop_a_displaced_record, 'reuse', 'lost'),
    ],
)
def test_random_histories_find_an_injected_bug_and_shrink(
    fault, family, kind, monkeypatch, rng
):
    fault(monkeypatch)
    for _ in range(100):
        failure = history.run(family, rng.getrandbits(32))
        if failure is not None and failure.problem.kind == kind:
            break
    else:
        pytest.fail('not seen in 100 histories')
    short = history.shrink(failure, seconds=20)
    print(short.script())
    assert len(short.steps) <= 8, short.script()
    # The printed script fails in the same way.
    scope = {'replay': history.replay, 'step': step}
    script = short.script()
    assert eval(script[script.index('replay(') :], scope).kind == kind
