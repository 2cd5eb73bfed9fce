# SPDX-License-Identifier: Apache-2.0
"""Answers requests below /v2/geo, and hands all others on untouched."""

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
from glance_geo.rest.errors import Refused
from glance_geo.rest.glance_images import GlanceImages
from glance_geo.rest.schemas import Schema

_VERSION_HEADER, _SERVICE = 'OpenStack-API-Version', 'image-geo'
_BODY_MAXIMUM = 256 * 1024
_FLAGS = {'true': True, 'false': False}


class GeoMiddleware:
    """A WSGI filter. Safe for several threads.

    :param glance: the rest of the pipeline
    :param open_site: called with the first request, and until it succeeds
    """

    def __init__(self, glance: Any, open_site: Callable[[], Site]):
        self._glance = glance
        self._open_site = open_site
        self._site: Site | None = None
        self._lock = threading.Lock()
        # Glance's own enforcer may have read its files already, and then
        # takes no more defaults. This one reads the same files.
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
            # Values in conflict may be bytes, which JSON does not have.
            text = json.dumps(self._answer(request, context), default=repr)
            return webob.Response(
                text.encode(), content_type='application/json'
            )
        except Refused as error:
            refused = error
        except webob.exc.HTTPError as error:  # the data API's, for users
            refused = Refused(error.code, error.explanation)
        except Exception as error:
            refused = rest_errors.of_failure(
                error, self._site.name if self._site else None
            )
        return refused.response(getattr(context, 'request_id', None))

    def _answer(self, request: webob.Request, context: Any) -> Document:
        if context is None:
            raise Refused(
                500,
                'The geo API does not know who calls it. The operator must '
                'put it after "context" in the paste pipeline.',
            )
        _check_version(request)
        path = request.environ['PATH_INFO'].rstrip('/')
        route, named = routes.find(request.method, path)
        call = Call(
            self._opened(),
            context,
            self._enforcer,
            GlanceImages(self._glance, request),
            path,
            named,
            _query(request, route.query),
            {} if route.request is None else _body(request, route.request),
        )
        target = call.image.shown if '{image_id}' in route.path else None
        if not call.may(route.rule, target):
            raise Refused(
                403,
                f'The policy rule {route.rule.name} does not allow you this. '
                f'Check your project and roles, or ask an administrator.',
            )
        return route.handler(call)

    def _opened(self) -> Site:
        with self._lock:
            if self._site is None:
                # While one thread loads the rules, another would find some
                # missing, and go by Glance's default, which allows all.
                self._enforcer.load_rules()
                try:
                    self._site = self._open_site()
                except errors.ConfigurationInvalid as error:
                    rest_errors.INCIDENTS.failed('Opening /v2/geo', error)
                    raise Refused(
                        501,
                        'This Glance is not set up as a site of a cloud. Its '
                        'operator finds the reason in the log of glance-api.',
                    ) from error
            return self._site


def _check_version(request: webob.Request) -> None:
    for part in request.headers.get(_VERSION_HEADER, '').lower().split(','):
        service, _, wanted = part.strip().partition(' ')
        if service == _SERVICE and wanted not in (routes.VERSION, 'latest'):
            raise Refused(
                406,
                f'This site does not serve that version of the geo API. Ask '
                f'for "{_SERVICE} {routes.VERSION}".',
            )


def _query(request: webob.Request, schema: Schema) -> Document:
    try:
        given = dict(request.GET)
    except UnicodeError as error:
        raise Refused(400, 'The query must be encoded in UTF-8.') from error
    found = {
        name: _typed(value, schema['properties'].get(name, {}).get('type'))
        for name, value in given.items()
    }
    return _checked('query', found, schema)


def _typed(value: str, kind: str | None) -> object:
    """Return a parameter's value; as it is, if it is not of its type."""
    if kind == 'integer' and value.isdecimal() and len(value) < 20:
        return int(value)
    return _FLAGS.get(value.lower(), value) if kind == 'boolean' else value


def _body(request: webob.Request, schema: Schema) -> Document:
    sent = request.body_file.read(_BODY_MAXIMUM + 1)
    if len(sent) > _BODY_MAXIMUM:
        raise Refused(413, f'A body may have {_BODY_MAXIMUM} bytes at most.')
    if not sent and request.headers.get('Transfer-Encoding'):
        # Some servers drop such a body, and an empty one may mean "all".
        raise Refused(411, 'Send the body with a Content-Length.')
    if sent and request.content_type != 'application/json':
        raise Refused(415, 'Send the body as application/json.')
    try:
        found = json.loads(sent or b'{}')
        # Python reads NaN and halves of characters, which nobody can store.
        json.dumps(found, allow_nan=False, ensure_ascii=False).encode()
        return _checked('body', found, schema)
    except (ValueError, RecursionError) as error:
        raise Refused(400, 'The body is not valid JSON.') from error


def _checked(what: str, found: Any, schema: Schema) -> Document:
    wrong = next(
        jsonschema.Draft202012Validator(schema).iter_errors(found), None
    )
    if wrong is None:
        return dict(found)
    where = ''.join(f'{part}: ' for part in wrong.path)
    raise Refused(
        400,
        f'The {what} is invalid: {where}{wrong.message[:300]}. It may have: '
        f'{", ".join(schema["properties"]) or "nothing"}.',
    )
