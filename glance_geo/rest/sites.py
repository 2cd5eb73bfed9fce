# SPDX-License-Identifier: Apache-2.0
"""Sites, for all users; links and nodes, for administrators."""

from dataclasses import asdict

from glance_geo.core import errors
from glance_geo.operations import links, nodes
from glance_geo.rest import policies
from glance_geo.rest.calls import Call, Document, Routes
from glance_geo.rest.errors import Refused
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
        reached = links.list_links(site.agent, backlog=False)
    except errors.Unreachable:
        reached = []  # names and zones are known without an agent
    found = links.list_sites(
        site.records, reached, site.name, site.known, origin
    )
    return {each.name: asdict(each) for each in found}


def unknown(status: int, site: str) -> Refused:
    """Return the answer to who names a site that there is not."""
    return Refused(
        status, f'There is no site {site}. GET /v2/geo/sites lists them.'
    )


@ROUTES.add(
    'GET /sites',
    policies.GET_SITES,
    page('sites', _SITE, site=HERE, **_FROM),
    paged(**_FROM),
)
def list_sites(call: Call) -> Document:
    """List sites.

    Round trips count from the site that answers, unless ``from`` names
    another. Between two other sites they are estimates, and null in clouds so
    small that each site measures all: ask one of the two then.
    """
    origin = call.query.get('from', call.site.name)
    found = _sites(call, origin)
    if origin not in found:
        raise unknown(400, origin)
    return {
        'site': call.site.name,
        'from': origin,
        **call.page('sites', found.values(), 'name'),
    }


@ROUTES.add('GET /sites/{name}', policies.GET_SITES, _SITE)
def show_site(call: Call) -> Document:
    """Show a site."""
    found = _sites(call, call.site.name)
    if call.named not in found:
        raise unknown(404, call.named)
    return found[call.named]


@ROUTES.add('GET /links', policies.GET_LINKS, page('links', _LINK), paged())
def list_links(call: Call) -> Document:
    """List the links of this node.

    The counts of writes are null for sites that exchange metadata through
    others, and where the metadata engine replicates by itself.
    """
    return call.page(
        'links', map(asdict, links.list_links(call.site.agent)), 'site'
    )


@ROUTES.add('GET /nodes', policies.GET_LINKS, page('nodes', _NODE), paged())
def list_nodes(call: Call) -> Document:
    """List the nodes of this site."""
    found = nodes.list_nodes(call.site.agent)
    return call.page('nodes', map(asdict, found), 'node')
