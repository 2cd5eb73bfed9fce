# SPDX-License-Identifier: Apache-2.0
"""Reads and updates images through Glance, with the caller's permissions.

The requests pass through the rest of the WSGI pipeline with the caller's
context. Glance therefore enforces visibility, membership, policy, property
protections and quotas, and sends notifications, so none of this is duplicated
here.
"""

import html
import json
from collections.abc import Mapping, Sequence
from typing import Any

import webob

from glance_geo.rest.errors import ApiError

ImageDocument = Mapping[str, Any]
"""An image as returned by ``GET /v2/images/{id}``."""

_HIDDEN = (403, 404)


def _document(response: webob.Response) -> Any:
    """Return the JSON body, or raise ``ApiError`` with Glance's message."""
    if response.status_int == 200:
        return response.json
    text = response.body.decode(errors='replace').removeprefix(response.status)
    raise ApiError(response.status_int, html.unescape(' '.join(text.split())))


class GlanceImages:
    """In-process client for Glance's image API, acting as the current caller.

    Each method raises ``ApiError`` if Glance returns an error.
    """

    def __init__(self, application: Any, request: webob.Request):
        self._application = application
        self._request = request

    def show(self, image: str) -> ImageDocument | None:
        """Return an image by ID, or None if missing or hidden from the
        caller.
        """
        response = self._send(self._subrequest(f'/{image}'))
        return None if response.status_int in _HIDDEN else _document(response)

    def patch(self, image: str, changes: Sequence[Mapping[str, str]]) -> None:
        """Update an image by sending JSON Patch operations to Glance."""
        request = self._subrequest(f'/{image}')
        request.method = 'PATCH'
        request.content_type = 'application/openstack-images-v2.1-json-patch'
        request.body = json.dumps(changes).encode()
        _document(self._send(request))

    def _subrequest(self, path: str) -> webob.Request:
        request = self._request.copy_get()
        request.path_info, request.query_string = f'/v2/images{path}', ''
        request.accept = 'text/plain'  # for errors; all else is JSON anyway
        for header in ('Accept-Encoding', 'Transfer-Encoding'):
            request.headers.pop(header, None)
        return request

    def _send(self, request: webob.Request) -> webob.Response:
        return request.get_response(self._application)
