# SPDX-License-Identifier: Apache-2.0
"""A restored image takes over the data and the placement of a deleted one."""

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import (
    find_by_manifest,
    read_images_under_id,
)
from glance_geo.core.records.collisions import MOVED_FROM
from glance_geo.db import api
from glance_geo.operations import trash
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, delayed_deletion, merge_all

MANIFEST = b'm' * 32
EARLIER = '11111111-0000-4000-8000-000000000000'
_FOR_EVER = 1 << 62


def restored(delete, issued_for=ID, extra=None):
    """Return a site's records, and the id of the image that it restored."""
    paris, rennes = (
        api.load('memory://', site=s) for s in ('paris', 'rennes')
    )
    paris.records.trash_period_us = 7 * 86_400_000_000
    fields = uploads.fields('paris', issued_for, MANIFEST, 1)
    fields['prop:geo_policy'] = {'value': 'local', 'removed': False}
    paris.records.create('image', ID, lambda present: fields, extra)
    merge_all(paris, rennes)
    delete(paris)
    rennes.image_update(ADMIN, ID, {'name': 'still in use'})
    merge_all(paris, rennes)
    return paris.records, trash.restore(paris, ID, lambda image_info: True).id


@pytest.mark.parametrize('issued_for', [ID, EARLIER])
def test_p8_the_data_of_an_image_that_changed_its_id_is_kept(issued_for):
    """The data was uploaded after or before the image got its present id."""
    records, image = restored(
        lambda site: site.image_destroy(ADMIN, ID),
        issued_for,
        {MOVED_FROM: EARLIER},
    )
    images, is_deleted = read_images_under_id(
        records.images_of(issued_for), _FOR_EVER
    )
    assert not is_deleted
    assert [
        image_info.image for image_info in images if image_info.manifests
    ] == [image]


def test_p7_placement_is_that_of_the_restored_image_before_a_scrub():
    records, image = restored(delayed_deletion)
    image_info = find_by_manifest(records, ID, MANIFEST)
    assert (image_info.image, image_info.properties['geo_policy']) == (
        image,
        'local',
    )
