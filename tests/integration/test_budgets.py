# SPDX-License-Identifier: Apache-2.0
"""P6: budgets of links hold between real agents, and hold up nobody else."""

import random
import threading
import time

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.core.transfer.token_bucket import BURST_SECONDS
from glance_geo.operations import transfers
from glance_geo.replication.replicas import puller
from glance_geo.replication.rpc.listeners import serve_local
from glance_geo.replication.rpc.local import LocalAgent
from glance_geo.replication.transfer.pauses import ALL, Pauses
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture
RATE = 4_000_000
SIZE = 9_000_000


@pytest.fixture
def seen(sites):
    """An image of a site that all have heard of."""
    paris, *others = sites
    data = data_of(SIZE)
    manifest = paris.create(data)
    for site in others:
        wait(lambda site=site: site.records.get('image', IMAGE))
    return manifest, data


@pytest.mark.parametrize('end', ['where it is fetched', 'where it is given'])
def test_p6_an_image_comes_no_faster_than_its_link_may_carry(sites, seen, end):
    paris, rennes, _ = sites
    manifest, data = seen
    if end == 'where it is fetched':
        rennes.agent.transfers.traffic.incoming.set_limits(
            {'paris': RateSchedule(RATE)}
        )
    else:
        paris.agent.transfers.traffic.outgoing.set_limits(
            {'rennes': RateSchedule(RATE)}
        )
    began = time.monotonic()
    assert read(rennes, manifest) == data
    took = time.monotonic() - began
    assert took > SIZE / RATE - BURST_SECONDS
    for flow, site in (
        (rennes.agent.transfers.traffic.incoming, 'paris'),
        (paris.agent.transfers.traffic.outgoing, 'rennes'),
    ):
        moved = flow.state()['bytes'][site]
        assert moved.keys() == {'read'}
        assert SIZE <= moved['read'] < 1.02 * SIZE


def test_p6_a_range_goes_on_another_account_than_a_planned_copy(sites, seen):
    paris, rennes, _ = sites
    manifest, data = seen
    assert read(rennes, manifest, start=10, length=5) == data[10:15]
    assert paris.agent.transfers.traffic.outgoing.state()['bytes'][
        'rennes'
    ].keys() == {'boot'}
    rennes.agent.transfers.fetcher.pull(IMAGE, manifest)
    for flow, site in (
        (rennes.agent.transfers.traffic.incoming, 'paris'),
        (paris.agent.transfers.traffic.outgoing, 'rennes'),
    ):
        assert flow.state()['bytes'][site].keys() == {'boot', 'placement'}


def test_p6_a_tiny_limit_holds_no_worker_that_others_need(sites, seen):
    """Each of a site's exchanges waits, and another site reads as fast as
    ever."""
    paris, rennes, nantes = sites
    manifest, data = seen
    paris.agent.transfers.traffic.outgoing.set_limits(
        {'rennes': RateSchedule(1000)}
    )
    names = [
        extent.name
        for ref in paris.store.view([IMAGE], manifest).manifest().segments
        for extent in paris.store.view([IMAGE], manifest).segment(ref)
    ]
    peer = rennes.agent.peers['paris']

    def ask(start):
        try:
            with peer.chunks(
                IMAGE, manifest, names[start : start + 20]
            ) as its:
                list(its)
        except errors.GeoError:
            pass  # cut off when the test ends

    for start in range(0, 200, 20):
        threading.Thread(target=ask, args=(start,), daemon=True).start()
    wait(
        lambda: (
            paris.agent.transfers.traffic.outgoing.state()['waiting'].get(
                'read'
            )
            == 10
        )
    )
    # Each of them has a worker for a moment, whenever it may send a little.
    wait(lambda: paris.serving.state()['thread_pools']['data']['running'] == 0)
    assert read(nantes, manifest) == data
    peer.close()


@pytest.mark.parametrize('end', ['where it is fetched', 'where it is given'])
def test_p6_a_narrow_link_holds_up_no_read_that_another_one_can_serve(
    sites, seen, end
):
    paris, rennes, nantes = sites
    manifest, data = seen
    assert read(nantes, manifest) == data
    wait(
        lambda: all(
            each.rank is SourceRank.COMPLETE
            for each in rennes.agent.transfers.fetcher._find(IMAGE, manifest)
        )
    )
    if end == 'where it is fetched':
        rennes.agent.transfers.traffic.incoming.set_limits(
            {'paris': RateSchedule(50_000)}
        )
    else:
        paris.agent.transfers.traffic.outgoing.set_limits(
            {'rennes': RateSchedule(50_000)}
        )
    began = time.monotonic()
    assert read(rennes, manifest) == data
    # By the narrow link alone, 180 seconds.
    assert time.monotonic() - began < 30
    paris_gave = rennes.agent.transfers.traffic.incoming.state()['bytes'][
        'paris'
    ]
    assert sum(paris_gave.values()) < SIZE / 4


@pytest.mark.parametrize('end', ['where it is fetched', 'where it is given'])
@pytest.mark.parametrize('kind', ['site', 'image', 'all'])
def test_what_is_paused_stops_under_way_and_goes_on(sites, seen, end, kind):
    paris, rennes, _ = sites
    manifest, data = seen
    own, other = (paris, rennes) if 'given' in end else (rennes, paris)
    asked = {
        'site': {'kind': 'site', 'name': other.name, 'names': []},
        'image': {'kind': 'image', 'name': IMAGE, 'names': [IMAGE]},
        'all': {'kind': 'site', 'name': ALL, 'names': []},
    }[kind]
    rennes.agent.transfers.traffic.incoming.set_limits(
        {'paris': RateSchedule(1_000_000)}
    )
    rennes.agent.storage.pass_through.stall_timeout = 1.0
    failed = []

    def begin():
        try:
            read(rennes, manifest)
        except errors.ImageDataUnavailable as error:
            failed.append(str(error))

    reader = threading.Thread(target=begin)
    reader.start()
    wait(lambda: rennes.agent.transfers.fetcher.chunks_received > 5)
    own.agent.transfers.traffic.pause(asked)
    reader.join(120)
    assert 'paused' in failed[0]
    assert not has_complete_replica(rennes, manifest)
    own.agent.transfers.traffic.resume(asked if kind == 'site' else {})
    rennes.agent.transfers.traffic.set_limits(RateSchedule(), {})
    assert read(rennes, manifest) == data


def test_a_pause_outlives_the_agent(sites, seen):
    _, rennes, _ = sites
    rennes.agent.transfers.traffic.pause(
        {'kind': 'site', 'name': 'paris', 'names': []}
    )
    again = Pauses(rennes.records.local_state)
    again.reload()
    with pytest.raises(errors.TransferPaused, match='site paris'):
        again.check('paris', IMAGE)
    again.check('nantes', IMAGE)
    rennes.agent.transfers.traffic.resume({})
    assert again.reload()
    again.check('paris', IMAGE)


def test_who_waits_for_his_turn_ends_with_the_agent(sites, seen):
    _, rennes, _ = sites
    flow = rennes.agent.transfers.traffic.incoming
    flow.set_limits({'paris': RateSchedule(1000)})
    claim = flow.create_ticket('paris', Priority.READ)
    while flow.try_acquire(claim, 100_000)[0]:
        pass
    threading.Timer(0.2, rennes.agent.transfers.traffic.stop).start()
    with pytest.raises(errors.Unreachable, match='is shutting down'):
        flow.acquire(claim, 100_000, lambda: None)


def test_an_operator_stops_what_he_names(sites, seen, tmp_path):
    _, rennes, _ = sites
    image = rennes.records.get('image', IMAGE)
    path = str(tmp_path / 'agent.sock')
    serving = serve_local(rennes.agent.local_server, path)
    agent = LocalAgent(path)
    with pytest.raises(errors.ConfigurationInvalid, match='no site pari '):
        transfers.pause(agent, 'pari')
    with pytest.raises(errors.ConfigurationInvalid, match='is not paused'):
        transfers.resume(agent, 'paris')
    transfers.pause(agent, 'paris')
    found = transfers.pause(agent, image=image)
    assert {its.name for its in found if its.paused_since} == {'paris', IMAGE}
    assert transfers.pause(agent, 'paris') == found
    found = transfers.resume(agent, image=IMAGE)
    assert {its.name for its in found if its.paused_since} == {'paris'}
    found = transfers.resume(agent)
    assert not any(its.paused_since for its in found)
    serving.stop()


def test_p6_a_tiny_limit_holds_up_no_copy_that_comes_by_another_link(
    sites, monkeypatch
):
    """Each large image waits for the one before, and a few come at a time."""
    monkeypatch.setattr(puller, '_LARGE_BYTES', 1000)
    paris, rennes, nantes = sites
    rennes.agent.transfers.traffic.set_limits(
        RateSchedule(), {'paris': RateSchedule(1000)}
    )

    def create(site, image, size):
        manifest = uploads.create(
            site.records,
            site.store,
            site.name,
            image,
            random.Random(image).randbytes(size),
            # Nobody else has it, who could give it by another link.
            geo_policy='sites',
            geo_sites='rennes',
        )
        site.agent.exchange.written()
        return manifest

    slow = [IMAGE[:-1] + str(digit) for digit in range(6)]
    for at, image in enumerate(slow):
        create(paris, image, 1_000_000 + at)
    wait(
        lambda: (
            rennes.agent.transfers.traffic.incoming.saturating_image('paris')
            in slow
        )
    )
    other = IMAGE.replace('1', '2')
    manifest = create(nantes, other, 3_000_000)

    def has_come():
        here, total, _ = rennes.store.view([other], manifest).chunk_counts()
        return total and here == total

    wait(has_come, 120)
    assert rennes.agent.chunks.puller.is_throttled(
        rennes.agent.transfers.traffic.incoming.saturating_image('paris')
    )
    assert len(rennes.agent.chunks.puller.queue.workers) < 12
    rennes.agent.transfers.traffic.set_limits(RateSchedule(), {})
    wait(
        lambda: (
            not rennes.agent.chunks.puller.attempts.states()
            and not len(rennes.agent.chunks.puller.queue)
        ),
        120,
    )
