# SPDX-License-Identifier: Apache-2.0
"""Glance is asked to copy images into a site's own store, one after the other,
and what it can't copy is told."""

import threading

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info, report_id
from glance_geo.core.records.site_properties import IMPORT_LOCK, property_field
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas import materializer
from glance_geo.replication.replicas.materializer import Materializer
from tests.support.agents import wait
from tests.support.coordination import coordinator

LOCK = property_field(IMPORT_LOCK, 'paris')


class Glance:
    """It locks each image that it copies, until it is told to end."""

    def __init__(self, images=3):
        self.log = RecordStore(MemoryBackend(), 'paris')
        self.log.update('site', 'paris', lambda _: {'site': {'name': 'paris'}})
        self.images = [
            f'00000000-0000-4000-8000-{number:012}' for number in range(images)
        ]
        for image in self.images:
            uploads.record(self.log, 'paris', image, bytes(32), 9)
            self._hold(image)
        self.asked = []
        self.error = None
        self.began = threading.Semaphore(0)

    def _hold(self, image):
        holding = {
            'image': image,
            'site': 'paris',
            'node': 'paris/paris',
            'manifest': bytes(32).hex(),
            'here': 4,
            'total': 4,
            'stored': 4,
        }
        self.log.update(
            'holding',
            report_id(image, 'paris/paris'),
            lambda _: {'holding': holding},
        )

    def copy(self, image, store):
        self.asked.append(image)
        if self.error is not None:
            raise self.error
        self.lock(image)
        self.began.release()

    def lock(self, image, removed=False):
        data = {'value': 'task', 'removed': removed}
        self.log.update('image', image, lambda _: {LOCK: data})

    def copied(self, image):
        location = {
            'url': f'rbd://{image}',
            'metadata': '{"store": "ceph"}',
            'status': 'active',
            'site': 'paris',
            'order': [2, 0],
            'removed': False,
            'deleted_at': None,
        }
        self.log.update('image', image, lambda _: {'loc:2': location})
        self.lock(image, removed=True)


@pytest.fixture
def fill(monkeypatch):
    """Return what makes a running materializer that knows all images."""
    monkeypatch.setattr(materializer, '_POLL_SECONDS', 0.01)
    monkeypatch.setattr(materializer, '_RETRY_SECONDS', 0.1)
    made = []

    def fill(glance):
        its = Materializer(coordinator('paris', glance.log), lambda bits: True)
        its.stores, its.default_store, its.copy = {'ceph'}, 'ceph', glance.copy
        for record in glance.log.list('image'):
            its.image_changed(record, read_image_info(record))
        for worker in its.workers:
            worker.start()
        made.append(its)
        return its

    yield fill
    for its in made:
        for worker in its.workers:
            worker.stop()


def test_glance_copies_one_image_after_the_other(fill):
    """It would stage all of them at once, and keep its users waiting."""
    glance = Glance()
    its = fill(glance)
    for number in range(1, 4):
        assert glance.began.acquire(timeout=20)
        assert not glance.began.acquire(timeout=0.1)
        assert len(glance.asked) == number
        glance.copied(glance.asked[-1])
    wait(lambda: not len(its._queue) and not its._queue._working)
    assert sorted(glance.asked) == glance.images and not its.failed


def test_an_import_that_broke_off_holds_up_no_other(fill, monkeypatch):
    monkeypatch.setattr(materializer, '_LONGEST_SECONDS', 0.1)
    glance = Glance()
    fill(glance)
    wait(lambda: {*glance.asked} == {*glance.images})


def test_what_glance_refuses_for_ever_is_told(fill):
    """As it does with images that are deactivated."""
    glance = Glance(2)
    glance.error = errors.PeerRefused(
        'glance-api returned HTTP 409: not active'
    )
    # That one waits for another import alone.
    glance.lock(glance.images[0])
    its = fill(glance)
    wait(lambda: glance.asked.count(glance.images[0]) > 1)
    wait(lambda: its.failed)
    assert its.failed == {
        glance.images[
            1
        ]: 'store ceph: glance-api returned HTTP 409: not active'
    }


def test_nothing_is_told_of_images_that_were_deleted_meanwhile(fill):
    glance = Glance(1)
    (image,) = glance.images
    its = fill(glance)
    assert glance.began.acquire(timeout=20)
    glance.error = errors.Unreachable('glance-api: timeout')
    glance.lock(image, removed=True)
    wait(lambda: 'timeout' in its.failed.get(image, ''))
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    its._wants = lambda bits: bits.ready
    glance.log.update('image', image, lambda _: deletion)
    wait(lambda: not its.failed and not len(its._queue))
