# SPDX-License-Identifier: Apache-2.0
"""Find, inflate and reproduce the compressed clusters of a qcow2 file.

Compression hides the similarity between two versions of an image. Transfers
therefore compare the inflated clusters, and the receiver deflates them again.
The format is specified in QEMU's ``docs/interop/qcow2.rst``.

A qcow2 file is untrusted input. The parser reads a bounded amount of the file
itself, and never a backing file or an external data file. Its result is only a
hint: a wrong layout costs bytes on the link, but cannot change the image.
"""

import bisect
import struct
import zlib
from array import array
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

MIN_CLUSTER_BITS = 9
"""The smallest cluster that the format allows has 512 bytes."""
MAX_CLUSTER_BITS = 21
"""The largest cluster that QEMU supports has 2 MiB."""
MAX_RUN_BYTES = 1 << MAX_CLUSTER_BITS
"""The maximum size of a run of clusters, both in the file and inflated."""
MAX_RUNS = 1 << 17
"""The maximum number of runs in a layout. Later runs stay opaque."""

# Smaller clusters are joined into runs of this inflated size.
_RUN_BYTES = 64 * 1024
# A cluster that shrinks more than this is cheap to send as it is. Ignoring it
# also limits the work that a decompression bomb can cause.
_MAX_EXPANSION = 32
_MAX_TABLE_BYTES = 32 * 1024 * 1024
_MAX_TABLES = 1 << 15
_MAX_CLUSTERS = 1 << 20

_MAGIC = b'QFI\xfb'
# Magic, version, cluster bits, encryption method, L1 entries, L1 offset,
# snapshots, snapshot table offset, incompatible features (version 3).
_HEADER = struct.Struct('>4sI12xI8xIIQ12xIQQ')
# L1 offset, L1 entries, and the sizes of the ID, the name and the extra data.
_SNAPSHOT = struct.Struct('>QIHH20xI')
# Feature bit: the reference counts may be stale. They are not read here.
_DIRTY = 1 << 0
# Feature bit: L2 entries have a bitmap of subclusters.
_EXTENDED_L2 = 1 << 4
# An entry of an L1 or L2 table.
_ENTRY = struct.Struct('>Q')
# An extended L2 entry, whose bitmap is skipped.
_EXTENDED_ENTRY = struct.Struct('>Q8x')
_TABLE_OFFSET_MASK = 0x00FF_FFFF_FFFF_FE00
_COMPRESSED_BIT = 62
_SECTOR = 512
# QEMU compresses with raw deflate and a 4 KiB window, at the default level.
_WINDOW_BITS = -12
# QEMU's zlib memory level. Another level can produce different bytes.
_MEMORY_LEVEL = 9

ReadRange = Callable[[int, int], bytes]
"""Returns the bytes of a file, given their offset and length."""


class Span(NamedTuple):
    """A byte range of an image file.

    :ivar cluster_bits: 0 for ordinary data. Otherwise the range is a *run* of
        adjacent compressed clusters, each of which inflates to 2 to the power
        of ``cluster_bits`` bytes. Padding may follow the last cluster.
    """

    offset: int
    length: int
    cluster_bits: int = 0

    @property
    def end(self) -> int:
        """The offset after the last byte."""
        return self.offset + self.length


class Layout:
    """The runs of compressed clusters in a file. Other files have no runs.

    :param runs: the (start, end) offsets of disjoint runs, in ascending order
    """

    def __init__(
        self, cluster_bits: int = 0, runs: Iterable[tuple[int, int]] = ()
    ):
        self.cluster_bits = cluster_bits
        self._starts, self._ends = array('Q'), array('Q')
        for start, end in runs:
            self._starts.append(start)
            self._ends.append(end)

    def __len__(self) -> int:
        return len(self._starts)

    def __getitem__(self, index: int) -> Span:
        start = self._starts[index]
        return Span(start, self._ends[index] - start, self.cluster_bits)

    def __iter__(self) -> Iterator[Span]:
        return map(self.__getitem__, range(len(self)))

    def split(self, start: int, end: int) -> Iterator[Span]:
        """Yield the runs that overlap a byte range, and the ordinary data
        between them. The first and the last run can extend beyond the range.
        """
        for index in range(
            bisect.bisect_right(self._ends, start),
            bisect.bisect_left(self._starts, end),
        ):
            run = self[index]
            if start < run.offset:
                yield Span(start, run.offset - start)
            yield run
            start = run.end
        if start < end:
            yield Span(start, end - start)


def inflated_size(span: Span) -> int:
    """Return the maximum number of bytes in a span after decompression."""
    if not span.cluster_bits:
        return span.length
    return max(_RUN_BYTES, 1 << span.cluster_bits)


def inflate(run: Span, compressed: bytes) -> bytes:
    """Return the data of a run's clusters, up to the first invalid one."""
    cluster_size = 1 << run.cluster_bits
    clusters = []
    for _ in range(inflated_size(run) // cluster_size):
        stream = zlib.decompressobj(-zlib.MAX_WBITS)
        try:
            cluster = stream.decompress(compressed, cluster_size + 1)
        except zlib.error:
            break
        if not stream.eof or len(cluster) != cluster_size:
            break
        clusters.append(cluster)
        compressed = stream.unused_data
    return b''.join(clusters)


def deflate(data: bytes, cluster_bits: int) -> bytes:
    """Compress consecutive clusters as ``qemu-img convert -c`` does.

    The result depends on the zlib implementation, so callers must verify it.
    """
    cluster_size = 1 << cluster_bits
    parts = []
    for start in range(0, len(data), cluster_size):
        stream = zlib.compressobj(wbits=_WINDOW_BITS, memLevel=_MEMORY_LEVEL)
        parts.append(stream.compress(data[start : start + cluster_size]))
        parts.append(stream.flush())
    return b''.join(parts)


def read_layout(read: ReadRange, size: int) -> Layout:
    """Find the compressed clusters of a file, including those of snapshots.

    :param read: is called only for ranges within the file; its errors are
        passed on
    :param size: the size of the file in bytes
    :returns: an empty layout unless the file is a well-formed, unencrypted
        qcow2 file with deflate compression, within the parser's limits
    """
    try:
        parser = _Parser(read, size)
        runs = _join(parser.compressed_clusters(), parser.cluster_bits)
    except _Opaque:
        return Layout()
    return Layout(parser.cluster_bits, runs[:MAX_RUNS])


class _Opaque(Exception):
    """The file must be treated as a sequence of bytes without structure."""


class _Parser:
    """Reads the header and the cluster tables. Raises ``_Opaque``."""

    def __init__(self, read: ReadRange, size: int):
        self._read_range = read
        self._size = size
        self._bytes_left, self._reads_left = _MAX_TABLE_BYTES, _MAX_TABLES
        (
            magic,
            version,
            self.cluster_bits,
            encryption,
            self._l1_entries,
            self._l1_offset,
            self._snapshots,
            self._snapshots_offset,
            features,
        ) = _HEADER.unpack(self._read(0, _HEADER.size))
        if version < 3:
            features = 0
        if (
            magic != _MAGIC
            or version not in (2, 3)
            or not MIN_CLUSTER_BITS <= self.cluster_bits <= MAX_CLUSTER_BITS
            or encryption
            # The other features include zstd and external data files.
            or features & ~(_DIRTY | _EXTENDED_L2)
        ):
            raise _Opaque
        self._l2_entry = _EXTENDED_ENTRY if features & _EXTENDED_L2 else _ENTRY

    def _read(self, offset: int, length: int) -> bytes:
        self._bytes_left -= length
        self._reads_left -= 1
        if (
            offset + length > self._size
            or min(self._bytes_left, self._reads_left) < 0
        ):
            raise _Opaque
        return self._read_range(offset, length)

    def _l1_tables(self) -> Iterator[bytes]:
        yield self._read(self._l1_offset, self._l1_entries * _ENTRY.size)
        offset = self._snapshots_offset
        for _ in range(self._snapshots):
            l1_offset, entries, *sizes = _SNAPSHOT.unpack(
                self._read(offset, _SNAPSHOT.size)
            )
            yield self._read(l1_offset, entries * _ENTRY.size)
            offset += _SNAPSHOT.size + sum(sizes)
            offset += -offset % 8

    def _l2_tables(self) -> Iterator[bytes]:
        seen = {0}  # Snapshots share tables, and 0 means unallocated.
        for l1_table in self._l1_tables():
            for (entry,) in _ENTRY.iter_unpack(l1_table):
                if (offset := entry & _TABLE_OFFSET_MASK) not in seen:
                    seen.add(offset)
                    yield self._read(offset, 1 << self.cluster_bits)

    def compressed_clusters(self) -> Iterator[tuple[int, int]]:
        """Yield the (start, end) offsets of disjoint clusters in file order.

        The tables count sectors, so the end can include some padding.
        """
        descriptors = array('Q')
        for table in self._l2_tables():
            descriptors.extend(
                entry % (1 << _COMPRESSED_BIT)
                for (entry,) in self._l2_entry.iter_unpack(table)
                if entry >> _COMPRESSED_BIT & 1
            )
            if len(descriptors) > _MAX_CLUSTERS:
                raise _Opaque
        offset_limit = 1 << (_COMPRESSED_BIT - (self.cluster_bits - 8))
        start = end = 0
        for descriptor in sorted(
            descriptors, key=lambda descriptor: descriptor % offset_limit
        ):
            more_sectors, offset = divmod(descriptor, offset_limit)
            if offset >= self._size:
                raise _Opaque
            if start < min(end, offset):
                yield start, min(end, offset)
            start = offset
            end = min(
                (offset // _SECTOR + 1 + more_sectors) * _SECTOR,
                offset + (1 << self.cluster_bits),
                self._size,
            )
        if start < end:
            yield start, end


def _join(
    clusters: Iterable[tuple[int, int]], cluster_bits: int
) -> list[tuple[int, int]]:
    """Join adjacent clusters into runs. Both are (start, end) offsets."""
    cluster_size = 1 << cluster_bits
    runs: list[tuple[int, int]] = []
    inflated = 0
    for start, end in clusters:
        if (end - start) * _MAX_EXPANSION < cluster_size:
            continue
        if runs and runs[-1][1] == start and inflated < _RUN_BYTES:
            runs[-1] = runs[-1][0], end
            inflated += cluster_size
        else:
            runs.append((start, end))
            inflated = cluster_size
    return runs
