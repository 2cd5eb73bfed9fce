# SPDX-License-Identifier: Apache-2.0
"""WSGI middleware that serves /v2/geo and passes other requests to Glance."""

import json
import threading
from collections.abc import Callable
from typing import Any

import jsonschema
import webob
import webob.exc
from glance.api import policy

from glance_geo.core import errors
from glance_geo.rest import errors as rest_errors
from glance_geo.rest import routes
from glance_geo.rest.calls import PREFIX, Call, Document, Site
from glance_geo.rest.errors import ApiError
from glance_geo.rest.glance_images import GlanceImages
from glance_geo.rest.schemas import Schema

# The header in which OpenStack APIs negotiate a microversion.
_VERSION_HEADER = 'OpenStack-API-Version'
# The name of this API in that header.
_SERVICE = 'image-geo'
_BODY_MAXIMUM = 256 * 1024
_FLAGS = {'true': True, 'false': False}


class GeoMiddleware:
    """WSGI filter that adds the ``/v2/geo`` API to glance-api. Thread-safe.

    :param glance: the rest of the WSGI pipeline, which handles all other paths
    :param open_site: connects to the local site's services; called on each API
        request until it first succeeds
    """

    def __init__(self, glance: Any, open_site: Callable[[], Site]):
        self._glance = glance
        self._open_site = open_site
        self._site: Site | None = None
        self._lock = threading.Lock()
        # Glance's enforcer accepts no more defaults once it has read its
        # policy files, so use a separate enforcer that reads the same files.
        self._enforcer = policy.Enforcer(suppress_deprecation_warnings=True)
        self._enforcer.register_defaults(routes.list_rules())

    def __call__(self, environ: dict[str, Any], start_response: Any) -> Any:
        if not f'{environ.get("PATH_INFO")}/'.startswith(f'{PREFIX}/'):
            return self._glance(environ, start_response)
        response = self._respond(webob.Request(environ))
        response.headers[_VERSION_HEADER] = f'{_SERVICE} {routes.VERSION}'
        response.headers['Vary'] = _VERSION_HEADER
        response.headers['Cache-Control'] = 'no-store'
        return response(environ, start_response)

    def _respond(self, request: webob.Request) -> webob.Response:
        context = getattr(request, 'context', None)
        try:
            # Conflicting values may be bytes, which JSON cannot represent.
            text = json.dumps(self._dispatch(request, context), default=repr)
            return webob.Response(
                text.encode(), content_type='application/json'
            )
        except ApiError as error:
            api_error = error
        # from the data API; safe for users
        except webob.exc.HTTPError as error:
            api_error = ApiError(error.code, error.explanation)
        except Exception as error:
            api_error = rest_errors.from_exception(
                error, self._site.name if self._site else None
            )
        return api_error.response(getattr(context, 'request_id', None))

    def _dispatch(self, request: webob.Request, context: Any) -> Document:
        if context is None:
            raise ApiError(
                500,
                'The geo API cannot identify the caller. The operator must '
                'put it after "context" in the paste pipeline.',
            )
        _check_version(request)
        path = request.environ['PATH_INFO'].rstrip('/')
        route, path_argument = routes.find(request.method, path)
        call = Call(
            self._get_site(),
            context,
            self._enforcer,
            GlanceImages(self._glance, request),
            path,
            path_argument,
            _query(request, route.query),
            {} if route.request is None else _body(request, route.request),
        )
        target = call.image.document if '{image_id}' in route.path else None
        call.require(route.rule, target)
        return route.handler(call)

    def _get_site(self) -> Site:
        with self._lock:
            if self._site is None:
                # Load the rules under the lock. Otherwise another thread could
                # see an incomplete set and fall back to Glance's default rule,
                # which allows everything.
                self._enforcer.load_rules()
                try:
                    self._site = self._open_site()
                except errors.ConfigurationInvalid as error:
                    rest_errors.INCIDENTS.failed('Opening /v2/geo', error)
                    raise ApiError(
                        501,
                        'This Glance is not configured as a glance_geo '
                        'site. The operator can find the reason in the log '
                        'of glance-api.',
                    ) from error
            return self._site


def _check_version(request: webob.Request) -> None:
    for part in request.headers.get(_VERSION_HEADER, '').lower().split(','):
        service, _, version = part.strip().partition(' ')
        if service == _SERVICE and version not in (routes.VERSION, 'latest'):
            raise ApiError(
                406,
                'This site does not support the requested version of the '
                f'geo API. Ask for "{_SERVICE} {routes.VERSION}".',
            )


def _query(request: webob.Request, schema: Schema) -> Document:
    try:
        raw = dict(request.GET)
    except UnicodeError as error:
        raise ApiError(
            400,
            'The query string of the URL is not valid UTF-8. Encode it in '
            'UTF-8.',
        ) from error
    query = {
        name: _typed(value, schema['properties'].get(name, {}).get('type'))
        for name, value in raw.items()
    }
    return _validate('query', query, schema)


def _typed(value: str, kind: str | None) -> object:
    """Convert a query parameter to its schema type; leave invalid values as
    is.
    """
    if kind == 'integer' and value.isdecimal() and len(value) < 20:
        return int(value)
    return _FLAGS.get(value.lower(), value) if kind == 'boolean' else value


def _body(request: webob.Request, schema: Schema) -> Document:
    raw = request.body_file.read(_BODY_MAXIMUM + 1)
    if len(raw) > _BODY_MAXIMUM:
        raise ApiError(
            413,
            f'The request body exceeds the limit of {_BODY_MAXIMUM} bytes.',
        )
    if not raw and request.headers.get('Transfer-Encoding'):
        # Some servers drop a chunked body, and an empty body can mean "all".
        raise ApiError(
            411,
            'Chunked requests are not supported. Send the body with a '
            'Content-Length.',
        )
    if raw and request.content_type != 'application/json':
        raise ApiError(
            415, 'Unsupported content type. Send the body as application/json.'
        )
    try:
        body = json.loads(raw or b'{}')
        # Python's parser accepts NaN and lone surrogates, which cannot be
        # stored.
        json.dumps(body, allow_nan=False, ensure_ascii=False).encode()
        return _validate('body', body, schema)
    except (ValueError, RecursionError) as error:
        raise ApiError(400, 'The body is not valid JSON.') from error


def _validate(label: str, value: Any, schema: Schema) -> Document:
    violation = next(
        jsonschema.Draft202012Validator(schema).iter_errors(value), None
    )
    if violation is None:
        return dict(value)
    location = ''.join(f'{part}: ' for part in violation.path)
    raise ApiError(
        400,
        f'The {label} is invalid: {location}{violation.message[:300]}. '
        f'Allowed fields: {", ".join(schema["properties"]) or "none"}.',
    )
