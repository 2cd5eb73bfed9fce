# SPDX-License-Identifier: Apache-2.0
"""Images that several sites change at the same time."""

import pytest
from glance.context import get_admin_context

from glance_geo.core.images.image_info import read_stored_image
from glance_geo.db import api
from tests.support.records.callers import ADMIN

ID = '00000000-0000-4000-8000-000000000000'


@pytest.fixture
def sites():
    """The data APIs of paris and rennes, on in-memory backends."""
    return [api.load('memory://', site=name) for name in ('paris', 'rennes')]


def merge_all(*data_apis):
    for to in data_apis:
        for source in data_apis:
            for record in list(source.records.everything()):
                to.records.merge(record)


def delayed_deletion(data_api):
    for location in data_api.image_get(ADMIN, ID)['locations']:
        data_api.image_location_delete(
            ADMIN, ID, location['id'], 'pending_delete'
        )
    data_api.image_update(
        ADMIN, ID, {'status': 'pending_delete'}, purge_props=True
    )
    data_api.image_destroy(ADMIN, ID)


def scrub(data_api):
    """Do what glance-scrubber does with the image."""
    context = get_admin_context(show_deleted=True)
    (image,) = data_api.image_get_all(
        context, {'deleted': True, 'status': 'pending_delete'}
    )
    for location in image['locations']:
        assert location['status'] == 'pending_delete'
        data_api.image_location_delete(context, ID, location['id'], 'deleted')
    data_api.image_update(context, ID, {'status': 'deleted'})


def trashed(data_api):
    """Return whether the image is in a site's trash."""
    return read_stored_image(
        data_api.records, data_api.records.get('image', ID)
    ).trashed
