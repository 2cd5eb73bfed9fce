# SPDX-License-Identifier: Apache-2.0
"""Requests for images that have not been replicated yet, in simulated time.

The real data API and ``LocalAgent`` call complete agents.
"""

import uuid

import pytest
from glance.common import exception

from glance_geo.db.api import DataAPI
from glance_geo.db.calls import image_lookup
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.replication.sync import catch_up
from tests.faults import simulated_cloud
from tests.support.callers import caller

make_cloud = simulated_cloud.make_cloud  # a fixture
OWNER, STRANGER = caller('one'), caller('two')
TIMEOUT = 3.0


class Glance:
    """The data API of one site. Its writes notify no peer."""

    def __init__(self, cloud, site):
        self._clock = cloud.clock
        self.api = DataAPI(
            cloud[site].records, LocalAgent(site, catch_up_timeout=TIMEOUT)
        )

    def create(self):
        values = {'status': 'queued', 'owner': OWNER.owner}
        return self.api.image_create(OWNER, values)['id']

    def shows(self, image, context=OWNER):
        try:
            return self.api.image_get(context, image)['id'] == image
        except (exception.ImageNotFound, exception.Forbidden):
            return False

    def seconds_to_miss(self, image=None, context=OWNER):
        started = self._clock.now
        assert not self.shows(image or str(uuid.uuid4()), context)
        return self._clock.now - started


@pytest.fixture
def cloud(make_cloud, monkeypatch):
    def call(agent, path, message):
        return cloud[agent._path].agent.local_server._dispatch(path, message)

    monkeypatch.setattr(LocalAgent, 'call', call)
    with make_cloud(1) as cloud:
        cloud.clock.run(2)  # between two periodic pulls
        yield cloud


@pytest.fixture
def paris(cloud):
    return Glance(cloud, 'paris')


@pytest.fixture
def rennes(cloud):
    return Glance(cloud, 'rennes')


def test_a_new_image_is_found_at_once_at_another_site(cloud, paris, rennes):
    for _ in range(2 * catch_up.BURST):
        image = paris.create()
        assert cloud['rennes'].records.get('image', image) is None
        assert rennes.shows(image)


@pytest.mark.parametrize('milliseconds', range(0, 60, 10))
def test_a_pull_that_began_before_the_request_does_not_count(
    cloud, paris, rennes, milliseconds
):
    cloud['rennes'].agent.syncs.pull_soon()
    cloud.clock.run(milliseconds / 1000)
    assert rennes.shows(paris.create())


def test_a_new_member_finds_the_image_at_once(paris, rennes):
    image = paris.create()
    assert not rennes.shows(image, STRANGER)
    paris.api.image_member_create(OWNER, {'image_id': image, 'member': 'two'})
    assert rennes.shows(image, STRANGER)


def test_a_large_cloud_prefers_the_core_site(cloud, rennes, monkeypatch):
    monkeypatch.setattr(catch_up, 'MAX_PEERS', 1)
    nantes = cloud['nantes']  # the farthest site
    nantes.records.update(
        'site',
        'nantes',
        lambda _: {'site': {'name': 'nantes', 'role': 'core'}},
    )
    for name in ('paris', 'brest'):
        info = {'name': name, 'role': 'edge'}
        cloud[name].records.update('site', name, lambda _, i=info: {'site': i})
    cloud.clock.run(10)
    cloud['rennes'].agent.syncs['nantes'].peer.is_gossip_peer = False
    assert rennes.shows(Glance(cloud, 'nantes').create())
    assert not rennes.shows(Glance(cloud, 'brest').create())


def test_a_hanging_site_does_not_delay_an_image_of_another(
    cloud, paris, rennes
):
    cloud.cut(cloud['brest'])
    started = cloud.clock.now
    assert rennes.shows(paris.create())
    assert cloud.clock.now - started < 0.2


def test_names_and_deleted_images_do_not_wait(rennes):
    image = rennes.create()
    rennes.api.image_destroy(OWNER, image)
    assert rennes.seconds_to_miss(image) == 0
    assert rennes.seconds_to_miss('debian-13') == 0


def test_p3_a_disconnected_site_waits_only_once(cloud, rennes):
    cloud.cut(cloud['rennes'])
    assert rennes.seconds_to_miss() == pytest.approx(TIMEOUT, abs=0.1)
    for _ in range(120):
        assert rennes.seconds_to_miss() == 0
        cloud.clock.run(1)


def test_p7_a_hidden_image_takes_as_long_as_an_unknown_one(paris, rennes):
    unknown = rennes.seconds_to_miss(context=STRANGER)
    assert 0 < unknown < 0.2
    for image in (rennes.create(), paris.create()):
        hidden = rennes.seconds_to_miss(image, STRANGER)
        assert hidden == pytest.approx(unknown)


def test_p7_random_ids_neither_flood_the_links_nor_starve_others(
    cloud, paris, rennes
):
    seconds, waiting = 60, set()

    def attack():
        marker = object()
        waiting.add(marker)
        rennes.seconds_to_miss(context=STRANGER)
        waiting.remove(marker)

    for tick in range(seconds * 50):
        cloud.clock.after(tick / 50, attack)
    cloud.network.forget()
    cloud.clock.run(seconds - 5)
    assert len(waiting) <= image_lookup.MAX_WAITING
    assert rennes.shows(paris.create())
    periodic = 4 * 3 * (seconds / 10 + 1)
    extra = 3 * (catch_up.BURST + seconds / catch_up.PULL_INTERVAL_SECONDS)
    assert periodic < cloud.network.calls['/v1/records'] <= periodic + extra
    cloud.clock.run(10)
