# SPDX-License-Identifier: Apache-2.0
"""Start Redis standalone, under Sentinel, or as a cluster."""

import contextlib

from tests.support.servers import servers

FORMS = {
    'alone': lambda: servers.RedisServer(*servers.RedisServer.DURABLE),
    'sentinel': servers.RedisUnderSentinel,
    'cluster': servers.RedisCluster,
}


@contextlib.contextmanager
def running(form):
    server = FORMS[form]()
    try:
        yield server
    finally:
        server.stop()
