# SPDX-License-Identifier: Apache-2.0
"""The API's routing table, and the handler for version discovery."""

from oslo_policy import policy

from glance_geo.db import policies as data_api_policies
from glance_geo.rest import (
    barriers,
    conflicts,
    images,
    placement,
    policies,
    sites,
    transfers,
)
from glance_geo.rest.calls import Call, Document, Route, Routes
from glance_geo.rest.errors import ApiError
from glance_geo.rest.schemas import HERE, all_of, text

VERSION = '1.0'
_DISCOVERY = Routes()


@_DISCOVERY.add(
    'GET /',
    policies.GET_SITES,
    all_of(
        site=HERE,
        version=text('Latest supported version of this API.'),
        min_version=text('Earliest supported version of this API.'),
    ),
)
def show_api(call: Call) -> Document:
    """Show the supported versions of the API and the name of this site."""
    return {'site': call.site.name, 'version': VERSION, 'min_version': VERSION}


GROUPS = {
    'Discovery': _DISCOVERY,
    'Sites': sites.ROUTES,
    'Replicas': images.ROUTES,
    'Placement': placement.ROUTES,
    'Write barriers': barriers.ROUTES,
    'Transfers': transfers.ROUTES,
    'Conflicts and trash': conflicts.ROUTES,
}
ALL: list[Route] = [route for group in GROUPS.values() for route in group]


def find(method: str, path: str) -> tuple[Route, str]:
    """Match an HTTP request to an API route.

    :returns: the route, and the value of its path variable (empty if it has
        none)
    :raises ApiError: HTTP 404 for an unknown path, 405 for an unsupported
        method
    """
    by_method = {
        route.method: (route, ''.join(match.groups()))
        for route in ALL
        if (match := route.pattern.fullmatch(path))
    }
    if not by_method:
        raise ApiError(
            404,
            'There is no such path below /v2/geo. See the API reference of '
            'glance_geo, and specify images by ID.',
        )
    if method not in by_method:
        allowed = ', '.join(sorted(by_method))
        raise ApiError(
            405,
            f'Method not allowed: this path supports only {allowed}.',
            {'Allow': allowed},
        )
    return by_method[method]


def list_rules() -> list[policy.RuleDefault]:
    """Return all glance_geo policy rules, for the enforcer and oslo.policy
    tools.
    """
    guarded = {
        policies.GET_DETAILS: [('GET', '/v2/geo/images/{image_id}/replicas')]
    }
    for route in ALL:
        guarded.setdefault(route.rule, []).append((route.method, route.path))
    return [
        *data_api_policies.list_rules(),
        *(rule.documented(operations) for rule, operations in guarded.items()),
    ]
