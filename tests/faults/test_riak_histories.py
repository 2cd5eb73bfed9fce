# SPDX-License-Identifier: Apache-2.0
"""Under any Riak node failure, responses are correct or 503 (P1, P4)."""

import os

import pytest

from tests.riak import histories
from tests.support import metadata_backends

pytestmark = pytest.mark.system

STEPS = 60
# The Riak model hides expired tombstones but still scans them. After thousands
# of histories on one cluster, a key scan can exceed the clients' timeout.
HISTORIES_PER_CLUSTER = 100


def _run_histories(tmp_path, seeds):
    real = os.environ.get('GLANCE_GEO_TEST_RIAK')
    url = real and metadata_backends.url('riak', tmp_path)
    for start in range(0, len(seeds), HISTORIES_PER_CLUSTER):
        with histories.Histories(url) as runner:
            for seed in seeds[start : start + HISTORIES_PER_CLUSTER]:
                runner.run(seed, STEPS)


def test_p4_responses_are_correct_or_503(tmp_path):
    """Uses fixed seeds; the long test uses random ones."""
    _run_histories(tmp_path, range(8))


@pytest.mark.long
def test_p4_responses_are_correct_or_503_in_many_histories(tmp_path, rng):
    _run_histories(tmp_path, [rng.getrandbits(32) for _ in range(2000)])


def test_checker_detects_anomalies_with_default_quorums():
    """Riak's defaults allow both incomplete lists and wrong reads. Search the
    histories for a wrong read.
    """
    with histories.Histories(options='&pr=0&pw=0') as runner:
        for seed in range(20):
            try:
                runner.run(seed, STEPS)
            except histories.Wrong as anomaly:
                assert isinstance(anomaly.__cause__, histories.Wrong), anomaly
                if 'is neither of' in str(anomaly.__cause__):
                    return
    pytest.fail('no history had a wrong read')
