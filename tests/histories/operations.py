# SPDX-License-Identifier: Apache-2.0
"""User operations on images, through Glance's repositories and the data API.

Acknowledged writes are recorded in the model. Rejected ones are not.
"""

import contextlib
import functools
import uuid
from collections.abc import Callable, Iterable
from typing import Any

import webob.exc
from glance import db as repositories
from glance import domain
from glance.common import exception

from glance_geo.core.records import site_properties
from tests.histories import checker, views
from tests.histories.model import DELETION, Entity
from tests.histories.steps import Action, Step, action
from tests.histories.world import ADMIN, World, user

# Errors that a user may get instead of an acknowledgement. Others are bugs.
REFUSALS = (
    exception.Duplicate,
    exception.NotFound,
    exception.Forbidden,
    exception.Conflict,
    exception.InvalidImageStatusTransition,
    webob.exc.HTTPClientError,
    webob.exc.HTTPServiceUnavailable,
)
FieldValues = Iterable[tuple[str, Any]]


def request(function: Action) -> Action:
    """Register an action that ends without effect if the site refuses it."""

    @functools.wraps(function)
    def attempt(*arguments: Any, **options: Any) -> None:
        with contextlib.suppress(*REFUSALS):
            function(*arguments, **options)

    return action(attempt)


def image_id(name: str) -> str:
    """Return the UUID for the short name of an id."""
    return str(uuid.uuid5(uuid.NAMESPACE_URL, name))


def born(step: Step) -> str:
    return f'{views.BORN}{step.number}'


def checked_view(
    world: World, step: Step, kind: str, number: int
) -> views.EntityView:
    """Return the site's view of an entity, after checking it against the
    model.

    The check is needed now because the step could overwrite a missing value
    unnoticed.

    :raises NotFound: the site does not show the entity
    """
    site = world.at(step.at)
    entity = world.model.things.get(number)
    seen = entity and views.find(site, kind, number)
    if seen is None:
        raise exception.NotFound
    checker.expect(
        checker.entity_problems(
            f'{step.at} before {step}',
            world.model,
            world.model.known[step.at],
            entity,
            seen,
        )
    )
    return seen


def record_writes(
    world: World, step: Step, number: int, notes: FieldValues
) -> None:
    for field, value in notes:
        world.model.wrote(step.at, number, field, value)


def patch(
    world: World,
    step: Step,
    number: int,
    edit: Callable[[Any, views.EntityView], FieldValues],
    admin: bool = False,
    from_state: str | None = None,
) -> bool:
    """Read an image, change it and save it, as a PATCH does.

    :param edit: changes the image and returns the written fields; if there are
        none, the image is not saved
    :returns: whether the image was saved
    """
    seen = checked_view(world, step, 'image', number)
    repository = repositories.ImageRepo(
        ADMIN if admin else user(seen.owner or ''), world.at(step.at).api
    )
    image = repository.get(seen.id)
    notes = list(edit(image, seen))
    if notes:
        repository.save(image, from_state)
    record_writes(world, step, number, notes)
    return bool(notes)


@request
def create(
    world: World, step: Step, id: str, owner: str, visibility: str = 'shared'
) -> None:
    """Create an image under an id of the user's choice."""
    site, model = world.at(step.at), world.model
    new_image = domain.ImageFactory().new_image(
        image_id=image_id(id),
        name=f'name-{step.number}',
        owner=owner,
        visibility=visibility,
        disk_format='raw',
        container_format='bare',
        extra_properties={'born': born(step)},
    )
    heard = model.heard_of(step.at, 'image', new_image.image_id)
    used = any(
        entity.key == new_image.image_id for entity in model.things.values()
    )
    try:
        repositories.ImageRepo(user(owner), site.api).add(new_image)
    except exception.Duplicate as refusal:
        if used:
            return
        raise checker.Problem(
            'refused', f'{step}: nobody ever used {id}'
        ) from refusal
    model.created(
        step.at,
        Entity(
            step.number,
            'image',
            new_image.image_id,
            owner,
            step.at,
            world.wall + site.skew,
        ),
    )
    record_writes(
        world,
        step,
        step.number,
        (
            ('name', new_image.name),
            ('min_ram', 0),
            ('visibility', visibility),
            ('data', 'queued'),
            ('prop:born', born(step)),
        ),
    )
    checker.expect(
        checker.Problem(
            'id given out again',
            f'{step}: this site had heard of {model.things[number]}',
        )
        for number in heard
    )


@request
def rename(world: World, step: Step, image: int) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        domain_image.name = f'name-{step.number}'
        return [('name', domain_image.name)]

    patch(world, step, image, edit)


@request
def set_ram(world: World, step: Step, image: int) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        domain_image.min_ram = step.number
        return [('min_ram', domain_image.min_ram)]

    patch(world, step, image, edit)


@request
def set_property(world: World, step: Step, image: int, name: str) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        domain_image.extra_properties[name] = f'value-{step.number}'
        return [(f'prop:{name}', f'value-{step.number}')]

    patch(world, step, image, edit)


@request
def remove_property(world: World, step: Step, image: int, name: str) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        if domain_image.extra_properties.pop(name, None) is None:
            return []
        return [(f'prop:{name}', None)]

    patch(world, step, image, edit)


@request
def tag(world: World, step: Step, image: int, tag: str) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        # An existing tag is not written again.
        fresh = tag not in domain_image.tags
        domain_image.tags = {*domain_image.tags, tag}
        return [(f'tag:{tag}', True)] if fresh else []

    patch(world, step, image, edit)


@request
def untag(world: World, step: Step, image: int, tag: str) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        present = tag in domain_image.tags
        domain_image.tags = set(domain_image.tags) - {tag}
        return [(f'tag:{tag}', None)] if present else []

    patch(world, step, image, edit)


@request
def set_visibility(world: World, step: Step, image: int, to: str) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        if domain_image.visibility == to:
            return []
        domain_image.visibility = to
        return [('visibility', to)]

    patch(world, step, image, edit)


@request
def deactivate(world: World, step: Step, image: int) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        if domain_image.status != 'active':
            return []
        domain_image.deactivate()
        return [('deactivated', True)]

    patch(world, step, image, edit, admin=True)


@request
def reactivate(world: World, step: Step, image: int) -> None:
    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        if domain_image.status != 'deactivated':
            return []
        domain_image.reactivate()
        return [('deactivated', False)]

    patch(world, step, image, edit, admin=True)


@request
def upload(world: World, step: Step, image: int) -> None:
    """Bind data, as an upload to a geo store does."""

    def begin(domain_image: Any, seen: views.EntityView) -> FieldValues:
        if domain_image.status != 'queued':
            return []
        domain_image.status = 'saving'
        return [('data', 'saving')]

    def bind(domain_image: Any, seen: views.EntityView) -> FieldValues:
        domain_image.size, domain_image.checksum = (
            step.number,
            f'{step.number:032x}',
        )
        # The store signs the location of a displaced image with its current
        # id.
        url = (
            f'geo://geo/{seen.id}/{step.number:064x}/{step.number:016x}/'
            f'k1.{"0" * 40}'
        )
        domain_image.locations = [
            {'url': url, 'metadata': {}, 'status': 'active'}
        ]
        domain_image.status = 'active'
        return [('data', domain_image.checksum), (f'loc:{url}', True)]

    if patch(world, step, image, begin, from_state='queued'):
        patch(world, step, image, bind, from_state='saving')


@request
def copy_image(world: World, step: Step, image: int) -> None:
    """Take and release the import lock of an active image, as copy-image
    to another store does."""
    seen = checked_view(world, step, 'image', image)
    if seen.fields['status'] != 'active':
        return
    site, name, task = (
        world.at(step.at),
        site_properties.IMPORT_LOCK,
        (f'task-{step.number}'),
    )
    site.api.image_set_property_atomic(seen.id, name, task)
    site.api.image_delete_property_atomic(seen.id, name, task)


@request
def add_location(world: World, step: Step, image: int, scheme: str) -> None:
    seen = checked_view(world, step, 'image', image)
    if seen.fields['status'] != 'active':
        return
    url = f'{scheme}://{step.at}/{step.number}'
    world.at(step.at).api.image_location_add(
        ADMIN, seen.id, {'url': url, 'metadata': {}, 'status': 'active'}
    )
    record_writes(world, step, image, [(f'loc:{url}', True)])


@request
def remove_location(world: World, step: Step, image: int) -> None:
    """Remove the last HTTP location, if any, with the two calls that Glance
    makes. The second call may reject the state that the first left.
    """

    def edit(domain_image: Any, seen: views.EntityView) -> FieldValues:
        web = [
            location
            for location in domain_image.locations
            if location['url'].startswith('http:')
        ]
        if not web:
            return []
        world.at(step.at).api.image_location_delete(
            ADMIN, seen.id, web[-1]['id'], 'deleted'
        )
        domain_image.locations = [
            location
            for location in domain_image.locations
            if location != web[-1]
        ]
        return [(f'loc:{web[-1]["url"]}', None)]

    patch(world, step, image, edit)


@request
def delete(world: World, step: Step, image: int) -> None:
    seen = checked_view(world, step, 'image', image)
    site = world.at(step.at)
    repository = repositories.ImageRepo(user(seen.owner or ''), site.api)
    domain_image = repository.get(seen.id)
    domain_image.delete()
    for location in domain_image.locations:
        site.api.image_location_delete(
            ADMIN, seen.id, location['id'], 'deleted'
        )
    repository.remove(domain_image)
    record_writes(world, step, image, [(DELETION, seen.id)])


# -- members ----------------------------------------------------------------
def _members(world: World, step: Step, image: int, context: Any) -> Any:
    seen = checked_view(world, step, 'image', image)
    if seen.fields['visibility'] != 'shared':
        raise exception.Forbidden
    api = world.at(step.at).api
    domain_image = repositories.ImageRepo(
        context or user(seen.owner or ''), api
    ).get(seen.id)
    return repositories.ImageMemberRepo(
        context or user(seen.owner or ''), api, domain_image
    )


@request
def share(world: World, step: Step, image: int, member: str) -> None:
    members = _members(world, step, image, None)
    members.add(
        domain.ImageMemberFactory().new_image_member(members.image, member)
    )
    record_writes(
        world,
        step,
        image,
        [
            (f'member:{member}', step.number),
            (f'answer:{member}', (step.number, 'pending')),
        ],
    )


@request
def unshare(world: World, step: Step, image: int, member: str) -> None:
    members = _members(world, step, image, None)
    members.remove(members.get(member))
    record_writes(world, step, image, [(f'member:{member}', None)])


@request
def answer(
    world: World, step: Step, image: int, member: str, status: str
) -> None:
    """Let a project accept or reject an image that is shared with it."""
    members = _members(world, step, image, user(member))
    model = world.model
    shares = model.things[image].live(
        f'member:{member}', model.known[step.at].get(image, 0)
    )
    membership = members.get(member)
    membership.status = status
    members.save(membership)
    # With two concurrent memberships, users cannot see which one is answered.
    record_writes(
        world,
        step,
        image,
        [
            (
                f'answer:{member}',
                (shares[0] if len(shares) == 1 else None, status),
            )
        ],
    )
