# SPDX-License-Identifier: Apache-2.0
"""Requests for images that have not been replicated yet."""

import time
import uuid

import pytest

from glance_geo.db.calls import image_lookup
from glance_geo.replication.sync import catch_up
from tests.support.cloud.images import RequestFailed


@pytest.fixture
def cloud(make_cloud):
    """Sites that learn of each other's writes only by pulling."""
    cloud = make_cloud(edge=['nantes'])
    cloud.sleep(32)
    for node in cloud:
        node.lose_notifications()
    return cloud


def seconds_to_miss(images, image=None):
    started = time.monotonic()
    with pytest.raises(RequestFailed, match='HTTP 404'):
        images.show(image or str(uuid.uuid4()))
    return time.monotonic() - started


def test_a_new_image_is_found_at_once_at_another_site(cloud):
    paris, rennes, _ = cloud
    for _ in range(2 * catch_up.BURST):
        image = paris.images.create()
        assert rennes.records.get('image', image) is None
        assert rennes.images.show(image)


def test_a_pull_that_began_before_the_request_does_not_count(cloud):
    paris, rennes, _ = cloud
    for milliseconds in range(0, 60, 10):
        cloud.background(seconds_to_miss, rennes.images)
        cloud.sleep(milliseconds / 1000)
        assert rennes.images.show(paris.images.create())
        cloud.sleep(5)


def test_a_new_member_finds_the_image_at_once(cloud):
    paris, rennes, _ = cloud
    image, guest = paris.images.create(), rennes.images.of('guest')
    seconds_to_miss(guest, image)
    paris.api.db.image_member_create(
        paris.images.context, {'image_id': image, 'member': 'guest'}
    )
    assert guest.show(image)


def test_a_large_cloud_prefers_the_core_site(cloud, monkeypatch):
    monkeypatch.setattr(catch_up, 'MAX_PEERS', 1)
    paris, rennes, nantes = cloud
    assert rennes.images.show(paris.images.create())
    seconds_to_miss(rennes.images, nantes.images.create())


def test_a_hanging_site_does_not_delay_an_image_of_another(cloud):
    paris, rennes, nantes = cloud
    cloud.isolate(nantes)
    started = time.monotonic()
    assert rennes.images.show(paris.images.create())
    assert time.monotonic() - started < 0.2


def test_names_and_deleted_images_do_not_wait(cloud):
    _, rennes, _ = cloud
    image = rennes.images.create()
    rennes.images.delete(image)
    user = rennes.images.of('demo')
    assert seconds_to_miss(user, image) == seconds_to_miss(user, 'debian') == 0


def test_p3_a_disconnected_site_waits_only_once(cloud):
    _, rennes, _ = cloud
    cloud.isolate(rennes)
    assert seconds_to_miss(rennes.images) == pytest.approx(3, abs=0.1)
    for _ in range(120):
        assert seconds_to_miss(rennes.images) == 0
        cloud.sleep(1)


def test_p7_a_hidden_image_takes_as_long_as_an_unknown_one(cloud):
    paris, rennes, _ = cloud
    stranger = rennes.images.of('other')
    unknown = seconds_to_miss(stranger)
    assert 0 < unknown < 0.2
    for image in (rennes.images.create(), paris.images.create()):
        assert seconds_to_miss(stranger, image) == pytest.approx(unknown)


def test_p7_random_ids_neither_flood_the_links_nor_starve_others(cloud):
    paris, rennes, _ = cloud
    stranger, seconds, requests = rennes.images.of('other'), 20, []
    paris.requests.clear()
    for _ in range(seconds * 25):
        requests.append(cloud.background(seconds_to_miss, stranger))
        cloud.sleep(1 / 25)
    assert sum(not r.done() for r in requests) <= image_lookup.MAX_WAITING
    assert rennes.images.show(paris.images.create())
    periodic = 2 * (seconds / 10 + 1)
    extra = catch_up.BURST + seconds / catch_up.PULL_INTERVAL_SECONDS + 1
    assert periodic < paris.requests.count('/v1/records') <= periodic + extra
