# SPDX-License-Identifier: Apache-2.0
"""Helpers for a greedy project that shares its sites with a modest one."""

import contextlib
import uuid

from glance.common import exception
from webob import exc

from glance_geo.core.records import codec, limits
from glance_geo.db.records.limits import WriteLimiter
from tests.support.records.metadata_sites import World, user
from tests.support.records.stored_records import digest_of

GREEDY = 'greedy'
MODEST = 'modest'
NAMESPACE = 'N'
SITES = ('paris', 'rennes', 'nantes')
UNBOUNDED = limits.MetadataLimits(1 << 40, 1 << 40, 0)
REFUSED = (
    exc.HTTPClientError,
    exception.Invalid,
    exception.Duplicate,
    exception.NotFound,
    exception.Forbidden,
)


def running(seed=0, names=SITES):
    return World(names, seed).running()


def bound(site, write_limits):
    """Replace the write limits of a site."""
    site.records._limiter = WriteLimiter(site.records.backend, write_limits)


@contextlib.contextmanager
def unbounded(site):
    """Disable the write limits of a site temporarily."""
    original = site.records._limiter
    bound(site, UNBOUNDED)
    yield
    site.records._limiter = original


def create(site, project=GREEDY, **values):
    id = str(uuid.uuid4())
    site.api.image_create(
        user(project),
        {
            'id': id,
            'status': 'queued',
            'owner': project,
            'name': 'x',
            'properties': {},
            **values,
        },
    )
    return id


def patch(site, id, properties, project=GREEDY):
    site.api.image_update(
        user(project), id, {'properties': properties}, purge_props=True
    )


def size(site, kind, id):
    return len(codec.encode(site.records.get(kind, id)))


def equal(world):
    """Return whether all sites have the same records."""
    return len({digest_of(site.records) for site in world.sites.values()}) == 1


def settle(world, rounds=4):
    """Run several rounds of sync and tombstone garbage collection."""
    for _ in range(rounds):
        world.meet()
        for name in world.names:
            world.forget(name)
    world.meet(2)


class Greedy:
    """The greedy project at one site, with an image and a namespace."""

    def __init__(self, site):
        self.site, self.api, self.user = site, site.api, user(GREEDY)
        self.id = create(site)
        self.api.metadef_namespace_create(
            self.user,
            {'namespace': NAMESPACE, 'visibility': 'private', 'owner': GREEDY},
        )
