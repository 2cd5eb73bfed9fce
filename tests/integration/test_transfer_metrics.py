# SPDX-License-Identifier: Apache-2.0
"""P9: metrics of transfers, and of the readers that wait for them."""

import shutil
import subprocess

import pytest
from prometheus_client import generate_latest

from glance_geo.core import errors
from glance_geo.replication.api.listeners import serve_local
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.rpc.local_client import (
    LocalAgent,
    notification_path,
)
from tests.support import agents
from tests.support.agents import IMAGE, data_of, read, wait

authority = agents.authority  # fixtures
sites = agents.sites


def metrics(site):
    return {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for metric in StatusCollector(site.agent.status).collect()
        for sample in metric.samples
    }


def test_p9_metrics_count_read_hits_and_waits(sites, tmp_path):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(3_000_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    path = str(tmp_path / 'agent.sock')
    hints = []
    listener = serve_local(None, path)
    listener.receive_notifications(
        notification_path(path),
        lambda: hints.append(1),
        rennes.agent.transfers.traffic.tracker.record_read_report,
    )
    agent = LocalAgent(path)
    agent.was_read(7, 3)
    agent.changed()
    wait(lambda: hints)
    listener.stop()
    assert len(hints) == 1
    site = ('site', 'rennes')
    samples = metrics(rennes)
    assert samples['glance_geo_reads_waiting', site] == 0
    priority = ('priority', 'read')
    assert samples['glance_geo_read_waits_total', priority, site] > 0
    assert samples['glance_geo_read_wait_seconds_total', priority, site] > 0
    for where, count in (('local', 7), ('missing', 3)):
        name = 'glance_geo_read_chunks_total'
        assert samples[name, ('result', where), site] == count


def test_p9_the_first_transfer_over_a_link_is_an_increase(sites):
    paris, rennes, _ = sites
    before = metrics(rennes)
    manifest = paris.create(data_of(100_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    name = 'glance_geo_transfer_bytes_total'
    moved = [
        key for key, value in metrics(rennes).items() if name in key and value
    ]
    assert [before.get(key) for key in moved] == [0]


def test_p9_metrics_count_transfer_failures(sites, monkeypatch):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    before = metrics(rennes)

    def refuse(*arguments):
        raise errors.PeerRefused('a test')

    monkeypatch.setattr(paris.agent.block_server, '_authorize', refuse)
    with pytest.raises(errors.ImageDataUnavailable):
        rennes.agent.transfers.fetcher.pull(IMAGE, manifest)
    labels = ('peer', 'paris'), ('reason', 'refused'), ('site', 'rennes')
    name = 'glance_geo_transfer_failures_total'
    assert (before[name, *labels], metrics(rennes)[name, *labels]) == (0, 1)


@pytest.mark.skipif(
    not shutil.which('promtool'),
    reason='needs promtool: apt-get install prometheus',
)
def test_metrics_follow_the_prometheus_conventions(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    subprocess.run(
        ['promtool', 'check', 'metrics'],
        input=generate_latest(StatusCollector(rennes.agent.status)),
        check=True,
    )
