# SPDX-License-Identifier: Apache-2.0
"""API handlers that list and show sites."""

from dataclasses import asdict

from glance_geo.core import errors
from glance_geo.operations import links
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import ApiError
from glance_geo.rest.schemas import (
    HERE,
    SITE,
    all_of,
    flag,
    name,
    number,
    or_null,
    page,
    paged,
    text,
    word,
)

ROUTES = Routes()

_FROM = {'from': name('Site from which round-trip times are given.')}
_SITE = all_of(
    name=SITE,
    zone=or_null(text('Zone of the site.')),
    local=flag('True for the site that served the request.'),
    state=word(
        'State of the site, as last observed by this node.',
        *('alive', 'suspect', 'down', 'unknown'),
        'leaving',
        'retired',
    ),
    rtt_ms=or_null(number('Round-trip time, in milliseconds.')),
    measured=flag(
        'True if ``rtt_ms`` was measured, false if it is an estimate.'
    ),
)


def _sites(call: Call, origin: str) -> dict[str, Document]:
    site = call.site
    try:
        site_links = links.list_links(site.agent, backlog=False)
    except errors.Unreachable:
        site_links = []  # names and zones are available without the agent
    summaries = links.list_sites(
        site.records, site_links, site.name, site.known, origin
    )
    return {summary.name: asdict(summary) for summary in summaries}


def _make_unknown_site_error(status: int, site: str) -> ApiError:
    return ApiError(
        status,
        f'There is no site {site}. GET /v2/geo/sites lists the valid names.',
    )


@ROUTES.add(
    'GET /sites',
    policies.GET_SITES,
    page('sites', _SITE, site=HERE, **_FROM),
    paged(**_FROM),
)
def list_sites(call: Call) -> Document:
    """List sites with their zone, state and round-trip time.

    Round-trip times are measured from the site that serves the request, unless
    ``from`` names another site. Times between two other sites are estimates.
    They are null in a cloud so small that every site measures all others
    directly; in that case, send the request to one of the two sites.
    """
    origin = call.query.get('from', call.site.name)
    by_name = _sites(call, origin)
    if origin not in by_name:
        raise _make_unknown_site_error(400, origin)
    return {
        'site': call.site.name,
        'from': origin,
        **call.page('sites', by_name.values(), 'name'),
    }


@ROUTES.add('GET /sites/{name}', policies.GET_SITES, _SITE)
def show_site(call: Call) -> Document:
    """Show the zone, state and round-trip time of one site."""
    by_name = _sites(call, call.site.name)
    if call.path_argument not in by_name:
        raise _make_unknown_site_error(404, call.path_argument)
    return by_name[call.path_argument]
