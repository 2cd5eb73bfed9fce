# SPDX-License-Identifier: Apache-2.0
"""What lets a location of ours into an image's metadata.

From then on the record counts: bits are read, copied and freed by what it
lists. So every location that is set is checked here, whoever sets it, and
whatever Glance has checked before.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from glance.common import exception
from glance.context import get_admin_context

from glance_geo.core import errors, user_messages
from glance_geo.core.images import location

LOG = logging.getLogger(__name__)

Verify = Callable[[location.Location], None]
"""Raises LocationInvalid for a location that no store of ours has issued."""


def trusting(found: location.Location) -> None:
    """Verify nothing: where no user sets locations."""


def check(
    image_id: str | None,
    url: str,
    verify: Verify,
    listed: Callable[[], Collection[str]],
) -> None:
    """Refuse a location of ours that was not issued for an image.

    Where users may set locations, a copied one would give its bits to
    whoever has seen it, and a made-up one to whoever knows a hash.

    :param listed: returns the locations that the image has: these stay,
        whichever key signed them
    :raises BadStoreUri: (400)
    """
    if location.is_elsewhere(url):
        raise exception.BadStoreUri(
            message='this only stands for bits at other sites'
        )
    if url.partition(':')[0] not in location.SCHEMES:
        return
    try:
        found = location.parse(url)
        if found.image != image_id:
            raise errors.LocationInvalid(
                f'the location belongs to another image than {image_id}'
            )
        verify(found)
    except errors.LocationInvalid as error:
        if url not in listed():
            LOG.warning('Image %s: a location is refused: %s', image_id, error)
            raise exception.BadStoreUri(
                message=user_messages.told(error, image=image_id)
            ) from error


class CheckedAPI:
    """Glance's own SQL data API, with locations checked as they are set.

    :param api: Glance's, or what repeats it
    """

    def __init__(self, api: Any, verify: Verify):
        self._api = api
        self._verify = verify

    def __getattr__(self, name: str) -> Any:
        return getattr(self._api, name)

    def _check(
        self, image_id: str, locations: Iterable[Mapping[str, Any]]
    ) -> None:
        def listed() -> Collection[str]:
            image = self._api.image_get(get_admin_context(), image_id)
            return {each['url'] for each in image['locations']}

        for each in locations:
            check(image_id, each['url'], self._verify, listed)

    def image_create(
        self, context: Any, values: Any, *others: Any, **options: Any
    ) -> Any:
        for each in values.get('locations') or ():
            check(values.get('id'), each['url'], self._verify, tuple)
        return self._api.image_create(context, values, *others, **options)

    def image_update(
        self,
        context: Any,
        image_id: str,
        values: Any,
        *others: Any,
        **options: Any,
    ) -> Any:
        self._check(image_id, values.get('locations') or ())
        return self._api.image_update(
            context, image_id, values, *others, **options
        )

    def image_location_add(
        self, context: Any, image_id: str, location: Any
    ) -> Any:
        self._check(image_id, [location])
        return self._api.image_location_add(context, image_id, location)

    def image_location_update(
        self, context: Any, image_id: str, location: Any
    ) -> Any:
        self._check(image_id, [location])
        return self._api.image_location_update(context, image_id, location)
