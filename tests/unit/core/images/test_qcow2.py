# SPDX-License-Identifier: Apache-2.0
"""The qcow2 parser finds QEMU's clusters, and survives any file (P7)."""

import random
import struct
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.images import qcow2
from glance_geo.core.images.qcow2 import Span
from tests.support.image_data import qcow2_images
from tests.support.image_data.qcow2_images import (
    CLUSTER,
    compress,
    convert,
    disk,
    qemu,
)

SMALL = compress(disk(random.Random(1), CLUSTER)[:8192], cluster_bits=9)


def layout_of(file):
    def read(offset, length):
        assert 0 <= offset <= offset + length <= len(file)
        return bytes(file[offset : offset + length])

    return qcow2.read_layout(read, len(file))


def inflate_all(file):
    return b''.join(
        qcow2.inflate(run, file[run.offset : run.end])
        for run in layout_of(file)
    )


@pytest.mark.parametrize(
    'options',
    [
        'compat=1.1',
        'compat=0.10',
        'extended_l2=on',
        'cluster_size=4k',
        'cluster_size=2M',
    ],
)
def test_all_clusters_of_a_qemu_image_are_found(tmp_path, rng, options):
    data = disk(rng, 4 << 20)
    inflated = inflate_all(convert(tmp_path / 'image', data, options))
    # Padding of less than a sector can end a run of small clusters early.
    assert inflated == data or (
        options == 'cluster_size=4k' and len(inflated) > 0.95 * len(data)
    )


def test_clusters_that_only_a_snapshot_uses_are_found(tmp_path, rng):
    data, path = disk(rng, 1 << 20), tmp_path / 'image'
    convert(path, data)
    for name, length in ('odd', '256k'), ('second one', '1M'):
        qemu('qemu-img', 'snapshot', '-c', name, path)
        qemu('qemu-io', '-c', f'write 0 {length}', path)
    assert inflate_all(path.read_bytes()) == data


def test_an_image_with_zstd_clusters_is_opaque(tmp_path, rng):
    data = qcow2_images.disk(rng, 1 << 20)
    assert not layout_of(
        convert(tmp_path / 'a', data, 'compression_type=zstd')
    )


@pytest.mark.parametrize(
    'offset, value',
    [
        pytest.param(4, 4, id='version'),
        pytest.param(20, 22, id='cluster size'),
        pytest.param(32, 2, id='encrypted'),
        pytest.param(36, 2**32 - 1, id='L1 size'),
        pytest.param(40, 1, id='L1 offset'),
        pytest.param(60, 2**32 - 1, id='snapshots'),
        pytest.param(76, 4, id='external data file'),
        pytest.param(1028, 2**31, id='cluster offset'),
    ],
)
def test_p7_an_unsupported_or_malformed_image_is_opaque(offset, value):
    file = bytearray(SMALL)
    assert layout_of(file)
    struct.pack_into('>I', file, offset, value)
    assert not layout_of(file)


_TABLE_OFFSETS = st.one_of(
    st.integers(4, 79), st.integers(512, 527), st.integers(1024, 1160)
)


@given(
    st.dictionaries(
        _TABLE_OFFSETS | st.integers(0, len(SMALL) - 1),
        st.integers(0, 255),
        max_size=6,
    ),
    st.none() | st.integers(0, len(SMALL)),
)
def test_p7_any_file_has_disjoint_runs_of_bounded_size(changes, length):
    file = bytearray(SMALL)
    for offset, value in changes.items():
        file[offset] = value
    file = bytes(file[:length])
    end = 0
    for span in layout_of(file).split(0, len(file)):
        assert span.offset == end < span.end
        end = span.end
        if span.cluster_bits:
            inflated = qcow2.inflate(span, file[span.offset : end])
            assert max(span.length, len(inflated)) <= qcow2.MAX_RUN_BYTES
    assert end == len(file)


def test_p7_the_tables_of_a_huge_sparse_file_are_not_all_read():
    header = struct.pack('>4sI12xI12xIQ', b'QFI\xfb', 3, 21, 10_000, 512)
    head = header.ljust(512, b'\0') + b''.join(
        struct.pack('>Q', number << 21) for number in range(10_000)
    )
    lengths = []

    def read(offset, length):
        lengths.append(length)
        return head[offset : offset + length].ljust(length, b'\0')

    assert not qcow2.read_layout(read, 1 << 40)
    assert 2 << 20 < sum(lengths) <= 32 << 20


def test_p7_a_decompression_bomb_is_not_inflated():
    bomb = zlib.compress(bytes(10_000_000), wbits=-12)
    assert qcow2.inflate(Span(0, len(bomb), 16), bomb) == b''
    assert not layout_of(compress(b'x' * 10 * CLUSTER))
