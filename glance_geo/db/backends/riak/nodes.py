# SPDX-License-Identifier: Apache-2.0
"""The nodes of a Riak cluster: called in turn, past those that fail."""

import concurrent.futures
import itertools
import time
from collections.abc import Callable, Sequence
from typing import Any

from glance_geo.core import errors
from glance_geo.db.backends.riak import client_import

try:
    riak = client_import.load()
except ImportError as error:
    raise ImportError(
        f'the riak client is missing ({error}); install glance_geo[riak]'
    ) from error

CONCURRENCY = 16
"""Calls to one node at a time."""
_BAD_SECONDS = 5.0
_WORST_SECONDS = 60.0
_LISTS_SECONDS = 5.0
_MAKE_TYPE = (
    """riak admin bucket-type create glance_geo """
    """'{"props":{"allow_mult":true,"dvv_enabled":true,"n_val":3}}' && """
    """riak admin bucket-type activate glance_geo"""
)


def wrong_type(kind: str, why: str) -> errors.ConfigurationInvalid:
    """Return the error of a bucket's type that does not do."""
    return errors.ConfigurationInvalid(
        f"metadata_backend: Riak's bucket type {kind!r} {why}. Make one "
        f'that does, and name it as type=…: {_MAKE_TYPE}'
    )


class Node:
    """One node, with a client of its own, so that a call never waits for
    another node than the one that it was sent to."""

    def __init__(
        self, host: str, port: int, timeout: float, kind: str, bucket: str
    ):
        self.name = f'{host}:{port}'
        self.client = riak.RiakClient(
            protocol='pbc',
            nodes=[{'host': host, 'pb_port': port}],
            transport_options={'timeout': timeout},
        )
        self.bucket = self.client.bucket_type(kind).bucket(bucket)
        self.bad_until = 0.0
        self._failures = 0

    def failed(self, error: Exception) -> None:
        """Note that a call failed: avoid the node for a while, longer each
        time. One that answers, if with an error, has others' troubles."""
        if isinstance(error, riak.RiakError):
            return
        self._failures += 1
        self.bad_until = time.monotonic() + min(
            _BAD_SECONDS * 2 ** (self._failures - 1), _WORST_SECONDS
        )

    def answered(self) -> None:
        self._failures = 0


class Cluster:
    """One process's clients and threads, and who of the nodes answers.

    :ivar no_lists_until: by the monotonic clock; lists are refused until then
    """

    def __init__(
        self,
        hosts: Sequence[tuple[str, int]],
        timeout: float,
        kind: str,
        bucket: str,
    ):
        # The server gives up first, and says why.
        self.nodes = [
            Node(host, port, timeout * 4 / 3, kind, bucket)
            for host, port in hosts
        ]
        self._kind = kind
        self._turn = itertools.count()
        self.no_lists_until = 0.0
        self._why_no_lists = ''
        self.pool = concurrent.futures.ThreadPoolExecutor(
            CONCURRENCY, thread_name_prefix='riak'
        )

    def _order(self) -> list[Node]:
        """Return the nodes to try: in turn, those that failed lately last."""
        first = next(self._turn) % len(self.nodes)
        nodes = self.nodes[first:] + self.nodes[:first]
        now = time.monotonic()
        return sorted(nodes, key=lambda node: node.bad_until > now)

    def call(self, call: Callable[[Node], Any], at_most: int = 0) -> Any:
        """Make a call at one node, then at others until one answers.

        :param at_most: how many nodes to try; 0: all

        Puts too: the same value with the same causal context twice is one
        sibling more at worst, equal to the first, and merged with it.

        :raises EngineUnavailable: none answered
        :raises ConfigurationInvalid: the bucket's type does not exist
        """
        failures = []
        for node in self._order():
            try:
                with node.client.retry_count(1):
                    found = call(node)
                node.answered()
                return found
            except errors.GeoError:
                raise
            except Exception as error:  # its client raises all kinds
                if b'No bucket-type named' in str(error).encode():
                    raise wrong_type(self._kind, 'does not exist') from error
                node.failed(error)
                failures.append(f'{node.name}: {error or type(error)}')
                if len(failures) == at_most:
                    break
        raise errors.BackendUnavailable('Riak: ' + '; '.join(failures))

    def scan(self, call: Callable[[Node], Any]) -> Any:
        """Ask for what all nodes together know: an index, or all keys.

        One node that hangs holds up each such call, whichever node is asked,
        until the others take it for down. So two are asked, and who comes
        within the next seconds is told at once.

        :raises EngineUnavailable: neither answered, now or just before
        """
        if time.monotonic() < self.no_lists_until:
            raise errors.BackendUnavailable(self._why_no_lists)
        try:
            return self.call(call, 2)
        except errors.BackendUnavailable as error:
            self._why_no_lists = (
                f'lists wait for a node that does not answer: {error}'
            )
            self.no_lists_until = time.monotonic() + _LISTS_SECONDS
            raise errors.BackendUnavailable(self._why_no_lists) from error

    def close(self) -> None:
        self.pool.shutdown(wait=False)
        for node in self.nodes:
            node.client.close()
