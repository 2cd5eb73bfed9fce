# SPDX-License-Identifier: Apache-2.0
"""Parses the URL of a Riak cluster."""

from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

from glance_geo.core import errors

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
    """

    hosts: list[tuple[str, int]]
    bucket: str
    bucket_type: str
    timeout: float
    quorum: dict[str, Any]


def _invalid(text: str) -> errors.ConfigurationInvalid:
    return errors.ConfigurationInvalid(f'metadata_backend: {text}')


def parse(url: str) -> RiakAddress:
    """Parse
    ``riak://host[:8087],host.../[bucket][?type=...&timeout=...&pw=...]``.

    :raises ConfigurationInvalid: the URL is invalid
    """
    parts = urlsplit(url)
    options = dict(parse_qsl(parts.query))
    unknown = sorted(options.keys() - {'type', 'timeout', *_QUORUM})
    if unknown:
        raise _invalid(
            f'unknown option {unknown[0]!r}; use type, timeout, '
            + ', '.join(_QUORUM)
        )
    hosts = []
    for part in parts.netloc.split(','):
        try:
            parsed = urlsplit(f'//{part}')
            if not parsed.hostname or parsed.username:
                raise ValueError
            hosts.append((parsed.hostname, parsed.port or 8087))
        except ValueError:
            raise _invalid(f'{part!r} is not host[:port]') from None
    try:
        timeout = float(options.get('timeout', '3'))
        quorum = _QUORUM | {
            name: int(text) if text.isdigit() else text
            for name, text in options.items()
            if name in _QUORUM
        }
    except ValueError:
        raise _invalid(
            'the Riak URL has an invalid option: timeout must be a number '
            'of seconds'
        ) from None
    return RiakAddress(
        hosts,
        parts.path.strip('/') or 'glance_geo',
        options.get('type', 'glance_geo'),
        timeout,
        quorum,
    )
