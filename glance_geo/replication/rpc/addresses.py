# SPDX-License-Identifier: Apache-2.0
"""Which connections come from one host."""

import ipaddress


def host(address: str) -> str:
    """Return what counts as one address: of IPv6 what one host is given."""
    try:
        found = ipaddress.ip_address(address.partition('%')[0])
    except ValueError:
        return address
    if isinstance(found, ipaddress.IPv4Address):
        return address
    if found.ipv4_mapped is not None:
        return str(found.ipv4_mapped)
    return str(ipaddress.ip_network((found, 64), strict=False))
