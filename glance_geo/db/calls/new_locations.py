# SPDX-License-Identifier: Apache-2.0
"""Verifies geo locations before they are stored in an image's metadata.

A stored location is trusted: image data is read, replicated and freed
according to the image's record. Every new location is therefore verified here,
regardless of the caller and of Glance's own checks.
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

LocationVerifier = Callable[[location.Location], None]
"""A function that raises LocationInvalid if no geo store issued the location.
"""


def skip_verification(geo_location: location.Location) -> None:
    """Accept an image location without verifying its signature.

    Use this no-op verifier only where users cannot set locations.
    """


def check(
    image_id: str | None,
    url: str,
    verify: LocationVerifier,
    existing_urls: Callable[[], Collection[str]],
) -> None:
    """Check that a geo location was issued for this image. URLs of other
    stores are accepted.

    Without this check, a user who may set locations could read another image's
    data by copying its location or by forging one from a known hash.

    :param verify: raises LocationInvalid if the location's signature is
        invalid
    :param existing_urls: returns the URLs that the image already has; these
        are accepted whichever key signed them
    :raises BadStoreUri: the location is invalid, or is a placeholder for data
        at other sites (HTTP 400)
    """
    if location.is_remote(url):
        raise exception.BadStoreUri(
            message='cannot add the location to the image: the URL is only '
            'a placeholder for image data at other sites'
        )
    if url.partition(':')[0] not in location.SCHEMES:
        return
    try:
        geo_location = location.parse(url)
        if geo_location.image != image_id:
            raise errors.LocationInvalid(
                f'the location belongs to an image other than {image_id}'
            )
        verify(geo_location)
    except errors.LocationInvalid as error:
        if url not in existing_urls():
            LOG.warning(
                'Rejected a new location for image %s: %s', image_id, error
            )
            raise exception.BadStoreUri(
                message=user_messages.message_for(error, image=image_id)
            ) from error


class LocationCheckingAPI:
    """Proxy for Glance's SQL data API that verifies geo locations before they
    are stored.

    :param api: Glance's SQL data API, or a wrapper around it
    :param verify: raises LocationInvalid if no geo store issued a location
    """

    def __init__(self, api: Any, verify: LocationVerifier):
        self._api = api
        self._verify = verify

    def __getattr__(self, name: str) -> Any:
        return getattr(self._api, name)

    def _check(
        self, image_id: str, locations: Iterable[Mapping[str, Any]]
    ) -> None:
        def existing_urls() -> Collection[str]:
            image = self._api.image_get(get_admin_context(), image_id)
            return {entry['url'] for entry in image['locations']}

        for entry in locations:
            check(image_id, entry['url'], self._verify, existing_urls)

    def image_create(
        self, context: Any, values: Any, *arguments: Any, **options: Any
    ) -> Any:
        for entry in values.get('locations') or ():
            check(values.get('id'), entry['url'], self._verify, tuple)
        return self._api.image_create(context, values, *arguments, **options)

    def image_update(
        self,
        context: Any,
        image_id: str,
        values: Any,
        *arguments: Any,
        **options: Any,
    ) -> Any:
        self._check(image_id, values.get('locations') or ())
        return self._api.image_update(
            context, image_id, values, *arguments, **options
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
