# SPDX-License-Identifier: Apache-2.0
"""Encode the UnixFS nodes that Kubo writes, as input for the parser."""

import hashlib

from glance_geo.core.ipfs import cids


def _varint(value):
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*encoded, value])


def _field(number, value):
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


EMPTY_DIRECTORY = _field(1, _field(1, 1))


def file_node(links):
    """Return the block of a file that concatenates a list of links."""
    sizes = [link.size for link in links]
    message = _field(1, 2) + _field(3, sum(sizes))
    message += b''.join(_field(4, size) for size in sizes)
    return b''.join(
        _field(2, _field(1, link.cid.binary)) for link in links
    ) + _field(1, message)


def cid_of(node):
    """Return the CID of an encoded node."""
    return cids.CID(cids.DAG_PB, hashlib.sha256(node).digest())


def add_directory(ipfs_node):
    """Store an empty directory in an IPFS node, and return its CID."""
    # Kubo looks up blocks by hash, whichever codec they were added with.
    ipfs_node.add(iter([EMPTY_DIRECTORY]), 'directory')
    return cid_of(EMPTY_DIRECTORY)
