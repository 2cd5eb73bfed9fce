# SPDX-License-Identifier: Apache-2.0
"""Groups client addresses by host, for per-address connection limits."""

import ipaddress


def host(address: str) -> str:
    """Return the key under which connections from an IP address are counted.

    This is the address itself for IPv4 (also IPv4-mapped IPv6), and the /64
    network for IPv6, because one host usually owns a /64. Other strings are
    returned unchanged.
    """
    try:
        parsed = ipaddress.ip_address(address.partition('%')[0])
    except ValueError:
        return address
    if isinstance(parsed, ipaddress.IPv4Address):
        return address
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(ipaddress.ip_network((parsed, 64), strict=False))
