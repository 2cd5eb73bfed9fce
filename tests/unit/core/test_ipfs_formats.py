# SPDX-License-Identifier: Apache-2.0
"""CIDs and UnixFS nodes: round trips, damage."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.ipfs import cids, unixfs
from glance_geo.core.ipfs.cids import CID
from glance_geo.core.ipfs.unixfs import Link
from tests.support.image_data.unixfs_nodes import (
    EMPTY_DIRECTORY,
    cid_of,
    file_node,
)

names = st.binary(min_size=32, max_size=32)
any_cid = st.builds(CID, st.sampled_from([cids.RAW, cids.DAG_PB]), names)
links = st.lists(st.builds(Link, any_cid, st.integers(0, 2**40)), max_size=20)


def test_cids_match_kubo():
    """The expected CID comes from Kubo 0.43 (``add --raw-leaves --cid-version
    1``).
    """
    assert str(cids.of_leaf(b'')) == (
        'bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku'
    )


@given(any_cid)
def test_cid_round_trips_as_text_and_binary(cid):
    assert cids.parse(str(cid)) == cid
    assert cids.from_binary(cid.binary) == cid


@given(any_cid, st.text(min_size=1))
def test_p7_non_canonical_cid_text_is_rejected(cid, extra):
    text = str(cid)
    # The last character has two padding bits, which must be zero.
    padded = text[:-1] + chr(ord(text[-1]) + 1)
    for other in (text.upper(), text[1:], text[:-1], text + extra, padded):
        with pytest.raises(errors.CIDInvalid):
            cids.parse(other)


@given(any_cid, st.binary(min_size=1))
def test_non_canonical_cid_bytes_are_rejected(cid, extra):
    data = cid.binary
    overlong_version = b'\x81\x00' + data[1:]
    for other in (data[1:], data[:-1], data + extra, overlong_version):
        with pytest.raises(errors.CIDInvalid):
            cids.from_binary(other)


@given(st.binary(max_size=2000), st.integers(0, 15999))
def test_p2_a_changed_block_is_noticed(data, bit):
    for cid in (cids.of_leaf(data), cid_of(data)):
        cids.verify(cid, data)
        if data:
            changed = bytearray(data)
            changed[bit // 8 % len(data)] ^= 1 << bit % 8
            with pytest.raises(errors.ChunkCorrupt):
                cids.verify(cid, changed)


@given(links)
def test_file_node_round_trip(given_links):
    node = unixfs.parse_file(file_node(given_links))
    assert node.links == tuple(given_links)
    assert node.size == sum(link.size for link in given_links)


@given(st.binary(max_size=300))
def test_parsing_arbitrary_bytes_raises_only_cid_invalid(data):
    try:
        unixfs.parse_file(data)
    except errors.CIDInvalid:
        pass


@given(links, st.data())
def test_a_truncated_node_is_rejected(given_links, data):
    """Only truncation is tested: the CID detects other corruption."""
    block = file_node(given_links)
    cut = data.draw(st.integers(0, len(block) - 1))
    with pytest.raises(errors.CIDInvalid):
        unixfs.parse_file(block[:cut])


def test_directories_and_inconsistent_file_nodes_are_rejected():
    with pytest.raises(errors.CIDInvalid, match='directory'):
        unixfs.parse_file(EMPTY_DIRECTORY)
    node = file_node([Link(cids.of_leaf(b'hello'), 5)])
    with pytest.raises(errors.CIDInvalid, match='does not match the sizes'):
        # Increase the file size, but not the block size.
        unixfs.parse_file(
            node.replace(b'\x18\x05\x20\x05', b'\x18\x06\x20\x05')
        )
