# SPDX-License-Identifier: Apache-2.0
"""Disk contents, their updates, and compressed qcow2 files of both."""

import shutil
import struct
import subprocess
import zlib

import pytest

CLUSTER = 65536
_BLOCK = 4096


def disk(rng, size):
    """Return about ``size`` bytes that deflate to little more than half."""
    return rng.randbytes(size // CLUSTER * CLUSTER // 2).hex().encode()


def update(rng, data, new_fraction=0.0):
    """Shift a disk by one block and change it throughout, so that no chunk and
    no cluster stays the same.

    :param new_fraction: the part of every 32 KiB that is replaced
    """
    changed = bytearray(data[-_BLOCK:] + data[:-_BLOCK])
    for offset in range(0, len(data), 2 * _BLOCK):
        changed[offset : offset + 8] = rng.randbytes(4).hex().encode()
    for offset in range(0, len(data), 8 * _BLOCK):
        new = rng.randbytes(int(4 * _BLOCK * new_fraction)).hex().encode()
        changed[offset : offset + len(new)] = new
    return bytes(changed)


def compress(data, level=6, cluster_bits=16):
    """Return a minimal compressed qcow2 file with one L2 table.

    The header, the L1 table and the L2 table fill the first three clusters.

    :param level: any level but 6 stands for another deflate implementation
    """
    size = 1 << cluster_bits
    table, body = b'', bytearray()
    for start in range(0, len(data), size):
        stream = zlib.compressobj(level, wbits=-12, memLevel=9)
        cluster = stream.compress(data[start : start + size]) + stream.flush()
        offset = 3 * size + len(body)
        sectors = (offset + len(cluster) - 1) // 512 - offset // 512
        table += struct.pack(
            '>Q', 1 << 62 | sectors << 70 - cluster_bits | offset
        )
        body += cluster
    header = struct.pack(
        '>4sI12xIQIIQ', b'QFI\xfb', 3, cluster_bits, len(data), 0, 1, size
    )
    parts = header, struct.pack('>Q', 2 * size), table
    return b''.join(part.ljust(size, b'\0') for part in parts) + body


def qemu(program, *arguments):
    """Run ``qemu-img`` or ``qemu-io``, or skip the test without it."""
    if not shutil.which(program):
        pytest.skip(f'{program} is not installed (qemu-utils)')
    subprocess.run([program, *arguments], check=True, capture_output=True)


def convert(path, data, options='compat=1.1'):
    """Write ``data`` as a compressed qcow2 file with QEMU; return the file."""
    raw = path.with_suffix('.raw')
    raw.write_bytes(data)
    qemu('qemu-img', 'convert', '-cO', 'qcow2', '-o', options, raw, path)
    return path.read_bytes()
