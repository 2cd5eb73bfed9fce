# SPDX-License-Identifier: Apache-2.0
"""The start command and readiness check of each service of a site."""

import http.client
import socket
import typing
from collections.abc import Callable
from urllib.parse import urlsplit

from geolab import ipfs, isolation, keystone
from geolab.processes import program

APPLICATION = 'glance.common.wsgi_app:init_app()'
"""The factory behind ``glance.wsgi.api``, a module that Glance 30.0 lacks."""


class Service(typing.NamedTuple):
    argv: list[str]
    environment: dict[str, str]
    responds: Callable[[], bool]


def api_responds(site):
    """Return whether the glance-api of a site of ``sites.json`` is up."""
    address = urlsplit(site['endpoint']).netloc
    try:
        connection = http.client.HTTPConnection(address, timeout=2)
        connection.request('GET', '/healthcheck')
        # A node that cannot write is up, but fails its health check.
        return connection.getresponse().status in (200, 503)
    except OSError:
        return False


def _api(lab, name):
    site = lab.sites[name]
    argv = [
        program('gunicorn', lab.code.get(name)),
        *('-w', str(lab.workers), '--threads', str(lab.threads)),
        *('-b', urlsplit(site['endpoint']).netloc),
        # When dozens of workers start at once, each can take minutes.
        *('--timeout', '600', '--graceful-timeout', '3'),
        *('--log-level', 'warning', APPLICATION),
    ]
    return Service(argv, lab.environment(name), lambda: api_responds(site))


def _agent(lab, name):
    directory = lab.directory / name

    def responds():
        # The agent binds this socket last, when it already serves its peers.
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as probe:
            return not probe.connect_ex(str(directory / 'run/agent.sock.hint'))

    argv = [
        program('glance-geo-agent', lab.code.get(name)),
        *('--config-file', str(directory / 'etc' / 'glance-api.conf')),
    ]
    return Service(argv, lab.environment(name), responds)


def _ipfs(lab, name):
    argv, environment = ipfs.daemon(lab.directory / name)
    return Service(
        argv,
        {**isolation.environment(), **environment},
        lambda: ipfs.responds(lab.sites[name]['ipfs_api']),
    )


def _keystone(lab, name):
    argv, environment = keystone.command(lab, name)
    return Service(
        argv, environment, lambda: keystone.responds(lab.sites[name])
    )


BY_ROLE = {
    'glance-api': _api,
    'agent': _agent,
    ipfs.ROLE: _ipfs,
    keystone.ROLE: _keystone,
}
