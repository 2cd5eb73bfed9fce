# SPDX-License-Identifier: Apache-2.0
"""Runs agents in threads of the test's process, with real sockets and TLS."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from glance_geo.assembly import agent as assembly
from glance_geo.replication import agent
from tests.support.cloud import environment, programs
from tests.support.servers import servers


class _Link:
    """A transport whose connections are refused while its link is cut."""

    def __init__(self, transport, is_cut):
        self._transport, self._is_cut = transport, is_cut
        self.close = transport.close

    def post(self, address, route, body):
        if self._is_cut(address):
            raise ConnectionRefusedError('the link is cut')
        return self._transport.post(address, route, body)


class RealTime(environment.Environment):
    """For tests of TLS, of the HTTP servers and of real disks."""

    monotonic = staticmethod(time.monotonic)
    sleep = staticmethod(time.sleep)
    new_port = staticmethod(servers.free_port)

    def __enter__(self):
        sites = {}
        serve_peers, connect = agent.serve_peers, assembly.https_transport

        def serve(application, *arguments):
            node = programs.current().node
            sites[node.address] = node.site
            return serve_peers(
                environment.observed(node, application), *arguments
            )

        def transport(conf, credentials):
            site = credentials.certificate.site
            return _Link(
                connect(conf, credentials),
                lambda address: (site, sites.get(address)) in self.cuts,
            )

        self.patch(agent, 'serve_peers', serve)
        self.patch(assembly, 'https_transport', transport)
        self.background = self.enter_context(ThreadPoolExecutor(32)).submit
        return super().__enter__()

    def new_process(self, node):
        return None

    def call(self, program, work):
        return work()

    def poll_delays(self):
        return itertools.repeat(0.02)

    def kill(self, node):
        """Stop a node's agent. Threads cannot be killed."""
        node.stop()

    shut_down = kill
