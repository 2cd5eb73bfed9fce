# SPDX-License-Identifier: Apache-2.0
"""Sites and their nodes, by name: pure functions.

A site is one micro data centre, a node one of its hosts. Peers, leases and
holdings are a node's; records, retirement and placement are a site's.
"""

import functools
import re
import uuid
from typing import NamedTuple, NewType

NodeName = NewType('NodeName', str)
"""``<site>/<node>``, unique among all sites."""

_ORDER = re.compile(r'[1-9][0-9]{0,12}', re.ASCII)


def node_name(site: str, node: str | None = None) -> NodeName:
    """Return the name of a node.

    :param node: its name within the site; None: the one of a site that has
        one
    """
    return NodeName(f'{site}/{node or site}')


def site_of(node: str) -> str:
    """Return the site of a node."""
    return node.partition('/')[0]


def incarnation_site(incarnation: str) -> str:
    """Return the site that writes under an incarnation: ``<site>.<id>``."""
    return incarnation.rpartition('.')[0]


def next_incarnation(site: str, order: int) -> str:
    """Return the name of another incarnation of a site.

    :param order: of those that it had, the highest
    """
    return f'{site}.{order + 1}-{uuid.uuid4().hex[:12]}'


@functools.lru_cache(10_000)
def incarnation_order(incarnation: str) -> int | None:
    """Return the place of an incarnation among those of its site; None: its
    name contains no sequence number."""
    order, dash, _ = incarnation.rpartition('.')[2].partition('-')
    return int(order) if dash and _ORDER.fullmatch(order) else None


def settled(site: str) -> str:
    """Return the entry of vectors that stands for all incarnations of a site
    up to one of them."""
    return f'{site}.'


class Address(NamedTuple):
    """Where an agent is reached.

    :ivar host: a name, or an IP address without brackets
    """

    host: str
    port: int

    def __str__(self) -> str:
        host = f'[{self.host}]' if ':' in self.host else self.host
        return f'{host}:{self.port}'


# It may come from another site, and goes into URLs and logs.
_ADDRESS = re.compile(
    r'(?:\[([0-9a-fA-F:.]{2,45})\]|([A-Za-z0-9._-]{1,253})):([0-9]{1,5})',
    re.ASCII,
)


def address(text: object) -> Address | None:
    """Return the address that ``host:port`` names; None: it names none."""
    match = _ADDRESS.fullmatch(text) if isinstance(text, str) else None
    if match is None or not 0 < int(match[3]) < 1 << 16:
        return None
    return Address(match[1] or match[2], int(match[3]))
