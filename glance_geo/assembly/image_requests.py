# SPDX-License-Identifier: Apache-2.0
"""Adapts the requests and responses of Glance's image API.

Glance saves all values of an image, so the data API cannot tell which of them
a user has typed. Only those are normalized, and resolve conflicts.

``os_geo_home`` and ``os_geo_availability`` exist only in the responses to GET
requests. Glance's image objects never contain them, so they cannot affect
quotas, notifications or ``updated_at``, and downloads do not compute them.
"""

import functools
from collections.abc import Iterable, Iterator
from typing import Any

import webob.exc
from oslo_config import cfg

from glance_geo.assembly.local import local_agent
from glance_geo.core.placement import inheritance, policy
from glance_geo.core.records.image_fields import to_us
from glance_geo.core.records.resolution import (
    AVAILABILITY,
    COMPUTED,
    FINGERPRINT,
    HOME,
)

_VIEW_NAMES = (HOME, AVAILABILITY)


def install(conf: cfg.ConfigOpts) -> None:
    """Wrap the handlers of Glance's image API. Safe to call again."""
    from glance.api.v2.images import ImagesController, ResponseSerializer

    if ImagesController.update.__module__ == __name__:
        return
    for owner, name, wrapper in (
        (ImagesController, 'create', _create),
        (ImagesController, 'update', _update),
        (ImagesController, 'show', functools.partial(_show, conf)),
        (ImagesController, 'index', functools.partial(_index, conf)),
        (ResponseSerializer, '_format_image', _format_image),
    ):
        setattr(owner, name, _wrap(getattr(owner, name), wrapper))


def _wrap(stock: Any, wrapper: Any) -> Any:
    """Return a method that calls ``wrapper`` with the bound stock method."""

    def method(self: Any, *arguments: Any, **options: Any) -> Any:
        return wrapper(stock.__get__(self), *arguments, **options)

    return method


def _create(
    stock: Any, req: Any, image: Any, extra_properties: Any, tags: Any
) -> Any:
    # A changed value would no longer be recognized as inherited.
    inherited = inheritance.inherited_names(
        extra_properties, extra_properties.get(FINGERPRINT) or ''
    )
    properties = {}
    for name, value in extra_properties.items():
        stored = value if name in inherited else policy.normalize(name, value)
        if name not in _VIEW_NAMES and (stored is not None or value is None):
            properties[name] = stored
    return stock(req, image, properties, tags)


def _update(stock: Any, req: Any, image_id: str, changes: Any) -> Any:
    from glance_geo.db.calls import baselines

    changes = list(_normalized(changes))
    with baselines.assigning(change['path'][0] for change in changes):
        return stock(req, image_id, changes)


def _normalized(changes: Iterable[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    for change in changes:
        name, value = change['path'][0], change.get('value')
        if name in _VIEW_NAMES:
            continue
        if not isinstance(value, str):
            yield change
        elif (stored := policy.normalize(name, value)) is not None:
            yield change | {'value': stored}
        else:
            # Glance refuses to remove a property that is not set.
            yield change
            yield change | {'op': 'remove'}


def _show(conf: cfg.ConfigOpts, stock: Any, req: Any, image_id: str) -> Any:
    image = stock(req, image_id)
    _attach_views(conf, stock.__self__.policy, req.context, [image])
    return image


def _index(conf: cfg.ConfigOpts, stock: Any, req: Any, **query: Any) -> Any:
    # No backend stores these properties, so Glance would return an empty list.
    # Glance itself rejects every property as a sort key.
    if names := [n for n in COMPUTED if n in (query.get('filters') or ())]:
        raise webob.exc.HTTPBadRequest(
            explanation=f'Images cannot be filtered by {names[0]}, because '
            'this property is computed when an image is read. Remove the '
            'filter. To see where an image is stored, run: '
            'openstack image replica list IMAGE'
        )
    page = stock(req, **query)
    _attach_views(conf, stock.__self__.policy, req.context, page['images'])
    return page


def _attach_views(
    conf: cfg.ConfigOpts, enforcer: Any, context: Any, images: Iterable[Any]
) -> None:
    """Ask the agent about all images at once, and attach the answers."""
    from glance_geo.replication.rpc.local_messages import SiteViewRequest

    by_id = {
        image.image_id: image
        for image in images
        if _may_see_replicas(enforcer, context, image)
    }
    request = SiteViewRequest(
        {id: to_us(image.updated_at) for id, image in by_id.items()}
    )
    for id, view in local_agent(conf).site_views(request).items():
        values = {HOME: view.home, AVAILABILITY: view.availability}
        by_id[id].geo_view = {name: v for name, v in values.items() if v}


def _may_see_replicas(enforcer: Any, context: Any, image: Any) -> bool:
    """Apply ``geo:get_replicas``, if the operator has changed that rule."""
    from glance.api.policy import ImageTarget
    from oslo_policy.policy import Enforcer

    from glance_geo.rest.policies import GET_REPLICAS

    # Glance's subclass refuses the rules that it has not registered.
    return GET_REPLICAS.name not in enforcer.rules or Enforcer.enforce(
        enforcer, GET_REPLICAS.name, dict(ImageTarget(image)), context
    )


def _format_image(stock: Any, image: Any) -> Any:
    return stock(image) | getattr(image, 'geo_view', {})
