# SPDX-License-Identifier: Apache-2.0
"""The ``/healthz`` endpoint: ready, degraded or failing, with reasons."""

from collections.abc import Callable
from typing import Any

import webob
import webob.dec

from glance_geo.core import errors, health
from glance_geo.core.health import Readiness
from glance_geo.core.status import AgentStatus
from glance_geo.core.user_messages import shorten

_REASONS = 20
_REASON_LENGTH = 300


def with_healthz(application: Any, status: Callable[[], AgentStatus]) -> Any:
    """Wrap a WSGI application so that it also serves ``/healthz``.

    The endpoint returns HTTP 503 if the agent is failing, otherwise 200.

    :param status: returns the agent's status, or raises GeoError
    """

    @webob.dec.wsgify
    def both(request: webob.Request) -> Any:
        if request.environ['PATH_INFO'] != '/healthz':
            return application
        state, reasons = _evaluate(status)
        return webob.Response(
            status=503 if state is Readiness.FAILING else 200,
            json={'status': state, 'reasons': reasons},
            cache_control='no-store',
        )

    return both


def _evaluate(
    status: Callable[[], AgentStatus],
) -> tuple[Readiness, list[str]]:
    try:
        problems = health.find_problems(status())
    except errors.GeoError as error:
        return Readiness.FAILING, [str(error)]
    reasons = [
        shorten(problem.text, _REASON_LENGTH)
        for problem in problems[:_REASONS]
    ]
    if len(problems) > _REASONS:
        reasons.append(f'and {len(problems) - _REASONS} more')
    return health.readiness(problems), reasons
