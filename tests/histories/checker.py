# SPDX-License-Identifier: Apache-2.0
"""Checks the sites against the acknowledged writes and the documented rules.

The rules of ``doc/source/merging.rst`` are implemented again here. An oracle
that called the merge code would share its bugs.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from tests.histories import views
from tests.histories.model import Entity, Model
from tests.histories.views import EntityView

_WIDEST_TO_NARROWEST = ('public', 'community', 'shared', 'private')


class Problem(AssertionError):
    """A violated guarantee.

    :ivar kind: category, by which shrinking recognizes the same failure
    """

    def __init__(self, kind: str, text: str):
        super().__init__(f'{kind}: {text}')
        self.kind = kind


def expect(problems: Iterable[Problem]) -> None:
    """Raise the first problem, if any, with the next five in its text."""
    all_problems = list(problems)
    if all_problems:
        others = ''.join(
            f'\n  also {problem}' for problem in all_problems[1:6]
        )
        raise Problem(
            all_problems[0].kind,
            str(all_problems[0]).partition(': ')[2] + others,
        )


# -- one entity at one site -------------------------------------------------
def entity_problems(
    where: str,
    model: Model,
    known: dict[int, int],
    entity: Entity,
    seen: EntityView,
) -> Iterator[Problem]:
    """Yield the problems in a site's view of one entity.

    :param known: entity number -> bit set of the writes that must be visible
    """
    writes = known.get(entity.number, 0)
    if not writes:
        yield Problem('nobody has it', f'{where}: {entity} is shown')
        return
    if model.gone(entity.number, known):
        yield Problem(
            'came back', f'{where}: {entity}, deleted, is shown as {seen.id}'
        )
        return
    if seen.owner != entity.owner:
        yield Problem('mixed', f'{where}: {entity} belongs to {seen.owner}')
    displaced = seen.id != entity.key
    if (
        displaced
        and entity.kind == 'namespace'
        and not seen.id.startswith(f'{entity.key}@')
    ):
        yield Problem('mixed', f'{where}: {entity} is named {seen.id}')
    if displaced and entity.kind == 'image' and 'id' not in seen.conflicts:
        yield Problem(
            'not shown',
            f'{where}: {entity} moved to {seen.id}, and nothing says so',
        )
    for field in entity.fields(writes):
        for kind, text in _field_problems(
            entity, field, writes, seen, displaced
        ):
            yield Problem(kind, f'{where}: {entity}: {field}: {text}')
    yield from _unwritten_values(where, entity, writes, seen)
    for field, values in seen.conflicts.items():
        if (
            model.judges_equals
            and field != 'id'
            and len(set(map(repr, values))) < 2
        ):
            yield Problem(
                'conflict of equals', f'{where}: {entity}: {field}: {values}'
            )


Findings = Iterator[tuple[str, str]]


def _field_problems(
    entity: Entity, field: str, writes: int, seen: EntityView, displaced: bool
) -> Findings:
    live = entity.live(field, writes)
    if field.startswith(('tag:', 'label:')):
        # An addition wins over a concurrent removal.
        yield from _present(any(live), field, seen)
    elif field.startswith('member:'):
        # A removal wins.
        yield from _present(bool(live) and None not in live, field, seen)
    elif field.startswith('answer:'):
        yield from _answer(entity, field, writes, live, seen)
    elif field == 'visibility':
        narrowest = max(live, key=_WIDEST_TO_NARROWEST.index, default=None)
        if seen.fields[field] != narrowest and not (
            displaced and seen.fields[field] == 'private'
        ):
            yield 'rule', f'{seen.fields[field]} is shown of {live}'
        if not displaced:
            yield from _all_listed(set(live), field, seen)
    elif field.startswith('loc:'):
        if not field.startswith('loc:file:'):
            yield from _present(any(live), field, seen)
    elif field in ('data', 'deactivated'):
        yield from _status(entity, writes, live, field, seen)
    elif entity.kind == 'task':
        # Of concurrent writes to a task, only the latest is kept.
        if seen.fields[field] not in live:
            yield 'lost', f'{seen.fields[field]} is shown of {live}'
    else:
        yield from _values({v for v in live if v is not None}, field, seen)


def _present(expected: bool, field: str, seen: EntityView) -> Findings:
    if expected and field not in seen.fields:
        yield 'lost', 'is not there'
    if not expected and field in seen.fields:
        yield 'value came back', 'is there, though it was removed'


def _values(live: set[Any], field: str, seen: EntityView) -> Findings:
    """Check that a value wins over a removal, and live values are listed."""
    shown = seen.fields.get(field)
    listed = {
        value for value in seen.conflicts.get(field, ()) if value is not None
    } | ({shown} - {None})
    for value in sorted(live - listed, key=repr):
        yield 'lost', f'{value} (shown: {shown}, listed: {sorted(listed)})'
    for value in sorted(listed - live, key=repr):
        yield 'value came back', f'{value} was replaced'
    if live and shown is None:
        yield 'rule', 'a removal is shown over a value'


def _all_listed(live: set[Any], field: str, seen: EntityView) -> Findings:
    listed = {*seen.conflicts.get(field, ()), seen.fields[field]}
    if live - listed:
        yield 'lost', f'{live - listed} (listed: {listed})'


def _answer(
    entity: Entity, field: str, writes: int, live: list[Any], seen: EntityView
) -> Findings:
    member = f'member:{field.partition(":")[2]}'
    shares = entity.live(member, writes)
    if not shares or None in shares or member not in seen.fields:
        return
    # An answer belongs to the membership that it answered.
    allowed = {
        status for share, status in live if share is None or share in shares
    }
    if seen.fields[member] not in allowed:
        yield 'lost', f'{seen.fields[member]} is shown of {allowed}'


def _status(
    entity: Entity, writes: int, live: list[Any], field: str, seen: EntityView
) -> Findings:
    bound = {
        value
        for value in entity.live('data', writes)
        if value not in ('queued', 'saving')
    }
    status = seen.fields['status']
    if any(entity.live('deactivated', writes)):
        expected = {'deactivated'}
    else:
        expected = {'active'} if bound else {'queued', 'saving'}
    if status not in expected:
        yield 'lost', f'status {status} is shown, of {expected}'
    if field == 'data' and bound:
        if seen.fields['checksum'] not in bound:
            yield 'lost', f'{seen.fields["checksum"]} is shown of {bound}'
        listed = repr(seen.conflicts.get('data')) + str(
            seen.fields['checksum']
        )
        for value in bound:
            if value not in listed:
                yield 'lost', f'data {value}'


def _unwritten_values(
    where: str, entity: Entity, writes: int, seen: EntityView
) -> Iterator[Problem]:
    """Yield a problem for each visible value that was never written."""
    written = entity.fields(writes)
    for field, value in seen.fields.items():
        if field in ('status', 'visibility'):
            continue
        if field == 'checksum':
            if value is not None and value not in entity.live('data', writes):
                yield Problem('mixed', f'{where}: {entity} serves {value}')
        elif field not in written:
            yield Problem('mixed', f'{where}: {entity} has {field}={value}')


# -- all entities at all sites ----------------------------------------------
def site_problems(
    when: str, model: Model, site: str, shown: list[EntityView]
) -> Iterator[Problem]:
    """Yield the problems in all entities that a site shows."""
    where, known = f'{site}, {when}', model.surviving()
    by_number: dict[int | None, EntityView] = {}
    for seen in shown:
        if seen.number in by_number:
            yield Problem(
                'twice',
                f'{where}: {seen.number} is shown as '
                f'{seen.id} and '
                f'{by_number[seen.number].id}',
            )
        by_number[seen.number] = seen
        entity = model.things.get(seen.number or -1)
        if entity is None:
            yield Problem(
                'mixed', f'{where}: {seen.kind} {seen.id} is of no creation'
            )
            continue
        yield from entity_problems(where, model, known, entity, seen)
        if not model.scrambled:
            yield from _ids(where, model, known, entity, seen)
    for number, writes in known.items():
        if (
            writes
            and not model.gone(number, known)
            and (number not in by_number)
        ):
            yield Problem(
                'lost', f'{where}: {model.things[number]} is not shown'
            )


def _ids(
    where: str,
    model: Model,
    known: dict[int, int],
    entity: Entity,
    seen: EntityView,
) -> Iterator[Problem]:
    """Check that the first image with an id keeps it, even if deleted."""
    if entity.kind != 'image' or seen.id != entity.key:
        return
    for other in model.things.values():
        if (
            other.kind == 'image'
            and other.key == seen.id
            and other.at < entity.at
            and known.get(other.number)
        ):
            yield Problem(
                'id taken over',
                f'{where}: {seen.id} was of {other}, and is of {entity}',
            )


def divergences(
    when: str, shown: dict[str, list[EntityView]]
) -> Iterator[Problem]:
    """Yield a problem for each entity that differs between two sites."""
    first, *others = shown
    first_view = {(seen.kind, seen.id): seen.all for seen in shown[first]}
    for other in others:
        other_view = {(seen.kind, seen.id): seen.all for seen in shown[other]}
        for key in sorted(first_view.keys() | other_view.keys()):
            if first_view.get(key) != other_view.get(key):
                yield Problem(
                    'unequal',
                    f'{when}: {" ".join(key)} at {first} is '
                    f'{first_view.get(key)}, at {other} {other_view.get(key)}',
                )


def check(when: str, world: Any) -> None:
    """Check all sites against the model and against each other.

    :raises Problem: the first problem, with further ones in its message
    """
    shown = {name: views.everything(world.at(name)) for name in world.names}
    problems = [
        problem
        for name in world.names
        for problem in site_problems(when, world.model, name, shown[name])
    ]
    expect([*problems, *divergences(when, shown)])
