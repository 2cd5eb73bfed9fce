# SPDX-License-Identifier: Apache-2.0
"""What Glance answers its users when a call of the data API fails."""

import logging

import webob.exc

from glance_geo import logs
from glance_geo.core import errors, user_messages

INCIDENTS = logs.Incidents(logging.getLogger(__name__))
_METADATA = 'Image metadata'

_RETRY_AFTER_SECONDS = '5'
# What Glance's callers are answered; all else that fails is 500.
_ANSWERS = {
    errors.BackendUnavailable: webob.exc.HTTPServiceUnavailable,
    errors.Unreachable: webob.exc.HTTPServiceUnavailable,
    errors.DiskFull: webob.exc.HTTPServiceUnavailable,
    errors.RecordTooLarge: webob.exc.HTTPRequestEntityTooLarge,
    errors.RecordInvalid: webob.exc.HTTPBadRequest,
    errors.SiteRetired: webob.exc.HTTPConflict,
    Exception: webob.exc.HTTPInternalServerError,
}


def worked() -> None:
    """Note that the metadata answers."""
    INCIDENTS.worked(_METADATA)


def refusal(
    name: str, error: Exception, site: str | None = None
) -> webob.exc.HTTPException:
    """Return what Glance answers in words for users; log the cause.

    :param name: the call of the data API that failed
    """
    text = user_messages.told(error, site)
    if not (str(error) and text.startswith(str(error))):
        INCIDENTS.failed(
            _METADATA
            if isinstance(error, errors.BackendUnavailable)
            else f'{_METADATA}, {name}',
            error,
            logging.ERROR,
        )
    answer = next(
        made for kind, made in _ANSWERS.items() if isinstance(error, kind)
    )(explanation=text)
    if answer.code == webob.exc.HTTPServiceUnavailable.code:
        answer.headers['Retry-After'] = _RETRY_AFTER_SECONDS
    return answer
