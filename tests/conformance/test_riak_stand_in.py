# SPDX-License-Identifier: Apache-2.0
"""The Riak stand-in gives the answers that a real cluster gave."""

import pytest

from tests.support.riak import RiakCluster, transcripts

_UNUSED = 'the backend never sends this kind of request'
_WORST_ORDER = (
    'the answer depends on which replica responds first; the stand-in always '
    'chooses an empty fallback, and the recording happened to get the primary'
)
#: The reason for each remaining difference, by scene and step.
KNOWN_DIFFERENCES = {
    'absent, written, replaced': {7: f'head: {_UNUSED}'},
    'odd index entries': {9: f'range of an integer index: {_UNUSED}'},
    'nodes [4, 5] killed, asked at node 1': {17: _WORST_ORDER},
    'nodes [5] partitioned, asked at node 5': {11: _WORST_ORDER},
}


@pytest.mark.parametrize(
    'scene', transcripts.SCENES, ids=lambda scene: scene['name']
)
def test_stand_in_gives_the_recorded_answers(scene):
    with RiakCluster(5, version='3.2.2p1-nhse', timeout=0) as cluster:
        differences = transcripts.differences(cluster, scene)
    known = KNOWN_DIFFERENCES.get(scene['name'], {})
    assert differences.keys() == known.keys(), differences
