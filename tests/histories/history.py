# SPDX-License-Identifier: Apache-2.0
"""Runs a history, and shrinks a failing one to a readable script that can be
pasted into a test.
"""

import contextlib
import dataclasses
import itertools
import random
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from glance_geo.core.topology import incarnation_site
from tests.histories import checker, definitions, faults, operations  # noqa: F401, the actions register
from tests.histories.checker import Problem
from tests.histories.generate import FAMILIES, Family, Generator
from tests.histories.steps import Step, perform, step
from tests.histories.world import SITES, World

_SHRINK_SECONDS = 30.0
# Sync rounds after which all sites have converged: more than the longest path.
_ROUNDS = 3


@dataclasses.dataclass
class Failure:
    """A problem, and the steps that caused it."""

    family: str
    seed: int
    problem: Problem
    sites: tuple[str, ...]
    steps: list[Step]

    def script(self) -> str:
        """Return a ``replay`` call that reproduces the failure."""
        lines = ''.join(f'    {entry!r},\n' for entry in self.steps)
        return (
            f'{self.problem}\nreplay({self.family!r}, {self.seed}, '
            f'{self.sites!r}, [\n{lines}])'
        )


@contextlib.contextmanager
def _data_directory(family: Family) -> Iterator[Path | None]:
    if not family.files:
        yield None
        return
    # Prefer a RAM disk, because SQLite waits for fsync.
    shm = Path('/dev/shm')
    path = tempfile.mkdtemp(
        prefix='geo-history-', dir=shm if shm.is_dir() else None
    )
    try:
        yield Path(path)
    finally:
        shutil.rmtree(path, ignore_errors=True)


def _catch_problem(call: Callable[[], None]) -> Problem | None:
    """Run ``call`` and return its problem, if any. Crashes count too."""
    try:
        call()
    except Problem as problem:
        return problem
    except Exception as error:
        trace = error.__traceback__
        while trace is not None and trace.tb_next is not None:
            trace = trace.tb_next
        where = (
            trace and f'{trace.tb_frame.f_code.co_filename}:{trace.tb_lineno}'
        )
        return Problem(f'crash {type(error).__name__}', f'{error} ({where})')
    return None


def heal(world: World) -> None:
    """End all faults and let the sites converge."""
    world.cuts.clear()
    # A site restored from a backup must catch up before it readmits a site.
    world.meet(_ROUNDS)
    # The remaining sites must converge even if no retired site returns.
    run_stability_rounds(world)
    if _resends_a_forgotten_record(world):
        for name in world.names:
            world.audit(name)
    check_quiescent(world)
    for name, source in itertools.permutations(world.names, 2):
        if world.sites[source].retires(name):
            faults.rejoin(world, step(0, 'rejoin', name), source=source)
    world.meet(_ROUNDS)
    run_stability_rounds(world)
    if not world.restored:
        check_revoked(world)


def _resends_a_forgotten_record(world: World) -> bool:
    """Return whether a pull carries a record that a member has replaced
    with a deletion marker, and that includes a write of a retired site.

    Only an audit ends this: see "Known limit" in ``doc/source/histories.rst``.
    """
    members = [
        site.records
        for name, site in world.sites.items()
        if not any(other.retires(name) for other in world.sites.values())
    ]
    return any(
        member.gc.is_marked(record.key, record.creation)
        and world.retired.intersection(map(incarnation_site, record.seen))
        for receiver, sender in itertools.permutations(members, 2)
        for record in sender.replication.newer(receiver.replication.vector())
        for member in members
    )


def run_stability_rounds(world: World) -> None:
    """Run stability rounds: one spreads a retirement, and the next collects
    the version vectors of the sites.
    """
    for _ in range(_ROUNDS):
        for name in world.names:
            world.gossip(name)
        world.meet()


def check_revoked(world: World) -> None:
    """Check that keys from before a retirement stay revoked."""
    for name, at in itertools.product(sorted(world.retired), world.names):
        if at != name and world.takes_old_key(at, name):
            raise Problem(
                'readmitted itself', f'{at} takes the old key of {name}'
            )


def check_quiescent(world: World) -> None:
    """Check that converged sites send no more records."""
    transferred = world.meet()
    if transferred:
        raise Problem(
            'sent for ever',
            f'{transferred} records go over the links though nothing is new',
        )


def check_indexes(world: World) -> None:
    """Check that the index check finds nothing to repair."""
    for name, site in world.sites.items():
        result = site.records.audit.check_index()
        if result.missing_entries or result.orphans or result.lost:
            raise Problem('wrong index', f'{name}: {result}')


def check_final_state(world: World, collects_tombstones: bool) -> None:
    """Check in three stages that the sites converged and lost no write.

    :param collects_tombstones: finally collect all tombstones at all sites
    """
    heal(world)
    if not (world.restored and world.forgot):
        # Only an audit repairs a backup that predates a collected tombstone.
        checker.check('before audits', world)
    for _ in range(2):
        for name in world.names:
            world.audit(name)
        world.meet()
    run_stability_rounds(world)
    checker.check('after audits', world)
    check_indexes(world)
    check_quiescent(world)
    if not collects_tombstones:
        return
    for name in world.names:
        world.free(name)
    world.meet()
    waiting = {name: world.forget(name) for name in world.names}
    if any(waiting.values()):
        raise Problem('kept for ever', f'tombstones wait: {waiting}')
    for name in world.names:
        world.audit(name)
    world.meet(2)
    checker.check('after forgetting', world)
    check_indexes(world)


def replay(
    family: str, seed: int, sites: tuple[str, ...], steps: Sequence[Step]
) -> Problem | None:
    """Run the given steps and return the first problem, or None.

    :param family: determines the backend, and whether all tombstones are
        collected at the end
    :param seed: seed for the random names that sites generate
    """
    kind = FAMILIES[family]
    with (
        _data_directory(kind) as directory,
        World(sites, seed, directory, kind.equals).running() as world,
    ):

        def run() -> None:
            for entry in steps:
                world.tick()
                perform(world, entry)
            check_final_state(world, _collects_tombstones(kind))

        return _catch_problem(run)


def _collects_tombstones(family: Family) -> bool:
    return any(what == 'forget' for what, _ in family.faults)


def run(family: str, seed: int) -> Failure | None:
    """Run one random history and return its failure, or None."""
    kind, rng = FAMILIES[family], random.Random(seed)
    sites = SITES[: rng.choice(kind.sites)]
    generator = Generator(kind, rng)
    steps: list[Step] = []
    with (
        _data_directory(kind) as directory,
        World(sites, seed, directory, kind.equals).running() as world,
    ):

        def run() -> None:
            while len(steps) < generator.count:
                made = generator.next(world, len(steps) + 1)
                if made is not None:
                    steps.append(made)
                    world.tick()
                    perform(world, made)
            check_final_state(world, _collects_tombstones(kind))

        problem = _catch_problem(run)
    return problem and Failure(family, seed, problem, sites, steps)


def shrink(failure: Failure, seconds: float = _SHRINK_SECONDS) -> Failure:
    """Remove steps and sites for as long as the same kind of problem occurs.

    :param seconds: time limit, after which the best result so far is returned
    """
    deadline = time.monotonic() + seconds
    best = failure

    def fails(sites: tuple[str, ...], steps: list[Step]) -> bool:
        nonlocal best
        if time.monotonic() > deadline:
            return False
        problem = replay(failure.family, failure.seed, sites, steps)
        if problem is None or problem.kind != failure.problem.kind:
            return False
        best = dataclasses.replace(
            best, problem=problem, sites=sites, steps=steps
        )
        return True

    size = max(1, len(best.steps) // 2)
    while True:
        before, start = len(best.steps), 0
        while start < len(best.steps):
            if not fails(
                best.sites, best.steps[:start] + best.steps[start + size :]
            ):
                start += size
        if size == 1 and len(best.steps) == before:
            break
        size = max(1, size // 2)
    for site in best.sites[::-1]:
        if len(best.sites) > 2 and not any(
            site in repr(entry) for entry in best.steps
        ):
            fails(tuple(s for s in best.sites if s != site), best.steps)
    return best
