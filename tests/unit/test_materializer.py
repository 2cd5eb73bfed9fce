# SPDX-License-Identifier: Apache-2.0
"""Glance copies images into a site-local store one at a time, and failures are
reported.
"""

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
    """A fake Glance that locks an image until the test finishes its copy."""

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
        report = {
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
            lambda _: {'holding': report},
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
    """Return a factory for a running materializer that knows all images."""
    monkeypatch.setattr(materializer, '_POLL_SECONDS', 0.01)
    monkeypatch.setattr(materializer, '_RETRY_SECONDS', 0.1)
    services = []

    def fill(glance):
        service = Materializer(
            coordinator('paris', glance.log), lambda image_info: True
        )
        service.stores, service.default_store, service.copy = (
            {'ceph'},
            'ceph',
            glance.copy,
        )
        for record in glance.log.list('image'):
            service.image_changed(record, read_image_info(record))
        for worker in service.workers:
            worker.start()
        services.append(service)
        return service

    yield fill
    for service in services:
        for worker in service.workers:
            worker.stop()


def test_glance_copies_one_image_after_the_other(fill):
    """Otherwise Glance would stage all images at once and delay its users."""
    glance = Glance()
    service = fill(glance)
    for number in range(1, 4):
        assert glance.began.acquire(timeout=20)
        assert not glance.began.acquire(timeout=0.1)
        assert len(glance.asked) == number
        glance.copied(glance.asked[-1])
    wait(lambda: not len(service._queue) and not service._queue._working)
    assert sorted(glance.asked) == glance.images and not service.failed


def test_aborted_import_does_not_block_others(fill, monkeypatch):
    monkeypatch.setattr(materializer, '_LONGEST_SECONDS', 0.1)
    glance = Glance()
    fill(glance)
    wait(lambda: {*glance.asked} == {*glance.images})


def test_permanent_rejection_is_reported(fill):
    """For example, Glance refuses to copy deactivated images."""
    glance = Glance(2)
    glance.error = errors.PeerRefused(
        'glance-api returned HTTP 409: not active'
    )
    # The first image only waits for another import.
    glance.lock(glance.images[0])
    service = fill(glance)
    wait(lambda: glance.asked.count(glance.images[0]) > 1)
    wait(lambda: service.failed)
    assert service.failed == {
        glance.images[
            1
        ]: 'store ceph: glance-api returned HTTP 409: not active'
    }


def test_failure_is_cleared_when_the_image_is_deleted(fill):
    glance = Glance(1)
    (image,) = glance.images
    service = fill(glance)
    assert glance.began.acquire(timeout=20)
    glance.error = errors.Unreachable('glance-api: timeout')
    glance.lock(image, removed=True)
    wait(lambda: 'timeout' in service.failed.get(image, ''))
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    service._is_required = lambda image_info: image_info.ready
    glance.log.update('image', image, lambda _: deletion)
    wait(lambda: not service.failed and not len(service._queue))
