# SPDX-License-Identifier: Apache-2.0
"""User operations on metadata definitions and tasks, through the data API."""

from glance.common import exception

from tests.histories.checker import Problem
from tests.histories.model import DELETION, Entity
from tests.histories.operations import (
    born,
    checked_view,
    image_id,
    record_writes,
    request,
)
from tests.histories.steps import Step
from tests.histories.world import World, user


@request
def create_namespace(world: World, step: Step, name: str, owner: str) -> None:
    """Create a namespace, which replaces a deleted one of the same name."""
    site, model = world.at(step.at), world.model
    before = model.deleted_at(step.at, 'namespace', name)
    description = f'text-{step.number}'
    site.api.metadef_namespace_create(
        user(owner),
        {
            'namespace': name,
            'display_name': born(step),
            'owner': owner,
            'description': description,
            'visibility': 'public',
            'protected': False,
        },
    )
    model.created(
        step.at,
        Entity(
            step.number,
            'namespace',
            name,
            owner,
            step.at,
            world.wall + site.skew,
            before,
        ),
    )
    record_writes(world, step, step.number, [('description', description)])


@request
def describe(world: World, step: Step, namespace: int) -> None:
    seen = checked_view(world, step, 'namespace', namespace)
    api, context = world.at(step.at).api, user(seen.owner or '')
    text = f'text-{step.number}'
    row = api.metadef_namespace_get(context, seen.id)
    api.metadef_namespace_update(context, row['id'], {'description': text})
    record_writes(world, step, namespace, [('description', text)])


@request
def define(
    world: World, step: Step, namespace: int, content: str, name: str
) -> None:
    """Create or update an object or a property, or create a tag."""
    seen = checked_view(world, step, 'namespace', namespace)
    api, context = world.at(step.at).api, user(seen.owner or '')
    text = f'text-{step.number}'
    values = {
        'object': {
            'name': name,
            'description': text,
            'required': '',
            'json_schema': {},
        },
        'property': {'name': name, 'json_schema': {'title': text}},
        'label': {'name': name},
    }[content]
    exists = f'{content}:{name}' in seen.fields
    call = f'metadef_{"tag" if content == "label" else content}'
    if exists and content == 'label':
        return
    if exists:
        row = getattr(api, f'{call}_get')(context, seen.id, name)
        getattr(api, f'{call}_update')(context, seen.id, row['id'], values)
    else:
        getattr(api, f'{call}_create')(context, seen.id, values)
    record_writes(
        world,
        step,
        namespace,
        [(f'{content}:{name}', True if content == 'label' else text)],
    )


@request
def undefine(
    world: World, step: Step, namespace: int, content: str, name: str
) -> None:
    seen = checked_view(world, step, 'namespace', namespace)
    call = f'metadef_{"tag" if content == "label" else content}_delete'
    getattr(world.at(step.at).api, call)(user(seen.owner or ''), seen.id, name)
    record_writes(world, step, namespace, [(f'{content}:{name}', None)])


@request
def delete_namespace(world: World, step: Step, namespace: int) -> None:
    seen = checked_view(world, step, 'namespace', namespace)
    world.at(step.at).api.metadef_namespace_delete(
        user(seen.owner or ''), seen.id
    )
    record_writes(world, step, namespace, [(DELETION, seen.id)])


# -- tasks ------------------------------------------------------------------
@request
def create_task(world: World, step: Step, owner: str) -> None:
    site, id = world.at(step.at), image_id(f'task-{step.number}')
    text = f'text-{step.number}'
    try:
        site.api.task_create(
            user(owner),
            {
                'id': id,
                'type': 'import',
                'status': 'pending',
                'owner': owner,
                'request_id': born(step),
                'message': text,
            },
        )
    except exception.Duplicate as refusal:
        raise Problem('refused', f'{step}: {id} was never used') from refusal
    world.model.created(
        step.at,
        Entity(
            step.number, 'task', id, owner, step.at, world.wall + site.skew
        ),
    )
    record_writes(world, step, step.number, [('message', text)])


@request
def update_task(world: World, step: Step, task: int) -> None:
    seen = checked_view(world, step, 'task', task)
    text = f'text-{step.number}'
    world.at(step.at).api.task_update(
        user(seen.owner or ''), seen.id, {'message': text}
    )
    record_writes(world, step, task, [('message', text)])


@request
def delete_task(world: World, step: Step, task: int) -> None:
    seen = checked_view(world, step, 'task', task)
    world.at(step.at).api.task_delete(user(seen.owner or ''), seen.id)
    record_writes(world, step, task, [(DELETION, seen.id)])
