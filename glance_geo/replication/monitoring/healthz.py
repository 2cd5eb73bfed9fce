# SPDX-License-Identifier: Apache-2.0
"""``/healthz``: ready, degraded and why, or failing."""

from collections.abc import Callable
from typing import Any

import webob
import webob.dec

from glance_geo.core import errors, health
from glance_geo.core.health import Readiness
from glance_geo.core.images.replica_reports import shorten

_REASONS = 20
_REASON_LENGTH = 300


def beside(application: Any, status: Callable[[], dict[str, Any]]) -> Any:
    """Return a WSGI application that answers ``/healthz``, and leaves all
    other paths to another one.

    :param status: raises GeoError if there is none
    """

    @webob.dec.wsgify
    def both(request: webob.Request) -> Any:
        if request.environ['PATH_INFO'] != '/healthz':
            return application
        state, reasons = _judged(status)
        return webob.Response(
            status=503 if state is Readiness.FAILING else 200,
            json={'status': state, 'reasons': reasons},
            cache_control='no-store',
        )

    return both


def _judged(
    status: Callable[[], dict[str, Any]],
) -> tuple[Readiness, list[str]]:
    try:
        found = health.find_problems(status())
    except errors.GeoError as error:
        return Readiness.FAILING, [str(error)]
    reasons = [shorten(its.text, _REASON_LENGTH) for its in found[:_REASONS]]
    if len(found) > _REASONS:
        reasons.append(f'and {len(found) - _REASONS} more')
    return health.readiness(found), reasons
