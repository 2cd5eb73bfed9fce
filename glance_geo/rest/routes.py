# SPDX-License-Identifier: Apache-2.0
"""All operations of the API, and those by which it describes itself."""

from oslo_policy import policy

from glance_geo.db import policies as data_api_policies
from glance_geo.rest import (
    barriers,
    conflicts,
    events,
    images,
    placement,
    policies,
    sites,
    transfers,
)
from glance_geo.rest.calls import Call, Document, Route, Routes
from glance_geo.rest.errors import Refused
from glance_geo.rest.schemas import HERE, all_of, or_null, text

VERSION = '1.0'
_OWN = Routes()


@_OWN.add(
    'GET /',
    policies.GET_SITES,
    all_of(
        site=HERE,
        version=text('Latest supported version of this API.'),
        min_version=text('Earliest supported version of this API.'),
    ),
)
def show_api(call: Call) -> Document:
    """Show the versions of the API."""
    return {'site': call.site.name, 'version': VERSION, 'min_version': VERSION}


@_OWN.add(
    'GET /schemas/{operation}',
    policies.GET_SITES,
    all_of(
        query={
            'type': 'object',
            'description': 'JSON schema of the query parameters.',
        },
        request=or_null(
            {
                'type': 'object',
                'description': 'JSON schema of the request body.',
            }
        ),
        response={
            'type': 'object',
            'description': 'JSON schema of the response body.',
        },
    ),
)
def show_schemas(call: Call) -> Document:
    """Show the JSON schemas of an operation."""
    for its in ALL:
        if its.name == call.named:
            return {
                'query': its.query,
                'request': its.request,
                'response': its.response,
            }
    names = ', '.join(its.name for its in ALL)
    raise Refused(404, f'There is no such operation. Use one of {names}.')


GROUPS = {
    'Discovery': _OWN,
    'Sites, links and nodes': sites.ROUTES,
    'Images and replicas': images.ROUTES,
    'Placement': placement.ROUTES,
    'Write barriers': barriers.ROUTES,
    'Transfers': transfers.ROUTES,
    'Conflicts and trash': conflicts.ROUTES,
    'Events': events.ROUTES,
}
ALL: list[Route] = [route for group in GROUPS.values() for route in group]


def find(method: str, path: str) -> tuple[Route, str]:
    """Return a request's route, and what stands for its path's variable.

    :raises Refused: there is none
    """
    found = {
        route.method: (route, ''.join(match.groups()))
        for route in ALL
        if (match := route.pattern.fullmatch(path))
    }
    if not found:
        raise Refused(
            404,
            'There is no such path below /v2/geo. See the API reference of '
            'glance_geo; images are named by their ids.',
        )
    if method not in found:
        allowed = ', '.join(sorted(found))
        raise Refused(
            405, f'This path takes only {allowed}.', {'Allow': allowed}
        )
    return found[method]


def list_rules() -> list[policy.RuleDefault]:
    """Return all our policy rules, also for oslo.policy's tools."""
    guarded = {
        policies.GET_DETAILS: [('GET', '/v2/geo/images/{image_id}/replicas')]
    }
    for route in ALL:
        guarded.setdefault(route.rule, []).append((route.method, route.path))
    return [
        *data_api_policies.list_rules(),
        *(rule.documented(its) for rule, its in guarded.items()),
    ]
