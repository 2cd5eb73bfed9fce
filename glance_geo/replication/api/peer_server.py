# SPDX-License-Identifier: Apache-2.0
"""The server side of the peer protocol, as a WebOb application.

The caller's site is taken from its certificate. A handler runs only after the
caller is authorized and the request has been checked against its class (P7).
"""

import email.utils
import logging
from collections.abc import Iterable

import webob
import webob.dec
import webob.exc

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.user_messages import shorten
from glance_geo.replication.cluster.trust import Admission
from glance_geo.replication.pki import certificates
from glance_geo.replication.pki.certificates import Certificate
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.limits import RejectionCounters
from glance_geo.replication.rpc.messages import (
    Access,
    FrameStream,
    PeerEndpoint,
)
from glance_geo.replication.rpc.wsgi import PEER_ENVIRON
from glance_geo.replication.runtime.clock import Clock

INCIDENTS = logs.Incidents(logging.getLogger(__name__))

# Site records are cached only on a shared backend, where these requests carry
# no records.
_ROUTINE_PATHS = (messages.NOTIFY.path, messages.RECORDS.path)


class PeerServer:
    """The WSGI application that authorizes, decodes and dispatches RPCs from
    other nodes.

    :param admission: decides which sites may call
    :param endpoints: the route table; other paths get HTTP 404
    :ivar rejections: counts malformed requests and rejected attempts to join
    """

    def __init__(
        self,
        clock: Clock,
        admission: Admission,
        endpoints: Iterable[PeerEndpoint],
    ):
        self.rejections = RejectionCounters('Calls', clock.time)
        self._clock = clock
        self._admission = admission
        self._calls = {route.path: handler for route, handler in endpoints}

    @webob.dec.wsgify
    def __call__(self, request: webob.Request) -> webob.Response:
        path = request.path_info
        try:
            response = _http_response(self._dispatch(request))
        except errors.PeerMisbehaved as error:
            response = webob.exc.HTTPBadRequest(str(error))
        except errors.SiteRetired as error:
            response = webob.exc.HTTPGone(str(error))
        except errors.VectorNotCached as error:
            response = webob.exc.HTTPConflict(str(error))
        except errors.TransferPaused as error:
            response = webob.exc.HTTPLocked(str(error))
        except (errors.PeerRefused, errors.PlacementForbidden) as error:
            response = webob.exc.HTTPForbidden(str(error))
        except webob.exc.HTTPException as error:
            response = error
        except errors.GeoError as error:
            INCIDENTS.failed(f'Request {path}', error)
            response = webob.exc.HTTPServiceUnavailable(str(error))
        else:
            INCIDENTS.succeeded(f'Request {path}')
            response.headers['date'] = format_date(self._clock.time())
            return response
        plain = webob.Response(
            status=response.status, charset='utf-8', content_type='text/plain'
        )
        plain.text = f'{getattr(response, "detail", "") or response.status}\n'
        return plain

    def _dispatch(self, request: webob.Request) -> object:
        caller = certificates.from_peer_cert(request.environ.get(PEER_ENVIRON))
        path = request.path_info
        if path not in self._calls:
            raise webob.exc.HTTPNotFound(f'unknown request path {path}')
        route = messages.PEER_ROUTES[path]
        if request.method != 'POST':
            raise webob.exc.HTTPMethodNotAllowed()
        if (
            request.content_length is None
            or request.content_length > route.max_bytes
        ):
            raise webob.exc.HTTPRequestEntityTooLarge()
        try:
            document = framing.unpack(request.body)
            self._authorize(caller, path, document)
            return self._calls[path](
                caller,
                messages.convert(document, route.request, 'the request'),
            )
        except errors.PeerMisbehaved as error:
            self.rejections.note(caller.site, shorten(f'{path}: {error}'))
            raise

    def _authorize(
        self, caller: Certificate, path: str, document: object
    ) -> None:
        """Check that a caller may use a route.

        :raises PeerRefused: the caller is not a trusted member
        :raises SiteRetired: the caller's site is retired
        """
        access = messages.PEER_ROUTES[path].access
        if access is not Access.ANY_SITE:
            self._admission.check(
                caller,
                access is Access.BOOTSTRAP
                and isinstance(document, dict)
                and document.get('bootstrap') in (True, framing.FETCH),
                is_routine=path in _ROUTINE_PATHS,
            )


def format_date(now: float) -> str:
    """Format seconds since 1970 as an HTTP Date header, from which clients
    compute the clock offset.
    """
    return email.utils.formatdate(now, usegmt=True)


def _http_response(result: object) -> webob.Response:
    """Encode a handler's result; see ``PeerRoute.response``."""
    if result is None:
        return webob.Response(status=204)
    response = webob.Response(
        content_type='application/octet-stream', charset=None
    )
    if isinstance(result, FrameStream):
        response.app_iter = result.pieces
        response.content_length = result.length
    elif isinstance(result, bytes):
        response.body = result
    else:
        response.body = messages.encode(result)
    return response
