# SPDX-License-Identifier: Apache-2.0
"""Options of the agent, and what follows from them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from oslo_config import cfg

from glance_geo.conf.options import GROUP
from glance_geo.core import errors, topology
from glance_geo.core.placement import policy
from glance_geo.core.topology import Address

_UNTOLD = 'none'
_PEER = re.compile(r'([a-z0-9-]+)@(\[[0-9a-fA-F:]+\]|[^:/\s]+):(\d+)')


agent_opts = [
    cfg.StrOpt(
        'listen',
        default='0.0.0.0:9494',
        help='``address:port`` on which the agent serves other nodes, over '
        'mutual TLS.',
    ),
    cfg.ListOpt(
        'peers',
        default=[],
        sample_default='paris@10.0.1.1:9494,rennes@10.0.2.1:9494',
        help='The agents of the other sites, as ``site@host:port``, '
        "separated by commas. This node's own entry is not asked, so "
        'that all sites can share one list. Sites that are named here '
        'are let in, and those that they name; no others are. A site needs '
        'to name one other; it hears from that of the rest, and where they '
        'are. What is named here is reached as it says here.',
    ),
    cfg.StrOpt(
        'advertise_address',
        default='',
        sample_default='10.0.1.1:9494',
        help='``host:port`` at which the agents of other sites reach this '
        'one. They are told, so that those which do not have this site in '
        '``peers`` find it. Empty: as in its own entry in ``peers``, or the '
        'first address that its certificate names, with the port of '
        '``listen``. ``none``: they are not told, for a site that only some '
        'can reach.',
    ),
    cfg.StrOpt(
        'ca_file',
        default='/etc/glance-geo/ca.crt',
        help="Certificate of the authority that signs the sites' "
        'certificates; several while it changes. The agent takes this '
        'file and the next two anew when they change.',
    ),
    cfg.StrOpt(
        'cert_file',
        default='/etc/glance-geo/site.crt',
        help="This node's certificate, as ``glance-geo site init`` makes it.",
    ),
    cfg.StrOpt(
        'key_file',
        default='/etc/glance-geo/site.key',
        help="Private key of this node's certificate.",
    ),
    cfg.FloatOpt(
        'sync_interval',
        default=10.0,
        min=0.1,
        help='Seconds between exchanges of metadata with each peer. Hints '
        'after writes make them prompt; this is the upper bound when '
        'hints are lost.',
    ),
    cfg.FloatOpt(
        'peer_timeout',
        default=10.0,
        min=0.1,
        help='Seconds without an answer after which a call to a peer is given '
        'up, and the peer may count as unreachable: it does once that is '
        'more than the link to it explains.',
    ),
    cfg.FloatOpt(
        'read_stall_timeout',
        default=30.0,
        min=0,
        help='Seconds for which a read that has begun waits in its middle for '
        'a link, for a site that has the rest of the image, or for an agent '
        'that is started again, before it breaks off. Other sites that have '
        'it are asked at once.',
    ),
    cfg.StrOpt(
        'geo_fill',
        default=policy.DEFAULT_FILL,
        choices=policy.FILLS,
        mutable=True,
        help='When the rest of an image comes of which some was read here: '
        '``never``; ``read``: after somebody began to read all of it and '
        'broke off; ``always``: also after a part was read, as a guest does '
        'that boots from it. It comes once nobody reads the image, and takes '
        'no room from others. An image can say otherwise, by a property of '
        'the same name.',
    ),
    cfg.StrOpt(
        'geo_materialize',
        default='',
        sample_default='ceph',
        help="One of this site's own stores, such as one of type ``rbd``, "
        'from which guests are cloned. What placement wants here is copied '
        "there too, by Glance's ``copy-image``, as the user of "
        '``[keystone_authtoken]``. An image can name another one, by a '
        'property of the same name. Empty: images that name none are not '
        'copied.',
    ),
    cfg.FloatOpt(
        'site_dead_after_hours',
        default=24.0,
        min=0,
        help='Hours for which a site may be silent, to this one and to all '
        'others, before what it has does not count: for images with '
        '``geo_policy=replicas`` others are made elsewhere. Nothing moves when '
        'it comes back; it may then have more than was asked for, which goes '
        'when room is needed. A site that answers, and brings nothing of what '
        'it should have for as long, gets no new copies for a week. 0: all '
        'copies count until their site is retired.',
    ),
    cfg.FloatOpt(
        'audit_interval',
        default=3600.0,
        min=0,
        help='Seconds between audits of the metadata with each peer: sums '
        "over ranges of both sites' records are compared, and what "
        'differs is brought together. As often, this site reads all its '
        'records again, slowly, for what its disk changed. 0: none.',
    ),
    cfg.FloatOpt(
        'tombstone_gc_interval',
        default=60.0,
        min=0.1,
        help='Seconds between looks for deleted records that every site has '
        'passed, which can be forgotten.',
    ),
    cfg.FloatOpt(
        'geo_trash_days',
        default=7.0,
        min=0,
        help='Days for which a deleted record is kept at least, and for '
        'which the bits of an image stay whose deletion met a change '
        'that it had not seen.',
    ),
    cfg.StrOpt(
        'metrics_listen',
        default='',
        sample_default='127.0.0.1:9495',
        help='``address:port`` on which the agent serves metrics to '
        'Prometheus, and ``/healthz``, without authentication. Empty: none.',
    ),
    cfg.StrOpt(
        'status_listen',
        default='',
        sample_default='127.0.0.1:9496',
        help='``address:port`` on which the agent serves its read-only status '
        'page, and ``/healthz``. The page has no authentication and shows the '
        "names of all projects' images: keep it on localhost, or behind a "
        'proxy that admits operators only. Empty: none.',
    ),
    cfg.IntOpt(
        'gc_interval',
        default=600,
        min=1,
        help='Seconds between collections of chunks that nothing refers to.',
    ),
]


def peers(conf: cfg.ConfigOpts) -> list[tuple[str, str, int]]:
    """Return (site, host, port) of the other nodes' agents.

    :raises ConfigurationInvalid: an entry does not parse
    """
    own = conf[GROUP].site_name
    return [found for found in _entries(conf) if found[0] != own]


def _entries(conf: cfg.ConfigOpts) -> list[tuple[str, str, int]]:
    found = []
    for entry in conf[GROUP].peers:
        match = _PEER.fullmatch(entry.strip())
        if match is None:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] peers: {entry!r} is not site@host:port'
            )
        found.append((match[1], match[2].strip('[]'), int(match[3])))
    return found


def advertised(
    conf: cfg.ConfigOpts, certified: Sequence[str]
) -> Address | None:
    """Return where other sites are told to reach this one; None: they are
    not.

    :param certified: the host names and IP addresses that this node's
        certificate is for
    :raises ConfigurationInvalid: the option is not host:port
    """
    text = conf[GROUP].advertise_address
    if text == _UNTOLD:
        return None
    if text:
        found = topology.parse_address(text)
        if found is None:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] advertise_address = {text!r} is neither '
                f'host:port nor {_UNTOLD}'
            )
        return found
    for site, host, port in _entries(conf):
        if site == conf[GROUP].site_name:
            return Address(host, port)
    # What only this machine understands is told if there is nothing else:
    # all sites may be on it.
    by_use = sorted(certified, key=_is_loopback)
    return Address(by_use[0], address(conf, 'listen')[1]) if by_use else None


def _is_loopback(host: str) -> bool:
    return host == 'localhost' or host == '::1' or host.startswith('127.')


def address(conf: cfg.ConfigOpts, option: str) -> tuple[str, int]:
    """Return the (host, port) that an option holds.

    :raises ConfigurationInvalid: not host:port
    """
    text = conf[GROUP][option]
    host, colon, port = text.rpartition(':')
    if not colon or not port.isdigit():
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] {option} = {text!r} is not address:port'
        )
    return host.strip('[]'), int(port)
