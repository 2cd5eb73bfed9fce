# SPDX-License-Identifier: Apache-2.0
"""Run an IPFS node (Kubo) for each site, in a private IPFS network."""

import http.client
import json
import os
import shutil
from pathlib import Path

from geolab import processes
from geolab.processes import LabError

ROLE = 'ipfs'
_INSTALLED = Path(__file__).resolve().parents[2] / '.cache/kubo/bin/ipfs'


def binary():
    """Return the path of Kubo's program, or None."""
    configured = os.environ.get('GLANCE_GEO_IPFS')
    if configured:
        return configured
    return shutil.which('ipfs') or (
        str(_INSTALLED) if _INSTALLED.exists() else None
    )


def require_binary():
    """Return the path of Kubo's program.

    :raises LabError: Kubo is not installed
    """
    path = binary()
    if path is None:
        raise LabError(
            '--ipfs needs Kubo: run "make kubo", or set GLANCE_GEO_IPFS to '
            'the path of the ipfs program'
        )
    return path


def init(command, directory, site, first, peers=()):
    """Create a site's IPFS node or update its peers; return its peer ID.

    :param command: path of ``glance-geo``
    :param site: a mapping with the multiaddrs ``ipfs_api`` and ``ipfs_listen``
    :param first: directory of the site that generates the swarm key
    :param peers: multiaddrs of the other sites' nodes, including their IDs
    """
    repo = directory / 'ipfs'
    key = (
        ['--new-swarm-key']
        if directory == first
        else ['--swarm-key', str(first / 'ipfs' / 'swarm.key')]
    )
    if (repo / 'swarm.key').exists():
        key = []
    argv = [
        command,
        'ipfs',
        'init',
        '--repo',
        str(repo),
        *key,
        '--api',
        site['ipfs_api'],
        '--listen',
        site['ipfs_listen'],
        # Announce no addresses, so that peers cannot bypass the lab's links.
        '--announce',
        'none',
        '--ipfs',
        require_binary(),
        '--auth-file',
        str(directory / 'etc' / 'keys' / 'ipfs.auth'),
        *(word for peer in peers for word in ('--peer', peer)),
        '-f',
        'json',
    ]
    result = processes.run(argv)
    if result.returncode:
        raise LabError(f'{" ".join(argv)}: {result.stderr.strip()}')
    return json.loads(result.stdout)['peer_id']


def daemon(directory):
    """Return (argv, environment) of a site's node."""
    return [require_binary(), 'daemon', '--enable-gc'], {
        'IPFS_PATH': str(directory / 'ipfs'),
        'LIBP2P_FORCE_PNET': '1',
        'IPFS_TELEMETRY': 'off',
    }


def responds(api):
    """Return whether the RPC API at a multiaddr responds (200 or 403)."""
    _, _, host, _, port = api.split('/')
    try:
        connection = http.client.HTTPConnection(host, int(port), timeout=2)
        connection.request('POST', '/api/v0/id')
        return connection.getresponse().status in (200, 403)
    except OSError:
        return False
