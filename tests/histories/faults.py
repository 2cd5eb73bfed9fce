# SPDX-License-Identifier: Apache-2.0
"""Replication steps and injected faults."""

import contextlib
from unittest import mock

from glance_geo.core import errors
from glance_geo.core.records import codec
from tests.histories import operations
from tests.histories.checker import Problem, expect
from tests.histories.steps import Step, action
from tests.histories.world import World


@action
def pull(
    world: World, step: Step, source: str, torn: int | None = None
) -> None:
    """Pull from another site. The link breaks before record ``torn``."""
    world.pull(step.at, source, torn)


@action
def meet(world: World, step: Step) -> None:
    """Sync all sites with each other, as far as the links allow."""
    world.meet()


@action
def audit(world: World, step: Step) -> None:
    world.audit(step.at)


@action
def forget(world: World, step: Step) -> None:
    world.forget(step.at)


@action
def cut(world: World, step: Step, other: str, one_way: bool = False) -> None:
    """Cut the link between two sites.

    :param one_way: block only the requests from the step's site to ``other``
    """
    world.cuts.add((step.at, other))
    if not one_way:
        world.cuts.add((other, step.at))


@action
def reconnect(world: World, step: Step, other: str) -> None:
    world.cuts -= {(step.at, other), (other, step.at)}


@action
def set_clock(world: World, step: Step, seconds: int) -> None:
    world.at(step.at).skew = 1000 * seconds
    world.model.scrambled = True


@action
def back_up(world: World, step: Step) -> None:
    world.back_up(step.at)


@action
def restore(world: World, step: Step, how: str = 'file') -> None:
    if step.at in world.backups:
        world.restore(step.at, how)


@action
def retire(world: World, step: Step, site: str) -> None:
    """Force the retirement of a site, unless one is already retired."""
    if site != step.at and not any(
        member.retires(name)
        for member in world.sites.values()
        for name in world.names
    ):
        # A site that must catch up first refuses.
        with contextlib.suppress(errors.BackendUnavailable):
            world.retire(step.at, site)


@action
def rejoin(world: World, step: Step, source: str) -> None:
    """Bootstrap a retired site, and check that its unreplicated writes are
    exported first.
    """
    if (
        not world.sites[source].retires(step.at)
        or (step.at, source) in world.cuts
        or (world.sites[source].records.replication.stale_reason)
    ):
        return
    model, recorded = world.model, world.recorded(step.at)
    # A deleted entity has no record to export once its tombstone is collected
    # or another entity has taken its name.
    unreplicated = {
        number
        for number in model.alone_at(step.at)
        if number in recorded or not model.gone(number, model.known[step.at])
    }
    exported = world.rejoin(step.at, source)
    expect(
        Problem('not exported', f'{step}: {world.model.things[number]}')
        for number in sorted(unreplicated - exported)
    )


@action
def rename_while_renewed(world: World, step: Step, image: int) -> None:
    """Rename an image, and renew the incarnation between building the write
    and storing it.
    """
    records = world.at(step.at).records
    encode, renewed = codec.encode, []

    def racing(record):
        if not renewed and record.kind == 'image':
            renewed.append(True)
            records.rollbacks.renew_incarnation()
        return encode(record)

    with mock.patch.object(codec, 'encode', racing):
        operations.rename(world, step, image)
