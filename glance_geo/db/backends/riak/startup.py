# SPDX-License-Identifier: Apache-2.0
"""Checks at startup that a Riak cluster can store the metadata.

Riak reports neither its storage backend nor whether a bucket type uses dotted
version vectors, so both are probed. A probe that fails because the cluster is
degraded proves nothing, and does not prevent the start.
"""

import contextlib
import re
import uuid
from collections.abc import Callable
from typing import Any

from glance_geo.core import errors
from glance_geo.db.backends.riak import settings
from glance_geo.db.backends.riak.address import RiakAddress
from glance_geo.db.backends.riak.nodes import RiakNode, RiakNodePool, riak
from glance_geo.db.backends.riak.terms import LOWEST, UP

# One hung node makes every index query time out, which delays the start.
_INDEX_SECONDS = 1.0


def check(cluster: RiakNodePool, address: RiakAddress) -> None:
    """Check the bucket type, the quorums and the storage backend.

    :raises ConfigurationInvalid: a setting cannot work
    :raises BackendUnavailable: no node in the URL responds
    """
    kind = address.bucket_type
    settings.check_bucket(
        kind,
        cluster.call(lambda node: node.bucket.get_properties()),
        address.quorum,
    )
    # The pool recognizes the response of a storage backend without indexes.
    _probe(cluster, _query_index, min(address.timeout, _INDEX_SECONDS))
    # Confirm a refusal: if a connection breaks, the client repeats a put, and
    # the duplicate looks like a value that was not replaced.
    if all(_probe(cluster, _lacks_dots, address.timeout) for _ in range(2)):
        raise settings.wrong_type(
            kind, 'has no dotted version vectors (dvv_enabled)'
        )


def _probe(
    cluster: RiakNodePool,
    probe: Callable[[RiakNode, int], Any],
    timeout: float,
) -> Any:
    """Run a probe at the first node that responds.

    :returns: the probe's result; None if the cluster is degraded
    """

    def attempt(node: RiakNode) -> Any:
        try:
            return probe(node, int(1000 * timeout))
        except riak.RiakError as error:
            if re.search('timeout|unsatisfied|insufficient', str(error)):
                return None  # other nodes would only add to the delay
            raise

    with contextlib.suppress(errors.BackendUnavailable):
        return cluster.call(attempt)
    return None


def _query_index(node: RiakNode, timeout_ms: int) -> None:
    node.client.get_index(
        node.bucket, UP, LOWEST, max_results=1, timeout=timeout_ms
    )


def _lacks_dots(node: RiakNode, timeout_ms: int) -> bool:
    """Return True if the bucket type has no dotted version vectors.

    Writes 1, a concurrent 2, and a 3 that replaces 1. Without dotted version
    vectors, 1 survives, and siblings accumulate until writes to a key fail.

    The key is in a bucket of its own, so an interrupted probe leaves nothing
    among the records.
    """
    bucket = node.bucket.bucket_type.bucket(f'{node.bucket.name}.probe')
    if not bucket.get_property('allow_mult'):
        return True  # as in Riak's type "default", with an adjusted bucket
    key = uuid.uuid4().hex

    def put(value: bytes, vclock: Any = None) -> Any:
        stored = riak.RiakObject(node.client, bucket, key)
        stored.vclock = vclock
        stored.content_type = 'application/octet-stream'
        stored.encoded_data = value
        return stored.store(return_body=True, timeout=timeout_ms)

    first = put(b'1')
    put(b'2')
    last = put(b'3', first.vclock)
    values = [bytes(sibling.encoded_data) for sibling in last.siblings]
    last.delete(timeout=timeout_ms)
    return b'1' in values
