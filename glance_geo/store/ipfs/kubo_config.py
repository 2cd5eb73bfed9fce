# SPDX-License-Identifier: Apache-2.0
"""Configures a Kubo IPFS node to communicate only with the operator's sites.

The functions transform the JSON that ``ipfs init`` wrote. They disable the
defaults that a private site must not use: bootstrap nodes, automatic
configuration, content announcements, local discovery, relays, version checks,
retrieval over public HTTP, and telemetry.
"""

from __future__ import annotations

import copy
import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from glance_geo.core import errors

RPC_PATHS = (
    'add',
    'block/get',
    'cat',
    'files/cp',
    'files/ls',
    'files/mkdir',
    'files/rm',
    'id',
    'pin/add',
    'pin/ls',
    'pin/rm',
    'repo/gc',
    'repo/stat',
    'stats/bw',
    'swarm/connect',
    'swarm/peering/ls',
    'swarm/peers',
)
"""The RPC endpoints that this package calls; all others are denied."""
USER = 'glance-geo'
API = '/ip4/127.0.0.1/tcp/5001'
LISTEN = '/ip4/0.0.0.0/tcp/4001'

_OFF = (
    'AutoConf.Enabled',
    'AutoTLS.Enabled',
    'AutoTLS.AutoWSS',
    'Discovery.MDNS.Enabled',
    'HTTPRetrieval.Enabled',
    'Provide.Enabled',
    'Version.SwarmCheckEnabled',
    'Swarm.RelayClient.Enabled',
    'Swarm.RelayService.Enabled',
    'Swarm.EnableHolePunching',
    # A private network supports only TCP.
    'Swarm.Transports.Network.QUIC',
    'Swarm.Transports.Network.Relay',
    'Swarm.Transports.Network.WebTransport',
    'Swarm.Transports.Network.WebRTCDirect',
    'Swarm.Transports.Network.Websocket',
)


def _set(config: dict[str, Any], path: str, value: Any) -> None:
    *sections, name = path.split('.')
    for section in sections:
        config = config.setdefault(section, {})
    config[name] = value


def make_private(
    config: Mapping[str, Any],
    api: str | None,
    listen: Sequence[str] | None,
    announce: Sequence[str] | None,
    peers: Mapping[str, str],
    secret: str,
    storage_max: str | None,
) -> dict[str, Any]:
    """Return a copy of a Kubo configuration, restricted to a private network.

    :param api: multiaddr of the RPC API; None keeps the current one
    :param listen: multiaddrs on which to accept peers; None keeps the current
        plain TCP addresses
    :param announce: multiaddrs advertised to peers; None leaves the setting
        unchanged, and an empty list advertises nothing
    :param peers: peer id -> multiaddr of other IPFS nodes, added to those
        already configured
    :param secret: credential that the RPC API requires; '' leaves
        authentication unchanged
    :param storage_max: size limit of the repository, such as ``100GB``; None
        leaves it unchanged
    """
    result = copy.deepcopy(dict(config))
    addresses = result.setdefault('Addresses', {})
    api = api or addresses.get('API') or API
    listen = (
        listen
        or [
            listen_address
            for listen_address in addresses.get('Swarm') or ()
            if '/tcp/' in listen_address and '/ws' not in listen_address
        ]
        or [LISTEN]
    )
    for path in _OFF:
        _set(result, path, False)
    for path, value in (
        ('Addresses.API', api),
        ('Addresses.Gateway', []),
        ('Addresses.Swarm', list(listen)),
        ('Bootstrap', []),
        ('Routing.Type', 'none'),
        ('Routing.DelegatedRouters', []),
        ('Ipns.DelegatedPublishers', []),
        ('DNS.Resolvers', {}),
        # By default only one 1 MiB block is in flight per peer. On a 100
        # Mbit/s link with 25 ms of delay, that gives 35 Mbit/s instead of 86.
        ('Internal.Bitswap.MaxOutstandingBytesPerPeer', 16 << 20),
        ('Internal.Bitswap.EngineTaskWorkerCount', 16),
        ('Internal.Bitswap.TaskWorkerCount', 16),
        ('Swarm.DisableNatPortMap', True),
        ('AutoNAT.ServiceMode', 'disabled'),
        ('Plugins.Plugins', {'telemetry': {'Disabled': True}}),
    ):
        _set(result, path, value)
    if announce is not None:
        _set(result, 'Addresses.Announce', list(announce))
        _set(result, 'Addresses.NoAnnounce', [] if announce else list(listen))
    peer_addresses = {
        peer_entry['ID']: peer_entry.get('Addrs') or []
        for peer_entry in (result.get('Peering') or {}).get('Peers') or []
    }
    peer_addresses.update({name: [address] for name, address in peers.items()})
    peer_addresses.pop(result['Identity']['PeerID'], None)
    _set(
        result,
        'Peering.Peers',
        [
            {'ID': name, 'Addrs': addresses}
            for name, addresses in sorted(peer_addresses.items())
        ],
    )
    if storage_max:
        _set(result, 'Datastore.StorageMax', storage_max)
    if secret:
        _set(
            result,
            'API.Authorizations',
            {
                USER: {
                    'AuthSecret': secret,
                    'AllowedPaths': [f'/api/v0/{path}' for path in RPC_PATHS],
                }
            },
        )
    return result


def parse_peer(text: str) -> tuple[str, str]:
    """Split ``<multiaddr>/p2p/<id>`` into (peer id, multiaddr).

    :raises ConfigurationInvalid: the text does not have this form
    """
    address, separator, name = text.rpartition('/p2p/')
    if not separator or not address.startswith('/') or not name.isalnum():
        raise errors.ConfigurationInvalid(
            f'--peer {text} is not a valid peer address: use '
            '/ip4/<address>/tcp/<port>/p2p/<id>, as printed by "glance-geo '
            'ipfs init" at the other site'
        )
    return name, address


def generate_swarm_key() -> str:
    """Generate the shared key of a private IPFS network (libp2p PSK, version
    1).
    """
    return f'/key/swarm/psk/1.0.0/\n/base16/\n{secrets.token_hex(32)}\n'


def generate_bearer_secret() -> str:
    """Generate a random credential for Kubo's RPC API, as
    ``bearer:<token>``.
    """
    return f'bearer:{secrets.token_urlsafe(32)}'
