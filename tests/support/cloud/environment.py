# SPDX-License-Identifier: Apache-2.0
"""What the simulated and the real-time environment have in common."""

import collections
import contextlib
import time
import weakref
from unittest import mock

import webob

from glance_geo.assembly import glance
from glance_geo.core.interfaces.backend import Trait
from glance_geo.db.backends import memory
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.cloud import programs


class SharedMemoryBackend(memory.MemoryBackend):
    """Takes the place of the Redis server of a site with several nodes."""

    traits = memory.MemoryBackend.traits | {Trait.SHARED, Trait.DURABLE}
    data_location = 'memory'

    def wait(self, number, timeout):
        # Polling works in simulated time too.
        deadline = time.monotonic() + timeout
        while self.last_number() <= number and time.monotonic() < deadline:
            time.sleep(0.1)
        return self.last_number()


class Environment(contextlib.ExitStack):
    """Replaces the parts of the operating system that nodes cannot share.

    The replacements are in effect within a ``with`` block.
    """

    def __init__(self):
        super().__init__()
        self.cuts = set()

    def __enter__(self):
        backends = collections.defaultdict(SharedMemoryBackend)
        self.patch(memory, 'open_backend', lambda url, **_: backends[url])
        self.patch(glance, 'PROCESS', programs.ByProgram())
        self._close_stores_at_exit()
        return super().__enter__()

    def _close_stores_at_exit(self):
        """Programs leave their chunk stores open, since their process ends."""
        stores, open_store = weakref.WeakSet(), ChunkStore.__init__

        def track(store, *arguments, **options):
            open_store(store, *arguments, **options)
            stores.add(store)

        self.patch(ChunkStore, '__init__', track)
        self.callback(lambda: [store.close() for store in list(stores)])

    def patch(self, owner, name, value):
        self.enter_context(mock.patch.object(owner, name, value))


def observed(node, application):
    """Wrap a node's peer server, for ``Node.requests`` and ``Node.tamper``."""

    def serve(environ, start_response):
        path = environ['PATH_INFO']
        node.requests.append(path)
        rewrite = node.tamper.get(path)
        if rewrite is None:
            return application(environ, start_response)
        response = webob.Request(environ).get_response(application)
        if response.status_int == 200:
            response.body = rewrite(response.body)
        return response(environ, start_response)

    return serve
