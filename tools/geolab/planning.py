# SPDX-License-Identifier: Apache-2.0
"""Assign addresses and ports to a lab's sites and links."""

import dataclasses
import os
import random
import socket

from geolab.links_relay import RelayLinks
from geolab.links_wan import WanLinks, parse

_REDIS_PORT = 6379
_COCKROACH_PORTS = 26257, 8080
_AGENT_PORT = 9494
_API_PORT = 9292
# Kubo's default port for its API.
_IPFS_PORT = 5001
# Kubo's default port for its peers.
_SWARM_PORT = 4001

PORTS = range(20000, 32000)
"""Below the kernel's ephemeral port range, so that an outgoing connection
cannot take the port of a stopped process.
"""
PORTS_VARIABLE = 'GLANCE_GEO_LAB_PORTS'
"""Restricts the ports to ``first-last``, for labs that run concurrently."""
_allocated_ports: set[int] = set()


def free_ports():
    """Yield ports that are free now, each once in this process."""
    first, last = map(
        int,
        os.environ.get(PORTS_VARIABLE, f'{PORTS[0]}-{PORTS[-1]}').split('-'),
    )
    for port in random.sample(range(first, last + 1), last + 1 - first):
        if port in _allocated_ports:  # its owner may be stopped
            continue
        with socket.socket() as probe:
            try:
                probe.bind(('127.0.0.1', port))
            except OSError:
                continue
        _allocated_ports.add(port)
        yield port


def relay(names):
    """Return a plan of sites on loopback."""
    ports = free_ports()
    sites = {
        name: {
            'agent_port': next(ports),
            'api_port': next(ports),
            'redis_port': next(ports),
            'cockroach_ports': (next(ports), next(ports)),
            'swarm_port': next(ports),
        }
        for name in names
    }
    routes = RelayLinks.plan(sites, ports, 'agent_port')
    swarm = RelayLinks.plan(sites, ports, 'swarm_port')
    for name, site in sites.items():
        site['endpoint'] = f'http://127.0.0.1:{site["api_port"]}'
        site['listen'] = f'127.0.0.1:{site["agent_port"]}'
        site['addresses'] = ['127.0.0.1']
        site['peers'] = {
            to: ('127.0.0.1', port)
            for source, to, port, _ in routes
            if source == name
        }
        site['ipfs_api'] = f'/ip4/127.0.0.1/tcp/{next(ports)}'
        site['ipfs_listen'] = f'/ip4/127.0.0.1/tcp/{site["swarm_port"]}'
        site['ipfs_peers'] = {
            to: f'/ip4/127.0.0.1/tcp/{port}'
            for source, to, port, _ in swarm
            if source == name
        }
    return {
        'sites': sites,
        'links': {'kind': 'relay', 'routes': routes + swarm},
    }


def joining_site(core, address):
    """Return the plan of a site that joins a loopback lab.

    The site connects to the others directly, so its links cannot be cut.

    :param core: the site to list in ``peers``
    :param address: ``host:port`` of that site's agent
    """
    ports = free_ports()
    return {
        'endpoint': f'http://127.0.0.1:{next(ports)}',
        'listen': f'127.0.0.1:{next(ports)}',
        'redis_port': next(ports),
        'addresses': ['127.0.0.1'],
        'peers': {core: address.split(':')},
        'ipfs_api': None,
    }


def wan(directory, names, shape):
    """Return a plan of sites in namespaces, with links of one shape."""
    plan = WanLinks.plan(directory, names)
    parsed, algorithm = parse(shape)
    plan.update(kind='wan', shape=dataclasses.asdict(parsed), cc=algorithm)
    links = WanLinks(directory, plan)
    sites = {}
    for name in names:
        address = plan['sites'][name]['address']
        site_links = [
            link
            for link, link_plan in plan['links'].items()
            if name in link_plan['ends']
        ]
        others = {
            link: next(s for s in plan['links'][link]['ends'] if s != name)
            for link in site_links
        }
        sites[name] = {
            'endpoint': f'http://{address}:{_API_PORT}',
            'listen': f'0.0.0.0:{_AGENT_PORT}',
            'redis_port': _REDIS_PORT,
            'cockroach_ports': _COCKROACH_PORTS,
            'ipfs_api': f'/ip4/{address}/tcp/{_IPFS_PORT}',
            'ipfs_listen': f'/ip4/0.0.0.0/tcp/{_SWARM_PORT}',
            'ipfs_peers': {
                other: f'/ip4/{links.address(link, other)}/tcp/{_SWARM_PORT}'
                for link, other in others.items()
            },
            'addresses': [address]
            + [links.address(link, name) for link in site_links],
            'peers': {
                other: (links.address(link, other), _AGENT_PORT)
                for link, other in others.items()
            },
        }
    return {'sites': sites, 'links': plan}


def hosts(addresses):
    """Return a plan of sites on dedicated machines, given {site: address}."""
    sites = {
        name: {
            'endpoint': f'http://{address}:{_API_PORT}',
            'listen': f'{address}:{_AGENT_PORT}',
            'redis_port': _REDIS_PORT,
            'ipfs_api': None,
            'addresses': [address],
            'peers': {
                other: (peer_address, _AGENT_PORT)
                for other, peer_address in addresses.items()
                if other != name
            },
        }
        for name, address in addresses.items()
    }
    return {'sites': sites, 'links': {'kind': 'hosts'}}


def of(directory, names, shape, addresses):
    """Return a plan for dedicated hosts, WAN namespaces or loopback."""
    if addresses:
        return hosts(addresses)
    return relay(names) if shape is None else wan(directory, names, shape)
