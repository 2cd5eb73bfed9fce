# SPDX-License-Identifier: Apache-2.0
"""Options of glance-geo-agent, and parsers for the addresses in them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from oslo_config import cfg

from glance_geo.conf.options import GROUP
from glance_geo.core import errors, site_names, topology
from glance_geo.core.placement import policy
from glance_geo.core.topology import Address

_NOT_ADVERTISED = 'none'
_MAX_PORT = 65535
_PEER = re.compile(r'(\w[\w .-]*)@(\[[0-9a-fA-F:]+\]|[^:/\s]+):(\d+)')


agent_opts = [
    cfg.StrOpt(
        'listen',
        default='0.0.0.0:9494',
        help='Address and port (``address:port``) on which the agent '
        'accepts mutual TLS connections from other nodes.',
    ),
    cfg.ListOpt(
        'peers',
        default=[],
        sample_default='paris@10.0.1.1:9494,rennes@10.0.2.1:9494',
        help='Comma-separated list of the agents of other sites, each as '
        '``site@host:port``. Only the listed sites, and the sites that they '
        'list, can connect. List at least one other site: the agent '
        'discovers the remaining sites from it. An address given here '
        'overrides the address that a site advertises. The agent does not '
        'connect to its own entry, so all sites can share one list.',
    ),
    cfg.StrOpt(
        'advertise_address',
        default='',
        sample_default='10.0.1.1:9494',
        help='Address (``host:port``) that this agent advertises, so that '
        'sites which do not list it in ``peers`` can connect to it. If '
        'empty, the agent advertises its own entry in ``peers``, or else '
        'the first address in its certificate with the port of ``listen``. '
        'Set it to ``none`` to advertise no address, for example if only '
        'some sites can reach this site.',
    ),
    cfg.StrOpt(
        'ca_file',
        default='/etc/glance-geo/ca.crt',
        help='Path of the certificate of the certificate authority (CA) '
        'that signs site certificates. During a CA rotation, the file '
        'contains several certificates. The agent reloads ``ca_file``, '
        '``cert_file`` and ``key_file`` automatically when they change.',
    ),
    cfg.StrOpt(
        'cert_file',
        default='/etc/glance-geo/site.crt',
        help="Path of this node's TLS certificate, as installed by "
        '``glance-geo site init``.',
    ),
    cfg.StrOpt(
        'key_file',
        default='/etc/glance-geo/site.key',
        help="Path of the private key for this node's TLS certificate "
        '(``cert_file``).',
    ),
    cfg.FloatOpt(
        'sync_interval',
        default=10.0,
        min=0.1,
        help='Seconds between periodic metadata synchronizations with each '
        'peer site. Writes normally replicate immediately through change '
        'notifications. This interval limits the delay if a notification is '
        'lost.',
    ),
    cfg.FloatOpt(
        'peer_timeout',
        default=10.0,
        min=0.1,
        help='Seconds to wait for a response before a request to a peer '
        'site is aborted. The peer is then marked unreachable, unless the '
        'measured behaviour of its link explains the delay. Increase it for '
        'links with very high latency. A request on a reused connection is '
        'repeated on a new one if TCP cannot deliver it in a fifth of this '
        'time, or if it gets no response.',
    ),
    cfg.FloatOpt(
        'unknown_image_timeout',
        default=3.0,
        min=0,
        help='Maximum number of seconds that a request for an unknown image '
        'ID waits for the latest metadata of other sites before it returns '
        'HTTP 404. The wait usually takes one round trip, and lets Nova use '
        'an image that it has just created at another site. Increase it for '
        'links with very high latency. 0 disables the wait.',
    ),
    cfg.FloatOpt(
        'read_stall_timeout',
        default=30.0,
        min=0,
        help='Seconds that a download waits for an unavailable link, source '
        'site or agent before it fails. Other sites that have the image are '
        'tried immediately. A download that starts during an outage waits '
        'only until the outage has lasted this long. 0 disables waiting.',
    ),
    cfg.IntOpt(
        'max_stalled_downloads',
        default=4,
        min=0,
        help='Number of downloads in each glance-api process that may wait '
        'for sources that do not respond. Further ones fail within seconds, '
        'so that threads remain for local requests. Set it to half of the '
        'threads of a process. Downloads over a working link are not '
        'limited. 0 means no limit.',
    ),
    cfg.StrOpt(
        'geo_fill',
        default=policy.DEFAULT_FILL,
        choices=[
            ('never', 'Keep only the data that was read.'),
            (
                'read',
                'Download the rest after an interrupted read of the complete '
                'image.',
            ),
            (
                'always',
                'Download the rest after any read, including a read of a byte '
                'range by a booting guest.',
            ),
        ],
        mutable=True,
        help='Whether to download the rest of a partially read image in the '
        'background. The download starts when no client is reading the '
        'image, and never evicts other replicas. The image property '
        '``geo_fill`` overrides this option.',
    ),
    cfg.StrOpt(
        'geo_materialize',
        default='',
        sample_default='ceph',
        help='Name of a site-local Glance store, such as an ``rbd`` store '
        'from which guests are cloned. Images that the placement policy '
        'requires at this site are also copied into that store, with '
        "Glance's ``copy-image`` import and the credentials in "
        '``[keystone_authtoken]``. The image property ``geo_materialize`` '
        'overrides this option. If empty, only images with that property '
        'are copied.',
    ),
    cfg.FloatOpt(
        'site_dead_after_hours',
        default=24.0,
        min=0,
        help='Hours that a site can be unreachable from all other sites '
        'before its replicas of images with ``geo_policy=replicas`` are '
        're-created elsewhere. If the site returns, surplus replicas are '
        'evicted only when space is needed. A reachable site that downloads '
        'none of its required replicas for this long is assigned no new '
        "replicas for 7 days. 0 means that a site's replicas are counted "
        'until the site is retired.',
    ),
    cfg.FloatOpt(
        'audit_interval',
        default=3600.0,
        min=0,
        help='Seconds between anti-entropy audits, which compare checksums '
        "of this site's metadata with each peer site and repair any "
        'differences. At the same interval, the site slowly rereads all its '
        'records to detect disk corruption. 0 disables both checks.',
    ),
    cfg.FloatOpt(
        'tombstone_gc_interval',
        default=60.0,
        min=0.1,
        help='Seconds between garbage collection runs for tombstones '
        '(records of deleted objects). A tombstone is collected only after '
        'every site has received the deletion.',
    ),
    cfg.FloatOpt(
        'geo_trash_days',
        default=7.0,
        min=0,
        help='Number of days for which this site keeps the record of a '
        'deleted object and the data of an image in the trash, counted from '
        'the arrival of the deletion. Every deleted image that has data '
        'enters the trash. A node frees the data earlier only if an upload '
        'cannot obtain space in any other way. 0 disables the trash, so that '
        'no deletion can be undone. Use the same value at all sites.',
    ),
    cfg.IntOpt(
        'deletion_alert_threshold',
        default=20,
        min=0,
        help='Number of images that one site must delete within an hour to '
        'cause a health warning and an alert. Images without data are not '
        'counted. Raise the value if routine cleanups reach it. 0 disables '
        'the warning.',
    ),
    cfg.StrOpt(
        'metrics_listen',
        default='',
        sample_default='127.0.0.1:9495',
        help='Address and port (``address:port``) on which the agent serves '
        'Prometheus metrics and ``/healthz``, without authentication. If '
        'empty, metrics are not served.',
    ),
    cfg.StrOpt(
        'status_listen',
        default='',
        sample_default='127.0.0.1:9496',
        help='Address and port (``address:port``) on which the agent serves '
        'its read-only status page and ``/healthz``. The page has no '
        'authentication and shows the image names of all projects, so keep '
        'it on localhost or behind a proxy that admits only operators. If '
        'empty, the page is disabled.',
    ),
    cfg.IntOpt(
        'gc_interval',
        default=600,
        min=1,
        help='Seconds between garbage collection runs, which free the disk '
        'space of chunks that no image refers to.',
    ),
]


def peers(conf: cfg.ConfigOpts) -> list[tuple[str, str, int]]:
    """Return (site, host, port) for each other site in the ``peers`` option.

    :raises ConfigurationInvalid: an entry is not ``site@host:port``
    """
    local_site = conf[GROUP].site_name
    return [entry for entry in _entries(conf) if entry[0] != local_site]


def _entries(conf: cfg.ConfigOpts) -> list[tuple[str, str, int]]:
    return [parse_peer(entry) for entry in conf[GROUP].peers]


def parse_peer(entry: str) -> tuple[str, str, int]:
    """Parse one entry of the ``peers`` option as (site, host, port).

    :raises ConfigurationInvalid: the entry is not ``site@host:port``
    """
    match = _PEER.fullmatch(entry.strip())
    if match is None or int(match[3]) > _MAX_PORT:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] peers: {entry!r} is not site@host:port; write '
            'each entry like paris@10.0.1.1:9494'
        )
    return site_names.parse(match[1]), match[2].strip('[]'), int(match[3])


def advertised(
    conf: cfg.ConfigOpts, certified: Sequence[str]
) -> Address | None:
    """Return the address that this agent advertises to other sites.

    The first available source is used: ``advertise_address``, this site's
    entry in ``peers``, or an address in the certificate.

    :param certified: the host names and IP addresses in this node's
        certificate
    :returns: None if ``advertise_address`` is ``none``, or no address is known
    :raises ConfigurationInvalid: an option is malformed
    """
    text = conf[GROUP].advertise_address
    if text == _NOT_ADVERTISED:
        return None
    if text:
        configured = topology.parse_address(text)
        if configured is None:
            raise errors.ConfigurationInvalid(
                f'[{GROUP}] advertise_address = {text!r} is neither '
                f'host:port nor {_NOT_ADVERTISED}'
            )
        return configured
    for site, host, port in _entries(conf):
        if site == conf[GROUP].site_name:
            return Address(host, port)
    # Advertise a loopback address only as a last resort. It works if all sites
    # run on one machine.
    candidates = sorted(certified, key=_is_loopback)
    return (
        Address(candidates[0], address(conf, 'listen')[1])
        if candidates
        else None
    )


def _is_loopback(host: str) -> bool:
    return host == 'localhost' or host == '::1' or host.startswith('127.')


def address(conf: cfg.ConfigOpts, option: str) -> tuple[str, int]:
    """Parse the ``[glance_geo]`` option named ``option`` as (host, port).

    :raises ConfigurationInvalid: the value is not ``address:port``
    """
    text = conf[GROUP][option]
    host, colon, port = text.rpartition(':')
    if not colon or not port.isdecimal() or int(port) > _MAX_PORT:
        raise errors.ConfigurationInvalid(
            f'[{GROUP}] {option} = {text!r} is not address:port'
        )
    return host.strip('[]'), int(port)
