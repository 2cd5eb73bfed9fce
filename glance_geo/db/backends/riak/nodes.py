# SPDX-License-Identifier: Apache-2.0
"""Distributes requests over Riak nodes in round-robin order, with failover."""

import concurrent.futures
import itertools
import logging
import time
from collections.abc import Callable, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.db.backends.riak import (
    client_import,
    connection,
    security,
    settings,
)

riak = client_import.load()
INCIDENTS = logs.Incidents(logging.getLogger(__name__))

CONCURRENCY = 16
"""Maximum number of parallel requests in a batch operation."""
_FIRST_BACKOFF = 5.0
_MAX_BACKOFF = 60.0
_LISTS_SECONDS = 5.0


class RiakNode:
    """The client and failure state of one Riak node.

    Each node has its own client, so that a request never waits for a different
    node.
    """

    def __init__(
        self,
        host: str,
        port: int,
        timeout: float,
        kind: str,
        bucket: str,
        login: security.Login | None,
    ):
        self.name = f'{host}:{port}'
        self.client = riak.RiakClient(
            protocol='pbc',
            nodes=[{'host': host, 'pb_port': port}],
            transport_options={'timeout': timeout},
        )
        if login:
            connection.secure(self.client, login, timeout)
        self.bucket = self.client.bucket_type(kind).bucket(bucket)
        self.bad_until = 0.0
        self._failures = 0

    def record_failure(self, error: Exception) -> None:
        """Record a failed request, and avoid this node with exponential
        backoff.

        An error response from Riak is ignored, because it shows that the node
        itself is running.
        """
        if isinstance(error, riak.RiakError):
            return
        if isinstance(error, security.TLSRejected):
            # Other nodes serve the request, so the fault would go unnoticed.
            INCIDENTS.failed(f'TLS with Riak node {self.name}', error)
        self._failures += 1
        self.bad_until = time.monotonic() + min(
            _FIRST_BACKOFF * 2 ** (self._failures - 1), _MAX_BACKOFF
        )

    def record_success(self) -> None:
        """Record a successful request, which resets the backoff."""
        if self._failures:
            INCIDENTS.succeeded(f'TLS with Riak node {self.name}')
        self._failures = 0


class RiakNodePool:
    """One process's connections to a Riak cluster, with failover between
    nodes.

    :ivar no_lists_until: monotonic time until which index queries fail
        immediately
    """

    def __init__(
        self,
        hosts: Sequence[tuple[str, int]],
        timeout: float,
        kind: str,
        bucket: str,
        login: security.Login | None = None,
    ):
        # Use a longer timeout than the server, so that its error message
        # arrives.
        self.nodes = [
            RiakNode(host, port, timeout * 4 / 3, kind, bucket, login)
            for host, port in hosts
        ]
        self._kind = kind
        self._turn = itertools.count()
        self.no_lists_until = 0.0
        self._scan_error = ''
        self.pool = concurrent.futures.ThreadPoolExecutor(
            CONCURRENCY, thread_name_prefix='riak'
        )

    def _order(self) -> list[RiakNode]:
        """Return the nodes in round-robin order, with recently failed nodes
        last.
        """
        first = next(self._turn) % len(self.nodes)
        nodes = self.nodes[first:] + self.nodes[:first]
        now = time.monotonic()
        return sorted(nodes, key=lambda node: node.bad_until > now)

    def call(self, call: Callable[[RiakNode], Any], at_most: int = 0) -> Any:
        """Call ``call`` with one node after another, and return the first
        result.

        Puts are also safe to retry: a duplicate creates at worst an identical
        sibling, which is merged.

        :param at_most: maximum number of nodes to try; 0 for all
        :raises BackendUnavailable: every attempt failed
        :raises BackendRefused: TLS, the login or a permission is misconfigured
        :raises ConfigurationInvalid: every attempt failed, and a response
            proves that a setting is wrong
        """
        failures: dict[RiakNode, Exception] = {}
        for node in self._order():
            try:
                with node.client.retry_count(1):
                    result = call(node)
                node.record_success()
                return result
            except security.TLSRejected as error:
                failures[node] = error  # each node has its own certificate
            except errors.GeoError:
                raise
            # the Riak client raises arbitrary exceptions
            except Exception as error:
                if refusal := security.refusal(str(error)):
                    raise refusal from error
                failures[node] = error
            node.record_failure(failures[node])
            if len(failures) == at_most:
                break
        if all(
            isinstance(failure, security.TLSRejected)
            for failure in failures.values()
        ):
            raise failures[node]
        message = 'Riak: ' + '; '.join(
            f'{node.name}: {failure or type(failure)}'
            for node, failure in failures.items()
        )
        invalid = settings.diagnose(self._kind, message)
        raise invalid or errors.BackendUnavailable(message)

    def scan(self, call: Callable[[RiakNode], Any]) -> Any:
        """Run a query that involves all Riak nodes, such as an index scan.

        One hung node blocks every such query until the cluster marks it as
        down. Therefore only two nodes are tried, and after a failure further
        scans fail immediately for 5 seconds.

        :raises BackendUnavailable: this scan or a recent one failed
        """
        if time.monotonic() < self.no_lists_until:
            raise errors.BackendUnavailable(self._scan_error)
        try:
            return self.call(call, 2)
        except errors.BackendUnavailable as error:
            self._scan_error = (
                'list queries are unavailable because a Riak node does not '
                f'respond: {error}'
            )
            self.no_lists_until = time.monotonic() + _LISTS_SECONDS
            raise errors.BackendUnavailable(self._scan_error) from error

    def close(self) -> None:
        """Stop the thread pool and close the connections to all nodes."""
        self.pool.shutdown(wait=False)
        for node in self.nodes:
            node.client.close()
