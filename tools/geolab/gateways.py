# SPDX-License-Identifier: Apache-2.0
"""Port forwarders that route external traffic over the lab's links."""

import shutil
from urllib.parse import urlsplit

from geolab import processes

CENTRAL_API_PORT = 9293
"""With ``--stock``, this port at each site forwards to the last site's API."""


def check():
    """Raise ``LabError`` if socat, which gateways need, is not installed."""
    if not shutil.which('socat'):
        raise processes.LabError('socat is missing: apt-get install socat')


def _socat(source, target):
    return ['socat', '-b', '262144', f'{source},fork', target]


def _listening(port):
    return f'TCP4-LISTEN:{port},reuseaddr,nodelay,backlog=128'


def out_of_site(lab, name, port, address):
    """Forward a port in a site's namespace to an external address.

    Starts the half of the gateway outside the namespace, and returns the
    command for the half inside it.
    """
    path = lab.directory / name / 'run' / 'gateway.sock'
    processes.start(
        lab.directory,
        'gateway',
        _socat(f'UNIX-LISTEN:{path},unlink-early', f'TCP:{address},nodelay'),
        lab.directory / 'run' / 'gateway.log',
    )
    return _socat(_listening(port), f'UNIX-CONNECT:{path}')


def start_to_central_api(lab, name):
    """Forward a port of a site to the last site, which has the image data."""
    address = urlsplit(list(lab.sites.values())[-1]['endpoint']).netloc
    argv = _socat(_listening(CENTRAL_API_PORT), f'TCP:{address},nodelay')
    lab.spawn(name, 'gateway', argv)
