# SPDX-License-Identifier: Apache-2.0
"""Parses the URL of a Riak cluster."""

from typing import Any, NamedTuple

from glance_geo.db.backends import server_url
from glance_geo.db.backends.riak import security, settings

#: Reads and writes require a majority of a key's primary nodes. Fallback nodes
#: do not have the earlier data, so they would report keys as missing.
_QUORUM = {
    'r': 'quorum',
    'pr': 'quorum',
    'w': 'quorum',
    'dw': 'quorum',
    'pw': 'quorum',
}


class RiakAddress(NamedTuple):
    """The nodes, bucket and request options of a parsed Riak URL.

    :ivar hosts: (host, port) of each node
    :ivar timeout: request timeout in seconds
    :ivar quorum: Riak's ``r``, ``pr``, ``w``, ``dw`` and ``pw`` parameters
    :ivar login: the TLS settings and credentials; None for plain connections
    """

    hosts: list[tuple[str, int]]
    bucket: str
    bucket_type: str
    timeout: float
    quorum: dict[str, Any]
    login: security.Login | None = None


def parse(url: str) -> RiakAddress:
    """Parse
    ``riak://[user[:password]@]host[:8087],host.../[bucket][?options]``.

    :raises ConfigurationInvalid: the URL is invalid
    """
    parts = server_url.parse(
        url, 8087, ('type', 'timeout', *_QUORUM, *security.OPTIONS)
    )
    options = parts.options
    quorum = _QUORUM | {
        name: settings.parse_quorum(name, text)
        for name, text in options.items()
        if name in _QUORUM
    }
    return RiakAddress(
        list(parts.hosts),
        parts.path.strip('/') or 'glance_geo',
        options.get('type', 'glance_geo'),
        server_url.parse_timeout(options.get('timeout', '3')),
        quorum,
        security.login_of(parts),
    )
