# SPDX-License-Identifier: Apache-2.0
"""Ports of a site that lead elsewhere, so that traffic which begins or ends
outside the lab crosses its links."""

import shutil
from urllib.parse import urlsplit

from geolab import processes

CENTRAL_API_PORT = 9293
"""At each site of a stock Glance: the API of the last site, over the link."""


def check():
    """:raises LabError: this machine can't run gateways"""
    if not shutil.which('socat'):
        raise processes.LabError('socat is missing: apt-get install socat')


def _socat(source, target):
    return ['socat', '-b', '262144', f'{source},fork', target]


def _listening(port):
    return f'TCP4-LISTEN:{port},reuseaddr,nodelay,backlog=128'


def out_of_site(lab, name, port, address):
    """Start the half of a gateway that is outside a site's namespace; return
    the command of the half inside."""
    path = lab.folder / name / 'run' / 'gateway.sock'
    processes.start(
        lab.folder,
        'gateway',
        _socat(f'UNIX-LISTEN:{path},unlink-early', f'TCP:{address},nodelay'),
        lab.folder / 'run' / 'gateway.log',
    )
    return _socat(_listening(port), f'UNIX-CONNECT:{path}')


def start_to_central_api(lab, name):
    """Let a site's users reach the last site, which has the bits."""
    address = urlsplit(list(lab.sites.values())[-1]['endpoint']).netloc
    argv = _socat(_listening(CENTRAL_API_PORT), f'TCP:{address},nodelay')
    lab.spawn(name, 'gateway', argv)
