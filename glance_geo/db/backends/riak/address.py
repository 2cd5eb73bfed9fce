# SPDX-License-Identifier: Apache-2.0
"""The URL of a Riak cluster."""

from typing import Any, NamedTuple
from urllib.parse import parse_qsl, urlsplit

from glance_geo.core import errors

#: What is not there is believed only from a majority of the nodes that own a
#: key, and written to as many: others stand in for those that are away, and
#: know nothing of what was there before.
_QUORUM = {
    'r': 'quorum',
    'pr': 'quorum',
    'w': 'quorum',
    'dw': 'quorum',
    'pw': 'quorum',
}


class RiakAddress(NamedTuple):
    """Where a bucket is, and how it is asked.

    :ivar hosts: (host, port) of nodes
    :ivar timeout: seconds that a call may take
    :ivar quorum: Riak's ``r``, ``pr``, ``w``, ``dw`` and ``pw``
    """

    hosts: list[tuple[str, int]]
    bucket: str
    bucket_type: str
    timeout: float
    quorum: dict[str, Any]


def _invalid(text: str) -> errors.ConfigurationInvalid:
    return errors.ConfigurationInvalid(f'metadata_backend: {text}')


def parse(url: str) -> RiakAddress:
    """Read ``riak://host[:8087],host…/[bucket][?type=…&timeout=…&pw=…]``.

    :raises ConfigurationInvalid: it is wrong, and how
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
            one = urlsplit(f'//{part}')
            if not one.hostname or one.username:
                raise ValueError
            hosts.append((one.hostname, one.port or 8087))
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
        raise _invalid('timeout is a number of seconds') from None
    return RiakAddress(
        hosts,
        parts.path.strip('/') or 'glance_geo',
        options.get('type', 'glance_geo'),
        timeout,
        quorum,
    )
