# SPDX-License-Identifier: Apache-2.0
"""API handlers for sites (all users), and links and nodes (administrators)."""

from dataclasses import asdict

from glance_geo.core import errors
from glance_geo.operations import links, nodes
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import ApiError
from glance_geo.rest.schemas import (
    HERE,
    SITE,
    all_of,
    flag,
    integer,
    name,
    number,
    or_null,
    page,
    paged,
    text,
    word,
)

ROUTES = Routes()

_STATES = ('alive', 'suspect', 'down', 'unknown')
_RTT = or_null(number('Round-trip time, in milliseconds.'))
_FROM = {'from': name('Site from which round-trip times are given.')}
_SITE = all_of(
    name=SITE,
    zone=or_null(text('Zone of the site.')),
    local=flag('True for the site that served the request.'),
    state=word(
        'State of the site, as last observed by this node.',
        *_STATES,
        'leaving',
        'retired',
    ),
    rtt_ms=_RTT,
    measured=flag(
        'True if ``rtt_ms`` was measured, false if it is an estimate.'
    ),
)
_LINK = all_of(
    site=SITE,
    state=word('State of the site, as last observed by this node.', *_STATES),
    address=text('Network address of the agent.'),
    rtt_ms=_RTT,
    bytes_per_s=or_null(
        integer(
            'Throughput of recent downloads from the site, in bytes per '
            'second.'
        )
    ),
    synced_seconds_ago=or_null(
        number('Seconds since the last metadata sync with the site.')
    ),
    writes_to_send=or_null(
        integer('Number of metadata writes that the site has not confirmed.')
    ),
    writes_to_receive=or_null(
        integer(
            'Number of metadata writes that the site reported and this '
            'site has not received.'
        )
    ),
    error=or_null(
        text('Error of the last request to the site, if it failed.')
    ),
)
_NODE = all_of(
    node=text('Name of the node.'),
    state=word(
        "State of the node's agent.", 'leader', 'running', 'down', 'unknown'
    ),
    address=or_null(text('Network address of the agent.')),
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


def unknown_site_error(status: int, site: str) -> ApiError:
    """Create the HTTP error, with the given status, for an unknown site
    name.
    """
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
        raise unknown_site_error(400, origin)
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
        raise unknown_site_error(404, call.path_argument)
    return by_name[call.path_argument]


@ROUTES.add('GET /links', policies.GET_LINKS, page('links', _LINK), paged())
def list_links(call: Call) -> Document:
    """List this node's links to other sites, with their replication backlog.

    The write counts are null for sites that sync metadata only through other
    sites, and if the metadata backend does its own replication.
    """
    return call.page(
        'links', map(asdict, links.list_links(call.site.agent)), 'site'
    )


@ROUTES.add('GET /nodes', policies.GET_LINKS, page('nodes', _NODE), paged())
def list_nodes(call: Call) -> Document:
    """List the nodes of this site, with their state and address."""
    statuses = nodes.list_nodes(call.site.agent)
    return call.page('nodes', map(asdict, statuses), 'node')
