# SPDX-License-Identifier: Apache-2.0
"""Images as Glance shows them to the caller.

These requests go down the pipeline with the caller's context. So visibility,
members, policy, property protections, quotas and notifications are Glance's
own, and are not written a second time here.
"""

import html
import json
import urllib.parse
from collections.abc import Mapping, Sequence
from typing import Any

import webob

from glance_geo.rest.errors import Refused

Shown = Mapping[str, Any]
"""An image as ``GET /v2/images/{id}`` has it."""

_HIDDEN = (403, 404)


def _document(answer: webob.Response) -> Any:
    """Return Glance's answer, or refuse in its words."""
    if answer.status_int == 200:
        return answer.json
    text = answer.body.decode(errors='replace').removeprefix(answer.status)
    raise Refused(answer.status_int, html.unescape(' '.join(text.split())))


class GlanceImages:
    """Glance's API, for one request. Each method may raise ``Refused``."""

    def __init__(self, application: Any, request: webob.Request):
        self._application = application
        self._request = request

    def show(self, image: str) -> Shown | None:
        """Return an image; None: there is none that the caller may see."""
        answer = self._send(self._to(f'/{image}'))
        return None if answer.status_int in _HIDDEN else _document(answer)

    def page(self, query: Mapping[str, Any]) -> tuple[list[Shown], str | None]:
        """Return a page of the caller's images, and the next one's marker."""
        request = self._to('')
        request.query_string = urllib.parse.urlencode(query)
        answer = self._send(request)
        if 'marker' in query and answer.status_int in (400, *_HIDDEN):
            # Glance tells another project's image from none by its status.
            raise Refused(
                400,
                'The marker is no image that you may list: it may have been '
                'deleted. Begin the list again.',
            )
        found = _document(answer)
        following = urllib.parse.urlsplit(found.get('next', '')).query
        return found['images'], dict(urllib.parse.parse_qsl(following)).get(
            'marker'
        )

    def patch(self, image: str, changes: Sequence[Mapping[str, str]]) -> None:
        """Change an image by a JSON patch."""
        request = self._to(f'/{image}')
        request.method = 'PATCH'
        request.content_type = 'application/openstack-images-v2.1-json-patch'
        request.body = json.dumps(changes).encode()
        _document(self._send(request))

    def _to(self, path: str) -> webob.Request:
        request = self._request.copy_get()
        request.path_info, request.query_string = f'/v2/images{path}', ''
        request.accept = 'text/plain'  # for errors; all else is JSON anyway
        for header in ('Accept-Encoding', 'Transfer-Encoding'):
            request.headers.pop(header, None)
        return request

    def _send(self, request: webob.Request) -> webob.Response:
        return request.get_response(self._application)
