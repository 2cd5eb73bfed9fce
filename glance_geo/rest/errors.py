# SPDX-License-Identifier: Apache-2.0
"""Answers other than success: what, why, and what to do."""

import contextlib
import http
import json
import logging
from collections.abc import Iterator, Mapping

import webob

from glance_geo import logs
from glance_geo.core import errors, user_messages

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

_RETRY_AFTER_SECONDS = '5'
# Parts of a message are what the caller sent.
_MESSAGE_MAXIMUM = 2000
_STATUSES = {
    errors.BackendUnavailable: 503,
    errors.Unreachable: 503,
    errors.DiskFull: 503,
    errors.RecordTooLarge: 413,
    errors.SiteRetired: 409,
    Exception: 500,
}


class Refused(Exception):
    """A request is not served; the caller may read the message."""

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
            self._headers['Retry-After'] = _RETRY_AFTER_SECONDS

    def response(self, request_id: str | None) -> webob.Response:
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


def of_failure(error: Exception, site: str | None) -> Refused:
    """Log a failure; return what is said of it, without its own text."""
    INCIDENTS.failed('Request to /v2/geo', error)
    if isinstance(error, errors.AgentUnavailable):
        return Refused(
            503,
            f'The agent of site {site} does not answer. Try again later; if '
            f'it stays so, the operator must start glance-geo-agent.',
        )
    status = next(
        its for kind, its in _STATUSES.items() if isinstance(error, kind)
    )
    return Refused(status, user_messages.message_for(error, site))


@contextlib.contextmanager
def as_conflict(with_details: bool) -> Iterator[None]:
    """Answer with 409 where an operation says that it can't be done.

    :param with_details: the caller may read texts that are for operators
    """
    try:
        yield
    except (errors.ConfigurationInvalid, errors.ReplicaRequired) as error:
        raise Refused(
            409,
            str(error)
            if with_details
            else 'This can not be done as things are now. An administrator '
            'who sends the same request is told why.',
        ) from error
