# SPDX-License-Identifier: Apache-2.0
"""Names and addresses of sites, nodes and incarnations.

A site is one small data centre, and a node is one of its hosts. Peers, leases
and replicas belong to nodes. Records, retirement and placement apply to sites.
An incarnation is the writer ID under which a site numbers its metadata writes.
"""

import functools
import re
import uuid
from typing import NamedTuple, NewType

NodeName = NewType('NodeName', str)
"""A node name of the form ``<site>/<node>``, which is unique in the cluster.
"""

REISSUED = 'moved.+'
"""Prefix of an incarnation that a core site has derived for writes with reused
dots (``core.records.reused_dots``). Replication ignores such an incarnation,
but its values are still attributed to the site that wrote them.
"""

_ORDER = re.compile(r'[1-9][0-9]{0,12}', re.ASCII)


def node_name(site: str, node: str | None = None) -> NodeName:
    """Return the cluster-wide name of a node, ``<site>/<node>``.

    :param node: the node's name within its site; None uses the site's name, as
        single-node sites do
    """
    return NodeName(f'{site}/{node or site}')


def site_of(node: str) -> str:
    """Return the site part of a node name of the form ``<site>/<node>``."""
    return node.partition('/')[0]


def incarnation_site(incarnation: str) -> str:
    """Return the site part of an incarnation, which is a writer ID of the form
    ``<site>.<id>``.
    """
    return incarnation.removeprefix(REISSUED).rpartition('.')[0]


def next_incarnation(site: str, order: int) -> str:
    """Return a new, unique ID under which a site numbers its writes.

    Such a writer ID is called an incarnation. A site needs a new one after a
    restore from backup, for example, so that it does not reuse write numbers.

    :param order: the highest ordinal among the site's earlier incarnations;
        the new one gets ``order + 1``
    """
    return f'{site}.{order + 1}-{uuid.uuid4().hex[:12]}'


@functools.lru_cache(10_000)
def incarnation_order(incarnation: str) -> int | None:
    """Return the ordinal of a writer ID among the writer IDs of its site.

    :param incarnation: an ID under which a site numbers its metadata writes,
        of the form ``<site>.<ordinal>-<random>``
    :returns: None if the ID contains no ordinal
    """
    order, dash, _ = incarnation.rpartition('.')[2].partition('-')
    return int(order) if dash and _ORDER.fullmatch(order) else None


def pruned_key(site: str) -> str:
    """Return the version vector key for all former writer IDs of a site.

    Version vectors have an entry for each ID (incarnation) under which a site
    has numbered its writes. To keep vectors small, the entries of IDs that are
    no longer used are replaced by one entry with this key.
    """
    return f'{site}.'


class Address(NamedTuple):
    """The network address of an agent.

    :ivar host: a host name, or an IP address without brackets
    """

    host: str
    port: int

    def __str__(self) -> str:
        host = f'[{self.host}]' if ':' in self.host else self.host
        return f'{host}:{self.port}'


# The pattern is strict because an address can come from another site, and is
# used in URLs and logs.
_ADDRESS = re.compile(
    r'(?:\[([0-9a-fA-F:.]{2,45})\]|([A-Za-z0-9._-]{1,253})):([0-9]{1,5})',
    re.ASCII,
)


def parse_address(text: object) -> Address | None:
    """Parse ``host:port`` or ``[IPv6 address]:port``, or return None if the
    value is not a valid address.
    """
    match = _ADDRESS.fullmatch(text) if isinstance(text, str) else None
    if match is None or not 0 < int(match[3]) < 1 << 16:
        return None
    return Address(match[1] or match[2], int(match[3]))
