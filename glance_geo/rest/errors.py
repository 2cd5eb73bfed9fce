# SPDX-License-Identifier: Apache-2.0
"""Error responses of the ``/v2/geo`` API."""

import contextlib
import http
import json
import logging
from collections.abc import Iterator, Mapping

import webob

from glance_geo import logs
from glance_geo.core import errors, user_messages

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# Messages can quote the caller's input, so their length is limited.
_MESSAGE_MAXIMUM = 2000


class ApiError(Exception):
    """An HTTP error to return to the API caller, with a user-safe message."""

    def __init__(
        self,
        status: int,
        message: str,
        headers: Mapping[str, str] | None = None,
    ):
        super().__init__(message)
        self.status = status
        self._headers = dict(headers or {})
        if status == 503:
            self._headers['Retry-After'] = user_messages.RETRY_AFTER

    def response(self, request_id: str | None) -> webob.Response:
        """Build the JSON error response, which includes the request ID."""
        error = {
            'code': self.status,
            'title': http.HTTPStatus(self.status).phrase,
            'message': str(self)[:_MESSAGE_MAXIMUM],
            'request_id': request_id,
        }
        response = webob.Response(
            json.dumps({'error': error}).encode(),
            self.status,
            content_type='application/json',
        )
        response.headers.update(self._headers)
        return response


def from_exception(error: Exception, site: str | None) -> ApiError:
    """Log an exception and convert it to an HTTP error for the API caller.

    The exception's own text is not disclosed.

    :param site: name of the local site, for the message
    """
    INCIDENTS.failed('Request to /v2/geo', error)
    if isinstance(error, errors.AgentUnavailable):
        return ApiError(
            503,
            f'The agent of site {site} is not responding. Try again later. '
            'If the problem persists, the operator must start '
            'glance-geo-agent.',
        )
    status = user_messages.http_status(error)
    return ApiError(status, user_messages.message_for(error, site))


@contextlib.contextmanager
def as_conflict(with_details: bool) -> Iterator[None]:
    """Convert ``ConfigurationInvalid`` to HTTP 409.

    :param with_details: include the exception's message, which is meant for
        operators
    """
    try:
        yield
    except errors.ConfigurationInvalid as error:
        raise ApiError(
            409,
            str(error)
            if with_details
            else "The request was refused because of the site's "
            'configuration or state. An administrator can send the same '
            'request to see the reason.',
        ) from error
