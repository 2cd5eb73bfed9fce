# SPDX-License-Identifier: Apache-2.0
"""Runs a history, and shrinks one that failed to a script that can be read
and pasted into a test."""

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
# After so many exchanges all sites have all: more than the longest way.
_ROUNDS = 3


@dataclasses.dataclass
class Failure:
    """What went wrong, and by which steps."""

    family: str
    seed: int
    problem: Problem
    sites: tuple[str, ...]
    steps: list[Step]

    def script(self) -> str:
        """Return what a test needs to see it again."""
        lines = ''.join(f'    {each!r},\n' for each in self.steps)
        return (
            f'{self.problem}\nreplay({self.family!r}, {self.seed}, '
            f'{self.sites!r}, [\n{lines}])'
        )


@contextlib.contextmanager
def _folder(family: Family) -> Iterator[Path | None]:
    if not family.files:
        yield None
        return
    # In memory where there is such a place: SQLite waits for its disk.
    shm = Path('/dev/shm')
    made = tempfile.mkdtemp(
        prefix='geo-history-', dir=shm if shm.is_dir() else None
    )
    try:
        yield Path(made)
    finally:
        shutil.rmtree(made, ignore_errors=True)


def _seriously(call: Callable[[], None]) -> Problem | None:
    """Return what a part of a history finds wrong; crashes are, too."""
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
    """End all faults, and let the sites exchange what they have."""
    world.cuts.clear()
    # Who has an older copy syncs in before it takes a site back.
    world.meet(_ROUNDS)
    # Those that stay get along, should no other one come back.
    agree(world)
    if _resends_a_forgotten_record(world):
        for name in world.names:
            world.audit(name)
    quiet(world)
    for name, source in itertools.permutations(world.names, 2):
        if world.sites[source].retires(name):
            faults.begin_anew(
                world, step(0, 'begin_anew', name), source=source
            )
    world.meet(_ROUNDS)
    agree(world)
    if not world.restored:
        revoked(world)


def _resends_a_forgotten_record(world: World) -> bool:
    """Return whether a pull carries a record that the receiver has replaced
    with a deletion marker, and that includes a write of a retired site.

    Only an audit ends this: see "Known limit" in ``doc/source/histories.rst``.
    """
    members = [
        site.records
        for name, site in world.sites.items()
        if not any(other.retires(name) for other in world.sites.values())
    ]
    return any(
        receiver.is_marked(record.key, record.creation)
        and world.retired.intersection(map(incarnation_site, record.seen))
        for receiver, sender in itertools.permutations(members, 2)
        for record in sender.newer(receiver.vector())
    )


def agree(world: World) -> None:
    """Let the sites find out what all have: by a round in which all hear of a
    retirement, and one in which they say what they have."""
    for _ in range(_ROUNDS):
        for name in world.names:
            world.gossip(name)
        world.meet()


def revoked(world: World) -> None:
    """Check that no site takes a key from before its site was retired,
    though the site has come back."""
    for name, at in itertools.product(sorted(world.retired), world.names):
        if at != name and world.takes_old_key(at, name):
            raise Problem(
                'readmitted itself', f'{at} takes the old key of {name}'
            )


def quiet(world: World) -> None:
    """Check that sites which have all go on sending nothing."""
    came = world.meet()
    if came:
        raise Problem(
            'sent for ever',
            f'{came} records go over the links though nothing is new',
        )


def judge(world: World, forgets: bool) -> None:
    """Check that the sites agree, and lost nothing, in three stages.

    :param forgets: in the end, also forget all tombstones everywhere
    """
    heal(world)
    if not (world.restored and world.forgot):
        # A backup that is older than what was forgotten is found by audits.
        checker.check('before audits', world)
    for _ in range(2):
        for name in world.names:
            world.audit(name)
        world.meet()
    agree(world)
    checker.check('after audits', world)
    quiet(world)
    if not forgets:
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


def replay(
    family: str, seed: int, sites: tuple[str, ...], steps: Sequence[Step]
) -> Problem | None:
    """Run given steps; return what is wrong in the end, or on the way.

    :param family: says what the sites keep their data in, and whether in the
        end all tombstones are forgotten
    :param seed: of the random names that sites give
    """
    kind = FAMILIES[family]
    with (
        _folder(kind) as folder,
        World(sites, seed, folder, kind.equals).running() as world,
    ):

        def run() -> None:
            for each in steps:
                world.tick()
                perform(world, each)
            judge(world, _forgets(kind))

        return _seriously(run)


def _forgets(family: Family) -> bool:
    return any(what == 'forget' for what, _ in family.faults)


def run(family: str, seed: int) -> Failure | None:
    """Run one random history; return how it failed."""
    kind, rng = FAMILIES[family], random.Random(seed)
    sites = SITES[: rng.choice(kind.sites)]
    generator = Generator(kind, rng)
    steps: list[Step] = []
    with (
        _folder(kind) as folder,
        World(sites, seed, folder, kind.equals).running() as world,
    ):

        def run() -> None:
            while len(steps) < generator.count:
                made = generator.next(world, len(steps) + 1)
                if made is not None:
                    steps.append(made)
                    world.tick()
                    perform(world, made)
            judge(world, _forgets(kind))

        problem = _seriously(run)
    return problem and Failure(family, seed, problem, sites, steps)


def shrink(failure: Failure, seconds: float = _SHRINK_SECONDS) -> Failure:
    """Leave out steps, and sites, as long as the same kind of problem
    remains.

    :param seconds: give up then, with what was found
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
            site in repr(each) for each in best.steps
        ):
            fails(tuple(s for s in best.sites if s != site), best.steps)
    return best
