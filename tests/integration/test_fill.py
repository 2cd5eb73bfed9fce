# SPDX-License-Identifier: Apache-2.0
"""``geo_fill`` downloads the rest of a partly read image, without delaying
reads or evicting other replicas (P5, P6, P8).
"""

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.replicas import plan
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.core.transfer import schedule
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.replicas import (
    chunk_backend,
    replica_status,
    watcher,
)
from glance_geo.replication.rpc.local_messages import (
    PauseRequest,
    ResumeRequest,
)
from glance_geo.store.download import ImageReader
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.small_stores import SMALL, create, fetch

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites
SIZE = 6_000_000


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(watcher, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_QUIET_SECONDS', 0.3)
    monkeypatch.setattr(plan, 'FILL_CHECK_SECONDS', 0.05)
    # Otherwise read-ahead would fetch the whole image for an aborted read.
    monkeypatch.setattr(schedule, '_READ_AHEAD_MIN', 8)


def create_image(sites, **properties):
    """Create an image at paris and wait until rennes has its record."""
    paris, rennes, _ = sites
    manifest = paris.create(data_of(SIZE), **properties)
    wait(lambda: rennes.records.get('image', IMAGE))
    return manifest


def read_part(site, manifest):
    assert len(read(site, manifest, start=10, length=5)) == 5


def break_off(site, manifest):
    """Start to read the whole image, then abort."""
    pieces, _ = ImageReader(
        site.store, IMAGE, manifest, site.agent.storage
    ).read()
    next(pieces)
    pieces.close()


def record_decisions(site):
    """Return a list that collects the site's fill decisions."""
    controller, decisions = site.agent.chunks.controller, []
    observe = controller._observe

    def decide(*arguments):
        observed = observe(*arguments)
        if observed.local.read:
            fetch = plan.desired_fetch(observed)
            decisions.append(fetch and fetch.fill)
        return observed

    controller._observe = decide
    return decisions


def slow(site, rate=500_000):
    site.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(rate)}
    )


def filled_bytes(site):
    by_site = site.agent.transfers.traffic.incoming.state().bytes
    return by_site.get('paris', {}).get('prefetch', 0)


def replica_at(site):
    """Return the image's replica status at a site, from that site's
    records.
    """
    image_info = read_image_info(site.records.get('image', IMAGE))
    (replica,) = replica_status.list_replicas(
        site.records,
        image_info,
        {site.name: [site.agent.node]},
        site.agent.storage.local_progress.current_reports(IMAGE),
    )
    return replica


@pytest.mark.parametrize(
    ('fill', 'do', 'comes'),
    [
        ('always', read_part, True),
        ('always', break_off, True),
        ('read', break_off, True),
        ('read', read_part, False),
        ('never', break_off, False),
        (None, read_part, False),
    ],
)
def test_p5_the_fill_follows_the_image_property(sites, fill, do, comes):
    paris, rennes, nantes = sites
    manifest = create_image(sites, **({'geo_fill': fill} if fill else {}))
    slow(rennes)
    decisions = record_decisions(rennes)
    do(rennes, manifest)
    wait(lambda: decisions)
    assert decisions[0] == (fill if comes else None)
    if comes:
        slow(rennes, 50_000_000)
        wait(lambda: has_complete_replica(rennes, manifest))
        wait(lambda: not agents.fetches_of(rennes))
        assert filled_bytes(rennes) > 0
    else:
        assert filled_bytes(rennes) == 0
    assert not nantes.store.replicas()


def test_the_site_default_applies_to_an_image_without_geo_fill(sites):
    _, rennes, nantes = sites
    manifest = create_image(sites)
    wait(lambda: nantes.records.get('image', IMAGE))
    rennes.agent.chunks.set_default_fill('always')
    read_part(rennes, manifest)
    decisions = record_decisions(nantes)
    read_part(nantes, manifest)
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: decisions)
    assert decisions == [None]
    # A filled replica can be evicted like any cached replica.
    wait(lambda: not agents.fetches_of(rennes))
    assert rennes.agent.chunks.evictor.evictable()


def test_p9_the_reason_for_a_fill_is_reported(sites, caplog):
    caplog.set_level('INFO')
    _, rennes, _ = sites
    manifest = create_image(sites, geo_fill='always')
    slow(rennes)
    read_part(rennes, manifest)
    wait(lambda: replica_at(rennes).progress.state is ReplicaState.PULLING)
    replica = replica_at(rennes)
    assert replica.placement == 'allowed'
    assert replica.reason == (
        'geo_fill=always: the rest of the image is downloaded because part '
        'of it was read at this site'
    )
    assert IMAGE in rennes.agent.status().pulling
    slow(rennes, 50_000_000)
    wait(lambda: replica_at(rennes).progress.state is ReplicaState.COMPLETE)
    assert replica_at(rennes).reason.startswith('geo_policy=on-demand')
    expected = 'after a background fill (geo_fill=always)'
    wait(lambda: any(expected in m for m in caplog.messages))


@pytest.mark.parametrize('how', ['policy', 'deletion', 'pause'])
def test_p6_a_fill_stops_when_it_is_no_longer_required(sites, how):
    paris, rennes, _ = sites
    manifest = create_image(sites, geo_fill='always')
    slow(rennes, 200_000)
    read_part(rennes, manifest)
    wait(lambda: filled_bytes(rennes) > 0)
    traffic = rennes.agent.transfers.traffic
    fetches = agents.fetches_of(rennes)
    if how == 'pause':
        traffic.pause(PauseRequest(kind='image', name=IMAGE, names=[IMAGE]))
        wait(lambda: replica_at(rennes).progress.state is ReplicaState.PAUSED)
        assert 'paused' in fetches.status(IMAGE).error
        slow(rennes, 50_000_000)
        traffic.resume(ResumeRequest())
        wait(lambda: has_complete_replica(rennes, manifest))
        return
    change = {
        'policy': {'prop:geo_fill': {'value': 'never', 'removed': False}},
        'deletion': {'deletion': {'status': 'deleted', 'deleted': True}},
    }[how]
    paris.records.update('image', IMAGE, lambda present: change)
    paris.agent.sync_service.written()
    wait(lambda: not fetches)
    # Keep the limit: without it, the requests that are already waiting for
    # bandwidth could deliver the whole image.
    wait(
        lambda: all(
            transfer.is_idle and not transfer.schedule._requests
            for transfer in (
                rennes.agent.transfers.fetcher._dispatcher._downloads.values()
            )
        )
    )
    assert not has_complete_replica(rennes, manifest)


def test_p8_a_fill_evicts_no_replica(sites, rng):
    paris, rennes, _ = sites
    other = create(paris, SMALL, rng.randbytes(4_000_000))
    fetch(rennes, SMALL, other)
    rennes.store.limit = 10_000_000
    manifest = create_image(sites, geo_fill='always')
    read_part(rennes, manifest)
    wait(
        lambda: replica_at(rennes).progress.state is ReplicaState.DOES_NOT_FIT
    )
    assert (
        'without evicting other replicas' in replica_at(rennes).progress.error
    )
    # Nobody is woken for it.
    assert rennes.agent.status().pulls['does not fit'] == 0
    rennes.agent.chunks.collector.collect()
    assert rennes.store.find_image_id([SMALL], other)
    assert rennes.agent.chunks.evictor.stats.replicas == 0
    rennes.store.limit = 20_000_000
    rennes.agent.chunks.controller.retry_now()
    wait(lambda: has_complete_replica(rennes, manifest))
