# SPDX-License-Identifier: Apache-2.0
"""Distributes requests over Riak nodes in round-robin order, with failover."""

import concurrent.futures
import itertools
import logging
import re
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any

from glance_geo import logs
from glance_geo.core import errors
from glance_geo.core.user_messages import describe_record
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
# A scan that takes longer than this is taken to wait for a hung node.
_HANGING_SECONDS = 1.0
_SKIPPED_SECONDS = 15.0
# The client passes on the text of Riak's own timeout, or of the socket's.
_TIMEOUT = re.compile("'timeout'|timed out")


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
            _FIRST_BACKOFF * 2 ** min(self._failures - 1, 10), _MAX_BACKOFF
        )

    def record_success(self) -> None:
        """Record a successful request, which resets the backoff."""
        if self._failures:
            INCIDENTS.succeeded(f'TLS with Riak node {self.name}')
        self._failures = 0


class RiakNodePool:
    """One process's connections to a Riak cluster, with failover between
    nodes.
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
        self._lock = threading.Lock()
        # The error of the last scan, or '' if that scan succeeded.
        self._scan_error = ''
        self._scan_starts: list[float] = []
        self._skipped_until: dict[str, float] = {}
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

    def read_optional(self, key: str, call: Callable[[RiakNode], Any]) -> Any:
        """Read a key without which the caller can continue.

        Only two nodes are tried. After a timeout the key is skipped for 15
        seconds, so that not every request waits for the same hung replicas.

        :raises BackendUnavailable: this read failed, or a recent one timed out
        """
        if time.monotonic() < self._skipped_until.get(key, 0.0):
            raise errors.BackendUnavailable(
                f'Riak: a recent read of {describe_record(key)} timed out'
            )
        try:
            return self.call(call, 2)
        except errors.BackendUnavailable as error:
            # The duration is no evidence: a slow connection can precede an
            # immediate refusal, after which another quorum would succeed.
            if _TIMEOUT.search(str(error)):
                now = time.monotonic()
                with self._lock:
                    self._skipped_until = {
                        other: until
                        for other, until in self._skipped_until.items()
                        if until > now
                    } | {key: now + _SKIPPED_SECONDS}
            raise

    def scan(self, call: Callable[[RiakNode], Any]) -> Any:
        """Run a query that involves all Riak nodes, such as an index scan.

        One hung node blocks every such query until the cluster marks it as
        down, so only two nodes are tried. A failure alone does not affect
        other scans. They fail immediately only while a scan that follows the
        failure hangs too, so that scans cannot occupy all request threads.

        :raises BackendUnavailable: this scan failed, or scans are hanging
        """
        started = time.monotonic()
        with self._lock:
            oldest = min(self._scan_starts, default=None)
            if (
                self._scan_error
                and oldest is not None
                and started - oldest >= _HANGING_SECONDS
            ):
                raise errors.BackendUnavailable(self._scan_error)
            self._scan_starts.append(started)
        try:
            result = self.call(call, 2)
        except errors.BackendUnavailable as error:
            self._scan_error = message = (
                'list queries are unavailable because a Riak node does not '
                f'respond: {error}'
            )
            raise errors.BackendUnavailable(message) from error
        finally:
            with self._lock:
                self._scan_starts.remove(started)
        self._scan_error = ''
        return result

    def close(self) -> None:
        """Stop the thread pool and close the connections to all nodes."""
        self.pool.shutdown(wait=False)
        for node in self.nodes:
            node.client.close()
