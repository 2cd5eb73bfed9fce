# SPDX-License-Identifier: Apache-2.0
"""Base classes of the ``geo`` and ``ipfs`` drivers for glance_store.

They verify signed locations, and translate errors into exceptions that Glance
reports with an HTTP status and a message for users.
"""

from __future__ import annotations

import logging
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import glance_store
import webob.exc
from glance.common import exception as glance_exception
from glance_store import capabilities, driver, exceptions
from glance_store import location as store_location
from oslo_config import cfg

from glance_geo import logs
from glance_geo.conf import location_keys, options, registration, startup
from glance_geo.core import errors, user_messages
from glance_geo.core.images import location
from glance_geo.core.images.location import Location, RemoteLocation
from glance_geo.store.body import SizeMismatch

INCIDENTS = logs.Incidents(logging.getLogger(__name__))


def _unavailable(text: str) -> Exception:
    error: Exception = webob.exc.HTTPServiceUnavailable(
        explanation=text, headers={'Retry-After': user_messages.RETRY_AFTER}
    )
    return error


ErrorMap = Mapping[type[Exception], Callable[[str], Exception]]
# Exceptions that Glance maps to HTTP statuses, for reads and for changes. All
# other errors become HTTP 503, for which glance_store has an exception only in
# downloads.
_READING: ErrorMap = {
    errors.PlacementForbidden: glance_exception.Forbidden,
    Exception: exceptions.RemoteServiceUnavailable,
}
_CHANGING: ErrorMap = {
    errors.PlacementForbidden: glance_exception.Forbidden,
    errors.StoreFull: exceptions.StorageFull,
    SizeMismatch: glance_store.Invalid,
    errors.LocationInvalid: exceptions.BadStoreUri,
    Exception: _unavailable,
}
# Glance would show a ValueError's text to an uploader, and send no proper
# response to a reader. Glance's own errors, raised by the upload body, must
# propagate.
_UNEXPECTED_ERRORS = (ValueError, RuntimeError, sqlite3.Error)


def _remote_store_error(parsed: RemoteLocation) -> errors.PlacementForbidden:
    places = ', '.join(
        'site {} (store {})'.format(*place.partition('/')[::2])
        for place in parsed.places
    )
    site = parsed.places[0].partition('/')[0] if parsed.places else ''
    return errors.PlacementForbidden.public(
        f'image {parsed.image} is in a store that other sites cannot read, '
        f'at {places}. Download it there, or copy it into a shared store by '
        f'running at site {site}: "glance image-import {parsed.image} '
        '--import-method copy-image --stores <store>"'
    )


class SignedLocation(store_location.StoreLocation):
    """Base class that parses signed image location URIs for glance_store.

    :cvar KIND: the class of the locations that the store issues
    :ivar parsed: the parsed location, or None if the URI is invalid for this
        store. Parsing does not fail, because Glance also parses locations when
        it only saves or deletes an image.
    """

    KIND: type[Location] = Location
    parsed: Any = None

    def process_specs(self) -> None:
        self.scheme = self.specs.get('scheme')

    def get_uri(self) -> str:
        return self._uri

    @property
    def image(self) -> str:
        """The unverified image ID in the location, or '(unknown)'."""
        return self.parsed.image if self.parsed else '(unknown)'

    def parse_uri(self, uri: str) -> None:
        self._uri = uri
        self.scheme = uri.partition(':')[0]
        if location.is_remote(uri):
            self.parsed = location.parse_remote(uri)
            return
        try:
            parsed = location.parse(uri)
        except errors.LocationInvalid:
            parsed = None
        self.parsed = parsed if isinstance(parsed, self.KIND) else None


class SignedStore(driver.Store):
    """Base class of glance_store drivers that sign their image locations.

    The signature is verified only when a location is added to an image.
    Locations already in the metadata can be read and deleted without the
    signing key.

    :cvar SCHEME: the URI scheme, which is also the name of the driver's entry
        point
    """

    SCHEME = ''
    _CAPABILITIES = (
        capabilities.BitMasks.READ_RANDOM
        | capabilities.BitMasks.WRITE_ACCESS
        | capabilities.BitMasks.DRIVER_REUSABLE
    )

    def __init__(self, conf: cfg.ConfigOpts, backend: str | None = None):
        super().__init__(conf, backend=backend)
        registration.register(conf)

    def details(self) -> dict[str, Any]:
        """Return the store's non-secret properties for
        ``/v2/info/stores/detail``.
        """
        raise NotImplementedError

    def get_schemes(self) -> tuple[str, ...]:
        return (self.SCHEME, self.SCHEME + location.REMOTE_SUFFIX)

    def configure_add(self) -> None:
        """Validate the store's options, and load its resources and signing
        keys.

        A full or read-only disk is not an error, because stored images remain
        readable.

        :raises SystemExit: invalid configuration in a Glance process, which
            would otherwise run without this store
        :raises BadStoreConfiguration: invalid configuration in any other
            process; the store then rejects uploads
        """
        try:
            if not self.backend_group:
                raise errors.ConfigurationInvalid(
                    f'the {self.SCHEME} store is not configured as a named '
                    f'backend: set enabled_backends = <name>:{self.SCHEME}'
                )
            self._keys = location_keys.of(self.conf)
            self._configure()
            self._keys.all()  # last, because reads work without keys
        except errors.GeoError as error:
            if startup.is_glance_program(self.conf):
                startup.exit_with_error(self.conf, error)
            raise exceptions.BadStoreConfiguration(
                store_name=self.backend_group or self.SCHEME, reason=str(error)
            ) from error

    @contextmanager
    def _translate_errors(
        self, image: str, action: str, error_map: ErrorMap
    ) -> Iterator[None]:
        """Translate errors into Glance exceptions with a message for users.

        The cause is logged once, however often the request is retried.

        :param action: the operation's name for the log, such as "Reading"
        """
        activity = f'{action} image {image}'
        try:
            yield
        except (errors.GeoError, OSError, *_UNEXPECTED_ERRORS) as error:
            text = user_messages.message_for(
                error, self.conf[options.GROUP].site_name, image
            )
            if text != str(error):
                INCIDENTS.failed(
                    activity,
                    str(error) if isinstance(error, OSError) else error,
                )
            raise next(
                make_error
                for kind, make_error in error_map.items()
                if isinstance(error, kind)
            )(text) from error
        INCIDENTS.succeeded(activity)

    def _reading(self, image: str) -> AbstractContextManager[None]:
        return self._translate_errors(image, 'Reading', _READING)

    def _changing(self, image: str) -> AbstractContextManager[None]:
        return self._translate_errors(image, 'Changing', _CHANGING)

    def _configure(self) -> None:
        """Validate the driver-specific options; raise GeoError if one is
        invalid.
        """
        raise NotImplementedError

    def _location_for_read(self, loc: Any) -> Any:
        """Return a parsed location from an image's metadata, for reading.

        :raises PlacementForbidden: the image is in another site's site-local
            store
        :raises ImageDataUnavailable: the location does not belong to this
            store
        """
        parsed = loc.store_location.parsed
        if isinstance(parsed, RemoteLocation):
            raise _remote_store_error(parsed)
        if parsed is None or parsed.store != self.backend_group:
            raise errors.ImageDataUnavailable(
                f'image {loc.store_location.image} is not in any store of '
                f'site {self.conf[options.GROUP].site_name}'
            )
        return parsed

    def _verified_location(self, loc: Any) -> Any:
        """Parse and verify a location that a client is adding to an image.

        :raises LocationInvalid: the location is for another store, or its
            signature is invalid
        """
        parsed = loc.store_location.parsed
        if not isinstance(parsed, Location) or (
            parsed.store != self.backend_group
        ):
            raise errors.LocationInvalid(
                'cannot use the image location: it does not belong to store '
                f'{self.backend_group}'
            )
        self._keys.verify(parsed)
        return parsed

    @staticmethod
    def _location_for_delete(loc: Any) -> Any:
        """Return a parsed location for deletion, or None if it has no local
        data.
        """
        parsed = loc.store_location.parsed
        return parsed if isinstance(parsed, Location) else None
