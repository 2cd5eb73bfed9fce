# SPDX-License-Identifier: Apache-2.0
"""The fetcher records arrivals while other threads read them."""

import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.replication.replicas.inventory import ReplicaChanges

MANIFEST = bytes(32)


@pytest.fixture
def frequent_thread_switches():
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(interval)


def test_p9_concurrent_arrivals_keep_the_source_of_a_replica(
    runtime, frequent_thread_switches
):
    changes = ReplicaChanges(runtime, None)
    changes.record_arrival('image', MANIFEST, 1, 1, 'site paris')

    def reuse_local_chunks():
        for _ in range(20_000):
            changes.record_arrival('image', MANIFEST, 1, 1, None)
            assert changes.latest_source(MANIFEST) == 'paris'

    with ThreadPoolExecutor() as pool:
        for future in [pool.submit(reuse_local_chunks) for _ in range(3)]:
            future.result()
