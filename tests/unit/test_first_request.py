# SPDX-License-Identifier: Apache-2.0
"""Verification of the response to the first request of a read."""

import pytest

from glance_geo.core import errors
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.replication.transfer.sources import _verify_frames

DATA = b'some bytes'


def response_frames():
    """Return the root, the segment and the data of a one-chunk manifest."""
    builder = ManifestBuilder()
    list(builder.add(Extent(len(DATA), name_of(DATA))))
    (segment,) = builder.finish()
    return builder.root(), segment, DATA


def checked(*frames):
    name = name_of(response_frames()[0])
    return [data for _, data in _verify_frames('site paris', name, 0, frames)]


def test_every_frame_of_a_response_is_verified():
    assert checked(*response_frames()) == list(response_frames())
    for position in range(3):
        frames = list(response_frames())
        frames[position] = b'false'
        with pytest.raises(
            errors.PeerMisbehaved, match='does not match the hash'
        ):
            checked(*frames)


def test_incomplete_manifest_is_not_misbehaviour():
    root, segment, data = response_frames()
    assert checked(root, b'', data) == [root]
    assert checked(b'', segment, data) == []
    assert checked(root, segment, b'') == [root, segment]
