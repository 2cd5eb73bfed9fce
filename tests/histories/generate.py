# SPDX-License-Identifier: Apache-2.0
"""Generates the steps of a history one at a time, based on the current state.

A family defines which faults can occur.
"""

import dataclasses
import random
from typing import Any

from tests.histories.model import Model
from tests.histories.steps import Step, step
from tests.histories.world import World

DAY = 86_400
_ECHO_PROBABILITY, _PLAN_PROBABILITY = 0.3, 0.5
_DELETIONS = ('delete', 'delete_namespace', 'delete_task')
_WRITES = (
    'create',
    'rename',
    'set_property',
    'tag',
    'untag',
    'upload',
    'delete',
    'define',
)


@dataclasses.dataclass(frozen=True)
class Family:
    """The parameters of one class of histories.

    :ivar sites: possible numbers of sites
    :ivar faults: weights of steps, in addition to those of ``PLAIN``
    :ivar files: ways to restore SQLite files; if empty, sites run in memory
    :ivar reuse: whether ids are reused
    :ivar away: whether images are also uploaded outside their home site
    :ivar equals: whether a conflict between equal values is an error
    """

    sites: tuple[int, ...] = (2, 3)
    faults: tuple[tuple[str, int], ...] = ()
    without: tuple[str, ...] = ()
    files: tuple[str, ...] = ()
    reuse: bool = False
    away: bool = False
    equals: bool = False
    steps: tuple[int, int] = (20, 60)


PLAIN = {
    'create': 3,
    'rename': 3,
    'set_ram': 2,
    'set_property': 5,
    'remove_property': 2,
    'tag': 3,
    'untag': 3,
    'set_visibility': 2,
    'deactivate': 1,
    'reactivate': 1,
    'upload': 3,
    'copy_image': 1,
    'add_location': 1,
    'remove_location': 1,
    'delete': 2,
    'share': 2,
    'unshare': 1,
    'answer': 1,
    'create_namespace': 2,
    'describe': 2,
    'define': 3,
    'undefine': 2,
    'create_task': 1,
    'update_task': 1,
    'delete_task': 1,
    'pull': 20,
    'meet': 2,
}
NAMESPACES = {
    'create_namespace': 8,
    'describe': 3,
    'define': 8,
    'undefine': 3,
    'delete_namespace': 7,
    'pull': 22,
    'meet': 1,
}
TOMBSTONE_GC = (
    ('delete', 3),
    ('delete_task', 1),
    ('forget', 6),
    ('meet', 4),
    ('audit', 2),
)
RESTORES = (('back_up', 3), ('restore', 3), ('audit', 2))
RETIREMENT = (('retire', 3), ('rejoin', 4), ('audit', 2))
DELETION = (('delete_namespace', 3),)
EVERYTHING = (
    *DELETION,
    *RESTORES,
    *RETIREMENT,
    *TOMBSTONE_GC,
    ('cut', 2),
    ('reconnect', 2),
    ('torn', 5),
    ('set_clock', 2),
    ('rename_while_renewed', 1),
)

FAMILIES = {
    'plain': Family(),
    'uploads away from home': Family((2, 3), (('upload', 6),), away=True),
    'equal outcomes': Family(
        (2, 3), (('copy_image', 4), ('upload', 3)), equals=True
    ),
    'cuts': Family((3, 4), (('cut', 3), ('reconnect', 2))),
    'torn': Family((3,), (('torn', 15),)),
    'clocks': Family((3,), (('set_clock', 4),)),
    'reuse': Family((2, 3), (('delete', 2),), reuse=True),
    'forgetting': Family((2, 3), TOMBSTONE_GC),
    'forgetting and reuse': Family((2, 3), TOMBSTONE_GC, reuse=True),
    'restores': Family((2, 3), RESTORES),
    'restores and forgetting': Family((2, 3), RESTORES + TOMBSTONE_GC),
    'rollbacks': Family((2, 3), RESTORES, files=('file', 'in place', 'disk')),
    'renewals': Family(
        (2, 3), (('rename_while_renewed', 3), ('forget', 2), ('meet', 2))
    ),
    'retirement': Family((3, 4), RETIREMENT),
    'retirement and forgetting': Family((3, 4), RETIREMENT + TOMBSTONE_GC),
    'retirement and restores': Family((3,), RETIREMENT + RESTORES),
    'namespaces': Family((2, 3), DELETION),
    'namespaces at 4 and 5': Family(
        (4, 5), tuple(NAMESPACES.items()), tuple(PLAIN)
    ),
    'everything': Family(
        (3, 4, 5), EVERYTHING, reuse=True, away=True, equals=True
    ),
    'everything on files': Family(
        (3, 4),
        EVERYTHING,
        files=('file', 'in place', 'disk'),
        reuse=True,
        away=True,
        equals=True,
    ),
}
IDS, NAMES = ('A', 'B', 'C'), ('x', 'y')
PROJECTS, MEMBERS, TAGS = ('p1', 'p2'), ('m1', 'm2'), ('red', 'blue')


class Generator:
    """Generates the steps for a family."""

    def __init__(self, family: Family, rng: random.Random):
        self._family, self._rng = family, rng
        weights = {} if 'create' in family.without else dict(PLAIN)
        for what, weight in family.faults:
            weights[what] = weights.get(what, 0) + weight
        self._whats, self._weights = list(weights), list(weights.values())
        self.count = rng.randint(*family.steps)
        self._last: Step | None = None
        #: (action, site) of the steps that come next
        self._planned: list[tuple[str, str]] = []

    def next(self, world: World, number: int) -> Step | None:
        """Return a step that is applicable now, or None if the caller must
        retry.
        """
        if self._planned:
            return self._make(world, number, *self._planned.pop(0))
        if self._last is not None and self._rng.random() < _ECHO_PROBABILITY:
            return self._echo(world, number, self._last)
        (what,) = self._rng.choices(self._whats, self._weights)
        self._last = self._make(
            world, number, what, self._rng.choice(world.names)
        )
        if self._last is not None and self._rng.random() < _PLAN_PROBABILITY:
            self._plan(world, self._last)
        return self._last

    def _plan(self, world: World, last: Step) -> None:
        """Plan follow-up steps that expose the effect of the last step.

        Random choice rarely produces the whole sequence before a sync repairs
        the sites.
        """
        collects_tombstones = 'forget' in self._whats
        gc_steps = [
            ('meet', last.at),
            *(
                ('forget', name)
                for name in world.names
                if self._rng.random() < 0.8
            ),
        ]
        writes = [
            (self._rng.choice(_WRITES), last.at)
            for _ in range(self._rng.randint(1, 3))
        ]
        if last.what in _DELETIONS and collects_tombstones:
            self._planned = gc_steps
            if self._family.reuse:
                self._planned.append(('create', self._rng.choice(world.names)))
        elif last.what == 'back_up' and collects_tombstones:
            self._planned = [
                ('delete', self._rng.choice(world.names)),
                *gc_steps,
                ('restore', last.at),
                *writes,
            ]
        elif last.what == 'back_up':
            # Replicate writes that the backup lacks. After the restore, write
            # as many again: they reuse sequence numbers unless the site
            # detects the restore.
            self._planned = [
                *writes,
                (self._rng.choice(('pull', 'meet')), last.at),
                ('restore', last.at),
                *writes,
                *writes[:1],
            ]
        elif last.what == 'restore':
            self._planned = writes
        elif last.what == 'retire':
            self._planned = [
                (self._rng.choice(_WRITES), dict(last.options)['site'])
            ]

    def _echo(self, world: World, number: int, last: Step) -> Step | None:
        """Repeat the last step at another site.

        Random choice rarely makes two sites write the same field concurrently.
        """
        self._last = None
        at = self._other(world, last.at)
        family = self._family
        if (
            not set(dict(last.options)) & {'image', 'namespace', 'task', 'id'}
            or last.what == 'create'
            and not family.reuse
            or last.what == 'upload'
            and not family.away
        ):
            return None
        options = getattr(self, f'_{last.what}')(world, at)
        if options is None:
            return None
        repeated = {
            name: value
            for name, value in last.options
            if name not in ('to', 'owner', 'status')
        }
        return step(number, last.what, at, **{**options, **repeated})

    def _make(
        self, world: World, number: int, what: str, at: str
    ) -> Step | None:
        options = getattr(self, f'_{what}', self._nothing)(world, at)
        if options is None:
            return None
        what = {'torn': 'pull'}.get(what, what)
        return step(number, what, at, **options)

    def _nothing(self, world: World, at: str) -> dict[str, Any] | None:
        return {}

    def _other(self, world: World, at: str) -> str:
        return self._rng.choice([name for name in world.names if name != at])

    def _thing(
        self, world: World, at: str, kind: str, **options: Any
    ) -> dict[str, Any] | None:
        model: Model = world.model
        known = model.known[at]
        candidates = [
            number
            for number, writes in known.items()
            if writes
            and model.things[number].kind == kind
            and not model.gone(number, known)
        ]
        if not candidates:
            return None
        return {kind: self._rng.choice(candidates[-3:]), **options}

    # -- images -------------------------------------------------------------
    def _create(self, world: World, at: str) -> dict[str, Any]:
        id = self._rng.choice(IDS) if self._family.reuse else f'i{world.ticks}'
        return {
            'id': id,
            'owner': self._rng.choice(PROJECTS),
            'visibility': self._rng.choice(('shared', 'private')),
        }

    def _on_image(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(world, at, 'image')

    def _upload(self, world: World, at: str) -> dict[str, Any] | None:
        options = self._on_image(world, at)
        if (
            options
            and not self._family.away
            and (world.model.things[options['image']].site != at)
        ):
            return None
        return options

    _rename = _set_ram = _copy_image = _delete = _on_image
    _deactivate = _reactivate = _remove_location = _on_image
    _rename_while_renewed = _on_image

    def _set_property(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(world, at, 'image', name=self._rng.choice('ab'))

    _remove_property = _set_property

    def _tag(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(world, at, 'image', tag=self._rng.choice(TAGS))

    _untag = _tag

    def _set_visibility(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(
            world,
            at,
            'image',
            to=self._rng.choice(
                ('private', 'shared', 'shared', 'community', 'public')
            ),
        )

    def _add_location(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(
            world, at, 'image', scheme=self._rng.choice(('http', 'file'))
        )

    def _share(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(
            world, at, 'image', member=self._rng.choice(MEMBERS)
        )

    _unshare = _share

    def _answer(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(
            world,
            at,
            'image',
            member=self._rng.choice(MEMBERS),
            status=self._rng.choice(('accepted', 'rejected')),
        )

    # -- definitions, tasks -------------------------------------------------
    def _create_namespace(self, world: World, at: str) -> dict[str, Any]:
        return {
            'name': self._rng.choice(NAMES),
            'owner': self._rng.choice(PROJECTS),
        }

    def _on_namespace(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(world, at, 'namespace')

    _describe = _delete_namespace = _on_namespace

    def _define(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(
            world,
            at,
            'namespace',
            content=self._rng.choice(('object', 'property', 'label')),
            name=self._rng.choice('uv'),
        )

    _undefine = _define

    def _create_task(self, world: World, at: str) -> dict[str, Any]:
        return {'owner': self._rng.choice(PROJECTS)}

    def _on_task(self, world: World, at: str) -> dict[str, Any] | None:
        return self._thing(world, at, 'task')

    _update_task = _delete_task = _on_task

    # -- between the sites --------------------------------------------------
    def _pull(self, world: World, at: str) -> dict[str, Any]:
        return {'source': self._other(world, at)}

    def _torn(self, world: World, at: str) -> dict[str, Any]:
        return {
            'source': self._other(world, at),
            'torn': self._rng.choice((0, 1, 1, 2, 3, 5)),
        }

    def _cut(self, world: World, at: str) -> dict[str, Any]:
        return {
            'other': self._other(world, at),
            'one_way': self._rng.random() < 0.4,
        }

    def _reconnect(self, world: World, at: str) -> dict[str, Any] | None:
        return {'other': self._other(world, at)} if world.cuts else None

    def _set_clock(self, world: World, at: str) -> dict[str, Any]:
        return {
            'seconds': self._rng.choice(
                (0, 30, -30, DAY, -DAY, 7 * DAY, -7 * DAY)
            )
        }

    def _restore(self, world: World, at: str) -> dict[str, Any] | None:
        if at not in world.backups:
            return None
        if not self._family.files:
            return {}
        return {'how': self._rng.choice(self._family.files)}

    def _retire(self, world: World, at: str) -> dict[str, Any]:
        return {'site': self._other(world, at)}

    def _rejoin(self, world: World, at: str) -> dict[str, Any] | None:
        for site in world.names:
            for source in world.names:
                if source != site and world.sites[source].retires(site):
                    return {'source': source} if site == at else None
        return None
