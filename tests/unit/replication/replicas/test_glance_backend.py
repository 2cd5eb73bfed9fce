# SPDX-License-Identifier: Apache-2.0
"""Glance copies images into a site-local store one at a time, and failures are
reported.
"""

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.records.site_properties import IMPORT_LOCK, property_field
from glance_geo.replication.replicas.glance_backend import (
    GlanceBackend,
    SiteLocalStores,
)
from tests.support.agents.report_helpers import watch
from tests.support.records.stored_records import memory_store

LOCK = property_field(IMPORT_LOCK, 'paris')


class Glance:
    """A fake Glance that locks an image until the test finishes its copy."""

    def __init__(self, images=3, is_complete=True):
        self.log = memory_store('paris')
        self.log.update('site', 'paris', lambda _: {'site': {'name': 'paris'}})
        self.images = [
            f'00000000-0000-4000-8000-{number:012}' for number in range(images)
        ]
        for image in self.images:
            uploads.record(self.log, 'paris', image, bytes(32), 9)
            if is_complete:
                self.hold(image)
        self.asked = []
        self.error = None

    def hold(self, image):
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
def start(runtime, simulation):
    """Return a function that starts a backend for a fake Glance."""

    def start_backend(glance, is_leader=lambda: True):
        stores = SiteLocalStores({'ceph'}, 'ceph', glance.copy, None)
        backend = GlanceBackend(
            runtime, 'paris', glance.log, stores, is_leader
        )
        watch(runtime, glance.log, backend).start()
        simulation.run(5)
        return backend

    return start_backend


def test_glance_copies_one_image_after_the_other(start, simulation):
    """Otherwise Glance would stage all images at once and delay its users."""
    glance = Glance()
    backend = start(glance)
    for number in range(1, 4):
        simulation.run(100)
        assert len(glance.asked) == number
        glance.copied(glance.asked[-1])
    simulation.run(5)
    assert sorted(glance.asked) == glance.images
    assert not len(backend.controller.fetches)


def test_aborted_import_does_not_block_others(start, simulation):
    glance = Glance()
    backend = start(glance)
    simulation.run(3 * 600)
    assert {*glance.asked} == {*glance.images}
    assert not backend.failed_copies()


def test_an_image_is_copied_as_soon_as_it_is_complete(start, simulation):
    glance = Glance(1, is_complete=False)
    backend = start(glance)
    simulation.run(1000)
    assert not glance.asked and not backend.failed_copies()
    glance.hold(glance.images[0])
    simulation.run(3)
    assert glance.asked == glance.images


def test_only_the_leader_requests_copies(start, simulation):
    glance = Glance(1)
    backend = start(glance, is_leader=lambda: simulation.now > 100)
    assert not glance.asked and not backend.failed_copies()
    simulation.run(400)
    assert glance.asked == glance.images


def test_permanent_rejection_is_reported(start, simulation):
    """For example, Glance refuses to copy deactivated images."""
    glance = Glance(2)
    reason = 'glance-api returned HTTP 409: not active'
    glance.error = errors.PeerRefused(reason)
    # The first image only waits for another import.
    glance.lock(glance.images[0])
    backend = start(glance)
    simulation.run(60)
    assert glance.asked.count(glance.images[0]) > 1
    assert backend.failed_copies() == {
        glance.images[1]: f'store ceph: {reason}'
    }


def test_p9_a_failure_ends_when_the_image_is_deleted(start, simulation):
    glance = Glance(1)
    (image,) = glance.images
    glance.error = errors.Unreachable('glance-api: timeout')
    backend = start(glance)
    simulation.run(3600)
    assert 'timeout' in backend.failed_copies()[image]
    deletion = {'deletion': {'deleted': True, 'deleted_at': 1}}
    glance.log.update('image', image, lambda _: deletion)
    simulation.run(3)
    assert not backend.failed_copies()
    assert not len(backend.controller.fetches)
