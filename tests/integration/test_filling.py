# SPDX-License-Identifier: Apache-2.0
"""The rest of an image comes to where some of it was read, if ``geo_fill``
says so, and nobody pays for it who reads or keeps something (P5, P6, P8)."""

import pytest

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.progress import ReplicaState
from glance_geo.core.transfer import schedule
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.replication.replicas import fill, replica_status, watcher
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
    monkeypatch.setattr(watcher, '_DUE_SECONDS', 0.1)
    monkeypatch.setattr(fill, '_QUIET_SECONDS', 0.3)
    monkeypatch.setattr(fill, '_CHECK_SECONDS', 0.05)
    # Or a reader that goes would leave nothing.
    monkeypatch.setattr(schedule, '_READ_AHEAD_MIN', 8)


def known(sites, **properties):
    """An image of paris, of which rennes has heard."""
    paris, rennes, _ = sites
    manifest = paris.create(data_of(SIZE), **properties)
    wait(lambda: rennes.records.get('image', IMAGE))
    return manifest


def read_part(site, manifest):
    assert len(read(site, manifest, start=10, length=5)) == 5


def break_off(site, manifest):
    """Begin to read the whole image, and go."""
    pieces, _ = ImageReader(
        site.store, IMAGE, manifest, site.agent.storage
    ).read()
    next(pieces)
    pieces.close()


def decided(site):
    """Return what a site decides when nobody reads any more, as it does."""
    filler, found = site.agent.chunks.filler, []
    wanted = filler._fill_mode

    def decide(*arguments):
        found.append(wanted(*arguments))
        return found[-1]

    filler._fill_mode = decide
    return found


def slow(site, rate=500_000):
    site.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(rate)}
    )


def moved(site):
    found = site.agent.transfers.traffic.incoming.state()['bytes']
    return found.get('paris', {}).get('prefetch', 0)


def place(site):
    """Return how the image is at a site, as its own records have it."""
    bits = read_image_info(site.records.get('image', IMAGE))
    (found,) = replica_status.list_replicas(
        site.records,
        bits,
        {site.name: [site.agent.node]},
        site.agent.storage.local_progress.current_reports(IMAGE),
    )
    return found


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
def test_p5_the_rest_comes_if_the_image_says_so(sites, fill, do, comes):
    paris, rennes, nantes = sites
    manifest = known(sites, **({'geo_fill': fill} if fill else {}))
    slow(rennes)
    found = decided(rennes)
    do(rennes, manifest)
    wait(lambda: found)
    assert found[0] == (fill if comes else None)
    if comes:
        slow(rennes, 50_000_000)
        wait(lambda: has_complete_replica(rennes, manifest))
        wait(lambda: not rennes.agent.chunks.filler.attempts.states())
        assert moved(rennes) > 0
    else:
        assert moved(rennes) == 0
    assert not nantes.store.replicas()


def test_an_image_goes_before_what_is_usual_at_a_site(sites):
    _, rennes, nantes = sites
    manifest = known(sites)
    wait(lambda: nantes.records.get('image', IMAGE))
    rennes.agent.chunks.filler.default_mode = 'always'
    read_part(rennes, manifest)
    found = decided(nantes)
    read_part(nantes, manifest)
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: found)
    assert found == [None]
    # It may go like any copy that was read.
    wait(lambda: not rennes.agent.chunks.filler.attempts.states())
    assert rennes.agent.storage.evictor.evictable()


def test_p9_it_is_said_why_the_rest_comes(sites, caplog):
    caplog.set_level('INFO')
    _, rennes, _ = sites
    manifest = known(sites, geo_fill='always')
    slow(rennes)
    read_part(rennes, manifest)
    wait(lambda: place(rennes).progress.state is ReplicaState.PULLING)
    found = place(rennes)
    assert found.placement == 'allowed'
    assert found.reason == (
        'geo_fill=always: the rest of the image is downloaded because part '
        'of it was read at this site'
    )
    assert IMAGE in rennes.agent.status()['pulling']
    slow(rennes, 50_000_000)
    wait(lambda: place(rennes).progress.state is ReplicaState.COMPLETE)
    assert place(rennes).reason.startswith('geo_policy=on-demand')
    wait(lambda: any('geo_fill=always wants it' in m for m in caplog.messages))


@pytest.mark.parametrize('how', ['policy', 'deletion', 'pause'])
def test_p6_it_stops_when_it_is_not_wanted_any_more(sites, how):
    paris, rennes, _ = sites
    manifest = known(sites, geo_fill='always')
    slow(rennes, 200_000)
    read_part(rennes, manifest)
    wait(lambda: moved(rennes) > 0)
    traffic = rennes.agent.transfers.traffic
    attempts = rennes.agent.chunks.filler.attempts
    if how == 'pause':
        traffic.pause({'kind': 'image', 'name': IMAGE, 'names': [IMAGE]})
        wait(lambda: place(rennes).progress.state is ReplicaState.FAILED)
        assert 'paused' in attempts.states()[IMAGE].error
        slow(rennes, 50_000_000)
        traffic.resume({})
        wait(lambda: has_complete_replica(rennes, manifest))
        return
    change = {
        'policy': {'prop:geo_fill': {'value': 'never', 'removed': False}},
        'deletion': {'deletion': {'status': 'deleted', 'deleted': True}},
    }[how]
    paris.records.update('image', IMAGE, lambda present: change)
    paris.agent.sync_service.written()
    wait(lambda: not attempts.states())
    # What was asked for before may still come.
    slow(rennes, 50_000_000)
    wait(
        lambda: all(
            its.is_idle and not its.schedule._requests
            for its in (
                rennes.agent.transfers.fetcher._streams.transfers.values()
            )
        )
    )
    assert not has_complete_replica(rennes, manifest)


def test_p8_no_copy_goes_for_what_nobody_waits_for(sites, rng):
    paris, rennes, _ = sites
    other = create(paris, SMALL, rng.randbytes(4_000_000))
    fetch(rennes, SMALL, other)
    rennes.store.limit = 10_000_000
    manifest = known(sites, geo_fill='always')
    read_part(rennes, manifest)
    wait(lambda: place(rennes).progress.state is ReplicaState.DOES_NOT_FIT)
    assert 'without evicting other replicas' in place(rennes).progress.error
    # Nobody is woken for it.
    assert rennes.agent.status()['pulls']['does not fit'] == 0
    rennes.agent.chunks.collector.collect()
    assert rennes.store.find_image_id([SMALL], other)
    assert rennes.agent.storage.evictor.stats.replicas == 0
    rennes.store.limit = 20_000_000
    rennes.agent.chunks.retry_now()
    wait(lambda: has_complete_replica(rennes, manifest))
