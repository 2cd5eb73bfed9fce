# SPDX-License-Identifier: Apache-2.0
"""Operator commands for replicas: list, prefetch, retry and evict. Eviction
never removes a required replica (P8).
"""

import json
from concurrent import futures
from types import SimpleNamespace

import pytest

from glance_geo.cmd.eviction import ImageEvict
from glance_geo.cmd.images import ImageList
from glance_geo.cmd.links import LinkList
from glance_geo.cmd.prefetch import Prefetch, PrefetchCancel
from glance_geo.cmd.transfers import (
    TransferList,
    TransferPause,
    TransferResume,
    TransferRetry,
)
from glance_geo.core import errors
from glance_geo.core.replicas.fetch_order import Obstacle
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.operations import pulls
from glance_geo.replication.runtime.backoff import Backoff
from tests.support import agents, commands
from tests.support.agents import IMAGE, data_of, has_complete_replica, read

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture
DATA = data_of(600_000)


@pytest.fixture
def run(monkeypatch):
    return lambda kind, site, *arguments: json.loads(
        commands.answer(kind, site, monkeypatch, *arguments, '-f', 'json')
    )


def wait(condition):
    agents.wait(condition, 120)


def agent_of(site):
    return SimpleNamespace(call=site.agent.local_server._dispatch)


def downloads(run, site):
    return [row for row in run(TransferList, site) if row['kind'] == 'image']


def created(sites, **properties):
    manifest = sites[0].create(DATA, **properties)
    wait(lambda: all(site.records.get('image', IMAGE) for site in sites))
    return manifest


def test_p8_a_pulled_replica_is_evicted_only_when_not_required(sites, run):
    paris, rennes, _ = sites
    manifest = created(sites)
    run(Prefetch, rennes, IMAGE)
    rennes.agent.sync_service.written()
    wait(
        lambda: (
            has_complete_replica(rennes, manifest)
            and not downloads(run, rennes)
        )
    )
    for site, reason in (
        (paris, 'the home site'),
        (rennes, 'prefetch cancel'),
    ):
        with pytest.raises(errors.ReplicaRequired, match=reason):
            run(ImageEvict, site, IMAGE)
    run(PrefetchCancel, rennes, '--image', IMAGE)
    assert run(ImageEvict, rennes, IMAGE)['stored_bytes'] >= len(DATA)
    assert paris.store.refs.leases() and not rennes.store.cached_replicas()
    assert run(ImageEvict, rennes, IMAGE)['stored_bytes'] == 0
    assert read(rennes, manifest) == DATA


def test_p8_concurrent_evictions_keep_one_of_the_last_two_replicas(sites):
    paris, *others = sites
    manifest = created(sites)
    for site in others:
        read(site, manifest)
        site.agent.transfers.fetcher.close_idle_sessions(force=True)
    paris.serving.stop()
    paris.serving = None
    with futures.ThreadPoolExecutor(6) as pool:
        evictions = [
            pool.submit(pulls.evict, agent_of(site), IMAGE)
            for site in others * 3
        ]
    assert {
        type(future.exception()) for future in evictions if future.exception()
    } == {errors.ReplicaRequired}
    assert any(
        site.store.cached_replicas() and has_complete_replica(site, manifest)
        for site in others
    )


def test_p9_failed_pulls_are_listed_and_retried_on_demand(sites, run):
    rennes = sites[1]
    # Only the command can trigger a retry.
    agents.fetches_of(rennes)._backoff = Backoff(1e6, 1e6)
    rennes.agent.chunks.fetch = lambda *arguments: Obstacle(
        ReplicaState.FAILED, 'the link is cut'
    )
    manifest = created(sites, geo_policy='sites', geo_sites='rennes')
    wait(lambda: run(TransferList, rennes, '--failed'))
    wait(lambda: run(ImageList, rennes, '--site', 'paris'))
    for arguments, count in {
        '--missing': 1,
        '--missing --site rennes': 1,
        '--missing --site paris': 0,
        '--site rennes': 0,
        '--policy sites --at-risk': 1,
        '--policy local': 0,
    }.items():
        assert len(run(ImageList, rennes, *arguments.split())) == count
    with pytest.raises(
        errors.ConfigurationInvalid, match='site lyon is not a member'
    ):
        run(ImageList, rennes, '--site', 'lyon')
    assert {
        link['site']: link['pending_bytes'] for link in run(LinkList, sites[0])
    } == {'rennes': len(DATA), 'nantes': 0}
    assert run(TransferRetry, rennes, '--image', IMAGE) == {'retried': 1}
    wait(lambda: downloads(run, rennes)[0]['next_attempt'])
    run(TransferPause, rennes, '--image', IMAGE)
    (row,) = downloads(run, rennes)
    assert row['paused_since'] and row['state']
    run(TransferResume, rennes)
    del rennes.agent.chunks.fetch
    wait(lambda: run(TransferRetry, rennes) == {'retried': 0})
    wait(
        lambda: (
            has_complete_replica(rennes, manifest)
            and not downloads(run, rennes)
        )
    )
    wait(lambda: not run(ImageList, rennes, '--at-risk'))
    assert not run(ImageList, rennes, '--missing')
