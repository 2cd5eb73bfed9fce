# SPDX-License-Identifier: Apache-2.0
"""P9: metrics of transfers, and of the readers that wait for them."""

import shutil
import subprocess
from unittest import mock

import pytest
from prometheus_client import generate_latest

from glance_geo.core import errors
from glance_geo.replication.monitoring.metrics import StatusCollector
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.replicas import MB, create_and_read

SITE = ('site', 'rennes')


@pytest.fixture
def image(cloud, rng):
    paris, *_ = cloud
    return create_and_read(cloud, paris, rng.randbytes(3 * MB))


def metrics(node):
    return {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for metric in StatusCollector(node.status).collect()
        for sample in metric.samples
    }


@pytest.mark.real_time
def test_p9_metrics_count_read_hits_and_waits(make_cloud, rng):
    """glance-api reports the hits in a datagram."""
    paris, rennes = cloud = make_cloud('paris', 'rennes')
    image = paris.images.create(rng.randbytes(3 * MB))
    cloud.sync()
    for result in ('missing', 'local'):
        key = 'glance_geo_read_chunks_total', ('result', result), SITE
        before = metrics(rennes)[key]
        rennes.images.download(image)
        cloud.wait_for(lambda k=key, n=before: metrics(rennes)[k] > n)
    samples, priority = metrics(rennes), ('priority', 'read')
    assert samples['glance_geo_reads_waiting', SITE] == 0
    assert samples['glance_geo_read_waits_total', priority, SITE] > 0
    assert samples['glance_geo_read_wait_seconds_total', priority, SITE] > 0


def test_p9_the_first_transfer_over_a_link_is_an_increase(cloud, image):
    _, rennes, _ = cloud
    before = metrics(rennes)
    rennes.images.download(image)
    name = 'glance_geo_transfer_bytes_total'
    moved = [
        key for key, value in metrics(rennes).items() if name in key and value
    ]
    assert [before.get(key) for key in moved] == [0]


def test_p9_metrics_count_transfer_failures(cloud, image, monkeypatch):
    paris, rennes, _ = cloud
    before = metrics(rennes)
    refuse = mock.Mock(side_effect=errors.PeerRefused('a test'))
    monkeypatch.setattr(paris.agent.block_server, '_authorize', refuse)
    with pytest.raises(RequestFailed):
        rennes.images.download(image)
    labels = ('peer', 'paris'), ('reason', 'refused'), SITE
    name = 'glance_geo_transfer_failures_total'
    assert (before[name, *labels], metrics(rennes)[name, *labels]) == (0, 1)


@pytest.mark.skipif(
    not shutil.which('promtool'),
    reason='needs promtool: apt-get install prometheus',
)
def test_metrics_follow_the_prometheus_conventions(cloud, image):
    _, rennes, _ = cloud
    rennes.images.download(image)
    subprocess.run(
        ['promtool', 'check', 'metrics'],
        input=generate_latest(StatusCollector(rennes.status)),
        check=True,
    )
