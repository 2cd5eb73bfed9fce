# SPDX-License-Identifier: Apache-2.0
"""Converts internal errors of the data API to HTTP errors for Glance's
users.
"""

import logging

import webob.exc

from glance_geo import logs
from glance_geo.core import errors, user_messages

INCIDENTS = logs.Incidents(logging.getLogger(__name__))
_METADATA = 'Image metadata'


def record_success() -> None:
    """Record that a data API call succeeded, which ends any logged outage of
    the metadata backend.
    """
    INCIDENTS.succeeded(_METADATA)


def to_http_error(
    name: str, error: Exception, site: str | None = None
) -> webob.exc.HTTPException:
    """Return the HTTP error to send to the user for a failed data API call.

    The cause is logged unless the user's message already includes it. HTTP 503
    errors carry a ``Retry-After`` header.

    :param name: name of the data API function that failed
    :param site: name of the local site, for use in the message
    """
    text = user_messages.message_for(error, site)
    if not (str(error) and text.startswith(str(error))):
        INCIDENTS.failed(
            _METADATA
            if isinstance(error, errors.BackendUnavailable)
            else f'{_METADATA}, {name}',
            error,
            logging.ERROR,
        )
    status = user_messages.http_status(error)
    response = webob.exc.status_map[status](explanation=text)
    if response.code == webob.exc.HTTPServiceUnavailable.code:
        response.headers['Retry-After'] = user_messages.RETRY_AFTER
    return response
