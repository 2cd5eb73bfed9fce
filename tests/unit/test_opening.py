# SPDX-License-Identifier: Apache-2.0
"""The first answer of a read."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.replication.transfer.first_request import _verify_frames

DATA = b'some bytes'


def answer():
    """Return a manifest of one chunk: its root, its segment and that."""
    builder = ManifestBuilder()
    list(builder.add(Extent(len(DATA), name_of(DATA))))
    (segment,) = builder.finish()
    return builder.root(), segment, DATA


def checked(*frames):
    name = name_of(answer()[0])
    return [data for _, data in _verify_frames('site paris', name, 0, frames)]


def test_all_of_an_answer_is_verified():
    assert checked(*answer()) == list(answer())
    for false in range(3):
        frames = list(answer())
        frames[false] = b'false'
        with pytest.raises(
            errors.PeerMisbehaved, match='does not match the hash'
        ):
            checked(*frames)


def test_a_node_that_lost_some_of_a_manifest_does_no_wrong():
    root, segment, data = answer()
    assert checked(root, b'', data) == [root]
    assert checked(b'', segment, data) == []
    assert checked(root, segment, b'') == [root, segment]
