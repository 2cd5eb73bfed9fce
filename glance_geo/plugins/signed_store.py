# SPDX-License-Identifier: Apache-2.0
"""What our glance_store drivers have in common.

Locations that are signed, and errors that Glance turns into statuses, with
the words for users.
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
    error: Exception = webob.exc.HTTPServiceUnavailable(explanation=text)
    return error


Answers = Mapping[type[Exception], Callable[[str], Exception]]
# The errors that Glance turns into statuses, where it reads an image and where
# it changes what there is of one. All others become "503, with this text", for
# which glance_store has an error in downloads only.
_READING: Answers = {
    errors.PlacementForbidden: glance_exception.Forbidden,
    Exception: exceptions.RemoteServiceUnavailable,
}
_CHANGING: Answers = {
    errors.PlacementForbidden: glance_exception.Forbidden,
    errors.StoreFull: exceptions.StorageFull,
    SizeMismatch: glance_store.Invalid,
    errors.LocationInvalid: exceptions.BadStoreUri,
    Exception: _unavailable,
}
# Glance would show the text of a ValueError to whoever uploads, and give no
# answer of its own to whoever reads. Its own errors, which come from an
# upload's body, must pass.
_UNFORESEEN = (ValueError, RuntimeError, sqlite3.Error)


def _elsewhere_error(parsed: RemoteLocation) -> errors.PlacementForbidden:
    places = ', '.join(
        'site {} (store {})'.format(*place.partition('/')[::2])
        for place in parsed.places
    )
    site = parsed.places[0].partition('/')[0] if parsed.places else ''
    return errors.PlacementForbidden.public(
        f'image {parsed.image} is in a store that other sites can not read, '
        f'at {places}. Read it there; or copy it into a store that all sites '
        f'share, at site {site}: "glance image-import {parsed.image} '
        f'--import-method copy-image --stores <store>"'
    )


class SignedLocation(store_location.StoreLocation):
    """A location of ours, for glance_store.

    :cvar KIND: the locations that the store issues
    :ivar parsed: its parts; None: it is not of this store's form, which is
        for those to say who need them. Glance takes locations apart also
        where it only deletes or saves what lists them.
    """

    KIND: type[Location] = Location
    parsed: Any = None

    def process_specs(self) -> None:
        self.scheme = self.specs.get('scheme')

    def get_uri(self) -> str:
        return self._uri

    @property
    def image(self) -> str:
        """The id of the image that it was issued for, as far as it says."""
        return self.parsed.image if self.parsed else '(unknown)'

    def parse_uri(self, uri: str) -> None:
        self._uri = uri
        self.scheme = uri.partition(':')[0]
        if location.is_remote(uri):
            self.parsed = location.parse_remote(uri)
            return
        try:
            found = location.parse(uri)
        except errors.LocationInvalid:
            found = None
        self.parsed = found if isinstance(found, self.KIND) else None


class SignedStore(driver.Store):
    """A driver whose locations are signed.

    A signature lets a location into metadata, and is looked at nowhere else:
    what metadata lists is read, and given up, whichever keys this site has.

    :cvar SCHEME: of its locations, and the name of its entry point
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
        """Return what ``/v2/info/stores/detail`` shows an administrator as the
        store's properties: no secrets."""
        raise NotImplementedError

    def get_schemes(self) -> tuple[str, ...]:
        return (self.SCHEME, self.SCHEME + location.REMOTE_SUFFIX)

    def configure_add(self) -> None:
        """Check the options, and what they name.

        A disk that is full, or can't be written to, is none of it: what is
        there is read.

        :raises SystemExit: in a process of Glance's, which would go on without
            this store
        :raises BadStoreConfiguration: elsewhere; the store refuses uploads
        """
        try:
            if not self.backend_group:
                raise errors.ConfigurationInvalid(
                    f'the {self.SCHEME} store needs enabled_backends = '
                    f'<name>:{self.SCHEME}'
                )
            self._keys = location_keys.of(self.conf)
            self._configure()
            self._keys.all()  # the last: what is here is read without
        except errors.GeoError as error:
            if startup.is_glance_program(self.conf):
                startup.exit_with_error(self.conf, error)
            raise exceptions.BadStoreConfiguration(
                store_name=self.backend_group or self.SCHEME, reason=str(error)
            ) from error

    @contextmanager
    def _answering(
        self, image: str, what: str, answers: Answers
    ) -> Iterator[None]:
        """Give Glance errors that it answers with, in words for users. The
        log has the cause: once, however often somebody tries again.

        :param what: is done with the image
        """
        work = f'{what} image {image}'
        try:
            yield
        except (errors.GeoError, OSError, *_UNFORESEEN) as error:
            text = user_messages.message_for(
                error, self.conf[options.GROUP].site_name, image
            )
            if text != str(error):
                INCIDENTS.failed(
                    work, str(error) if isinstance(error, OSError) else error
                )
            raise next(
                made
                for kind, made in answers.items()
                if isinstance(error, kind)
            )(text) from error
        INCIDENTS.succeeded(work)

    def _reading(self, image: str) -> AbstractContextManager[None]:
        return self._answering(image, 'Reading', _READING)

    def _changing(self, image: str) -> AbstractContextManager[None]:
        return self._answering(image, 'Changing', _CHANGING)

    def _configure(self) -> None:
        """Check the store's own options; raises any GeoError."""
        raise NotImplementedError

    def _listed(self, loc: Any) -> Any:
        """Return the parts of a location that is to be read.

        Metadata lists it: nobody else calls.

        :raises BitsElsewhere: no store of this site has the bits
        :raises BitsUnavailable: it is not for this store
        """
        parsed = loc.store_location.parsed
        if isinstance(parsed, RemoteLocation):
            raise _elsewhere_error(parsed)
        if parsed is None or parsed.store != self.backend_group:
            raise errors.ImageDataUnavailable(
                f'image {loc.store_location.image} is in no store that site '
                f'{self.conf[options.GROUP].site_name} has'
            )
        return parsed

    def _offered(self, loc: Any) -> Any:
        """Return the parts of a location that somebody wants to set.

        :raises LocationInvalid: this store's operator has not issued it
        """
        parsed = loc.store_location.parsed
        if not isinstance(parsed, Location) or (
            parsed.store != self.backend_group
        ):
            raise errors.LocationInvalid(
                f'no location of store {self.backend_group}'
            )
        self._keys.verify(parsed)
        return parsed

    @staticmethod
    def _given_up(loc: Any) -> Any:
        """Return the parts of a location that is deleted; None: nothing of
        ours is there."""
        parsed = loc.store_location.parsed
        return parsed if isinstance(parsed, Location) else None
