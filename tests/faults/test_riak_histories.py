# SPDX-License-Identifier: Apache-2.0
"""P1 and P4 on Riak: whatever befalls its nodes, users are told what is right,
or 503."""

import os

import pytest

from tests.riak import histories
from tests.support import metadata_backends

pytestmark = pytest.mark.system

STEPS = 60


def _hold(tmp_path, seeds):
    real = os.environ.get('GLANCE_GEO_TEST_RIAK')
    with histories.Histories(
        real and metadata_backends.url('riak', tmp_path)
    ) as made:
        for seed in seeds:
            made.run(seed, STEPS)


def test_p4_users_are_told_what_is_right_or_503(tmp_path):
    """The same ones each time; the long test goes on with others."""
    _hold(tmp_path, range(20))


@pytest.mark.long
def test_p4_users_are_told_what_is_right_or_503_for_long(tmp_path, rng):
    _hold(tmp_path, [rng.getrandbits(32) for _ in range(2000)])


def test_the_judge_finds_what_is_wrong_with_riaks_own_defaults():
    with (
        histories.Histories(options='&pr=0&pw=0') as made,
        pytest.raises(histories.Wrong, match='is neither of'),
    ):
        for seed in range(20):
            made.run(seed, STEPS)
