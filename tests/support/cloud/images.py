# SPDX-License-Identifier: Apache-2.0
"""The requests that Glance's users make, without Glance's HTTP layer.

Glance's own domain objects call the data API, and the store driver is called
in the order in which Glance's controllers call it. ``tests/functional/images``
makes the same requests to real glance-api processes.
"""

import contextlib
import functools
import io
import uuid
from unittest import mock

import glance.common.config  # noqa: F401  (it registers Glance's options)
import glance.db
import glance.domain
import glance_store
import webob.exc
from glance.common import exception
from glance.context import RequestContext
from glance_store.location import Location

from glance_geo.assembly import metadata
from glance_geo.core import errors
from glance_geo.plugins import geo_store

PROJECT = 'demo'

_STATUSES = {
    exception.NotFound: 404,
    exception.Forbidden: 403,
    exception.Duplicate: 409,
    exception.Conflict: 409,
    exception.InvalidImageStatusTransition: 409,
    exception.Invalid: 400,
    exception.LimitExceeded: 413,
    glance_store.StorageFull: 413,
    glance_store.RemoteServiceUnavailable: 503,
}
_ATTRIBUTES = ('name', 'visibility', 'protected', 'min_disk', 'tags', 'status')


class RequestFailed(Exception):
    """Glance would answer the request with an HTTP error status."""

    def __init__(self, status, error):
        super().__init__(f'HTTP {status}: {error}')
        self.status = status


def _request(method):
    """Run a method in the node's glance-api, and translate its errors."""

    @functools.wraps(method)
    def run(self, *arguments, **options):
        try:
            return self._api.program.run(method, self, *arguments, **options)
        except webob.exc.HTTPException as error:
            raise RequestFailed(error.code, error) from error
        except tuple(_STATUSES) as error:
            status = next(
                status
                for kind, status in _STATUSES.items()
                if isinstance(error, kind)
            )
            raise RequestFailed(status, error) from error

    return run


class GlanceAPI:
    """The plugins that a node's glance-api loads."""

    def __init__(self, program):
        self.program = program
        self.db = program.run(metadata.installed_data_api, program.conf)
        self.store = program.run(geo_store.Store, program.conf, 'geo')
        program.run(self.store.configure, re_raise_bsc=True)

    @property
    def chunks(self):
        return self.store._chunks()

    def close(self):
        with contextlib.suppress(errors.IndexDamaged):
            self.chunks.close()
        self.program.close()


class Images:
    """The image API of one node, as one project's user or administrator.

    All methods raise ``RequestFailed`` in place of an HTTP error.
    """

    def __init__(self, api: GlanceAPI, project=PROJECT, is_admin=True):
        self._api = api
        self.context = RequestContext(
            project_id=project,
            is_admin=is_admin,
            roles=['member', 'reader', *(['admin'] if is_admin else [])],
            overwrite=False,
            # Glance's enforcer would need its process-wide configuration.
            policy_enforcer=mock.Mock(check_is_admin=lambda _: False),
        )
        self._repo = glance.db.ImageRepo(self.context, api.db)

    def of(self, project, is_admin=False):
        """Return the API as a user of another project sees it."""
        return Images(self._api, project, is_admin)

    @_request
    def create(self, data=None, id=None, **values):
        """Create an image, upload its data if there is any, and return its ID.

        :param values: attributes such as ``name``, and properties
        """
        attributes = {k: values.pop(k) for k in _ATTRIBUTES if k in values}
        image = glance.domain.ImageFactory().new_image(
            id or str(uuid.uuid4()),
            owner=self.context.project_id,
            disk_format='raw',
            container_format='bare',
            extra_properties=values,
            **{'name': 'image', **attributes},
        )
        self._repo.add(image)
        if data is not None:
            self._upload(image.image_id, data)
        return image.image_id

    @_request
    def upload(self, id, data):
        """Upload the data of a queued image."""
        self._upload(id, data)

    def _upload(self, id, data):
        image = self._repo.get(id)
        image.status = 'saving'
        self._repo.save(image, from_state='queued')
        try:
            url, size, md5, multihash, details = self._api.store.add(
                id, io.BytesIO(data), len(data), 'sha512', self.context
            )
        except Exception:
            image.status = 'queued'
            with contextlib.suppress(Exception):
                self._repo.save(image)
            raise
        image.locations = [
            {'url': url, 'metadata': details, 'status': 'active'}
        ]
        image.size, image.checksum = size, md5
        image.os_hash_algo, image.os_hash_value = 'sha512', multihash
        image.status = 'active'
        self._repo.save(image, from_state='saving')

    @_request
    def show(self, id):
        """Return Glance's domain object of an image."""
        return self._repo.get(id)

    @_request
    def list(self):
        """Return Glance's domain objects of all images, by ID."""
        images = self._repo.list(
            filters={'deleted': False, 'visibility': 'all'},
            member_status='all',
        )
        return {image.image_id: image for image in images}

    @_request
    def update(self, id, **values):
        """Set attributes and properties; None removes a property."""
        image = self._repo.get(id)
        for name, value in values.items():
            if name in _ATTRIBUTES:
                setattr(image, name, value)
            elif value is not None:
                image.extra_properties[name] = value
            elif name in image.extra_properties:
                del image.extra_properties[name]
        self._repo.save(image)

    @_request
    def delete(self, id):
        """Delete an image."""
        image = self._repo.get(id)
        image.delete()
        for location in image.locations:
            self._api.store.delete(self._parse(location), self.context)
            self._api.db.image_location_delete(
                self.context, id, location['id'], 'deleted'
            )
        self._repo.remove(image)

    @_request
    def download(self, id, offset=0, length=None):
        """Return an image's data, or a range of it; None if it has none."""
        image = self._repo.get(id)
        if image.status != 'active' or not image.locations:
            return None
        pieces, _ = self._api.store.get(
            self._parse(image.locations[0]), offset, length, self.context
        )
        try:
            return b''.join(pieces)
        except errors.GeoError as error:
            # glance-api would abort the response.
            raise RequestFailed(503, error) from error

    @_request
    def abort_download(self, id):
        """Request all of an image's data, and disconnect after one piece."""
        location = self._parse(self._repo.get(id).locations[0])
        pieces, _ = self._api.store.get(location, context=self.context)
        with contextlib.closing(iter(pieces)) as response:
            next(response)

    def _parse(self, location):
        return Location(
            'geo',
            geo_store.StoreLocation,
            self._api.program.conf,
            uri=location['url'],
            backend='geo',
        )
