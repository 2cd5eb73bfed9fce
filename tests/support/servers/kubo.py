# SPDX-License-Identifier: Apache-2.0
"""Real IPFS nodes for tests, in a private network.

Kubo is taken from ``GLANCE_GEO_IPFS``, from ``PATH``, or from where ``make
kubo`` installed it. Tests that need it are skipped if it is missing, and fail
if the configured binary does not work.
"""

import subprocess
import time
from pathlib import Path

import pytest
from geolab import ipfs, lab, planning

from glance_geo.store.ipfs.node import IPFSNode


def skip_if_unavailable():
    """Skip the test if Kubo is not installed."""
    if ipfs.binary() is None:
        pytest.skip('needs Kubo: run "make kubo", or set GLANCE_GEO_IPFS')


class Kubo:
    """A context manager that runs one IPFS node.

    :param first: an existing node whose network the new node joins
    """

    def __init__(self, directory, first=None):
        ports = planning.free_ports()
        self.directory = Path(directory)
        (self.directory / 'etc' / 'keys').mkdir(parents=True, exist_ok=True)
        self.port = next(ports)
        self.site = {
            'ipfs_api': f'/ip4/127.0.0.1/tcp/{self.port}',
            'ipfs_listen': f'/ip4/127.0.0.1/tcp/{next(ports)}',
        }
        self.first = first or self
        self.id = self.init()
        self.process = None

    @property
    def peer(self):
        return f'{self.site["ipfs_listen"]}/p2p/{self.id}'

    @property
    def secret(self):
        return (
            (self.directory / 'etc' / 'keys' / 'ipfs.auth').read_text().strip()
        )

    def init(self, *peers):
        return ipfs.init(
            lab.program('glance-geo'),
            self.directory,
            self.site,
            self.first.directory,
            peers,
        )

    def start(self):
        argv, environment = ipfs.daemon(self.directory)
        with open(self.directory / 'ipfs.log', 'ab') as log:
            self.process = subprocess.Popen(
                argv, stdout=log, stderr=log, env=environment
            )
        deadline = time.monotonic() + 60
        while not ipfs.responds(self.site['ipfs_api']):
            assert self.process.poll() is None, (
                self.directory / 'ipfs.log'
            ).read_text()
            assert time.monotonic() < deadline, 'Kubo does not start'
            time.sleep(0.05)
        return self

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def node(self, timeout=3.0, secret=None, address=None):
        return IPFSNode(
            address or f'{self.site["ipfs_api"]}/http',
            self.secret if secret is None else secret,
            timeout=timeout,
        )


def network(directory, count):
    """Start ``count`` nodes that are peers of each other."""
    nodes = []
    for number in range(count):
        nodes.append(
            Kubo(directory / f'n{number}', nodes[0] if nodes else None)
        )
    for node in nodes:
        node.init(*(other.peer for other in nodes if other is not node))
    for node in nodes:
        node.start()
    return nodes
