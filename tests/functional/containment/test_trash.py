# SPDX-License-Identifier: Apache-2.0
"""A deleting site cannot shorten or bypass the trash of other sites (P10)."""

import dataclasses

import pytest
from geolab import uploads
from glance.context import get_admin_context

from glance_geo.core import decisions, errors, health
from glance_geo.core.images.image_info import read_stored_image
from glance_geo.core.records import codec, deletion_markers
from glance_geo.core.records.record import REMOVED, DeletionReceipt
from glance_geo.core.records.trash import is_kept
from glance_geo.core.replicas.model import Replica
from glance_geo.db import api
from glance_geo.operations import referenced_data, trash
from glance_geo.replication.cluster.recovery import Recovery
from glance_geo.replication.replicas.maintenance import InterruptedDeletions
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID, delayed_deletion
from tests.support.records.observed_time import observe
from tests.support.records.signed_sites import (
    DELETION,
    HONEST,
    STOLEN,
    TRASH_DAYS,
    Thief,
    cloud,
    prop,
)

pytestmark = pytest.mark.hostile

__all__ = ['cloud']


def create(cloud, home, **fields):
    cloud.create(home, uploads.fields(home, ID, b'm' * 32, 1) | fields, ID)
    cloud.sync()


def delete(cloud, site):
    """Delete the image, and date the deletion 1970."""
    uploads.delete(cloud[site], ID)
    cloud.sync()


def keepers(cloud):
    """Return the sites that keep whatever data they have of the image."""
    return {
        site
        for site, records in cloud.items()
        if read_stored_image(records, records.get('image', ID)).manifests
    }


def deleting_edge_sites(records):
    image_info = read_stored_image(records, records.get('image', ID))
    return decisions.deleting_edge_sites(records, image_info)


def glance(records):
    return api.DataAPI(records, api.NoAgent())


@pytest.mark.parametrize('home', ['paris', 'rennes', STOLEN])
@pytest.mark.parametrize('deleter', ['paris', STOLEN])
def test_p10_every_site_keeps_a_deleted_image(cloud, home, deleter):
    create(cloud, home)
    delete(cloud, deleter)
    assert keepers(cloud) == {*cloud}
    for site, records in cloud.items():
        assert deleting_edge_sites(records) == {deleter} - {'paris'}
        assert [*referenced_data.list_locations(records, site, site, False)]
        observe(records, TRASH_DAYS + 0.1)
    assert not keepers(cloud)


def test_p10_a_concurrent_deletion_by_a_core_site_hides_no_edge_site(cloud):
    create(cloud, 'paris')
    uploads.delete(cloud['paris'], ID)
    delete(cloud, STOLEN)
    for site in HONEST:
        assert deleting_edge_sites(cloud[site]) == {STOLEN}


@pytest.mark.parametrize('keepers', ['none', 'home', 'others', 'all'])
def test_a_receipt_of_release_0_9_is_readable(keepers):
    receipt = codec._decode_receipt([1, 'paris', keepers, True, False])
    assert receipt == DeletionReceipt(1, 'paris', True, False)


@pytest.mark.parametrize('home', ['paris', STOLEN])
@pytest.mark.parametrize('writer', ['paris', STOLEN])
def test_p10_a_false_name_or_receipt_releases_nothing(cloud, home, writer):
    create(cloud, home)
    thief, original = Thief(cloud), cloud.signed('paris', ID)
    deletion = {**DELETION, 'seen': original.context, 'by': 'paris'}
    receipt = DeletionReceipt(1, 'paris', False, True)
    state = thief.changed(original, {'deletion': deletion}, writer)
    for forged in thief.forgeries(state):
        thief.send(dataclasses.replace(forged, receipt=receipt))
    assert keepers(cloud) >= {*HONEST}
    listed = trash.list_images(cloud['paris'])
    assert [i.deleted_by for i in listed] == [STOLEN] * (writer == STOLEN)
    assert cloud.signed('paris', ID).receipt is None


def test_p10_an_old_purge_or_a_rewritten_deletion_releases_nothing(cloud):
    create(cloud, 'paris', purged=True)
    receipts = set()
    for site in (STOLEN, STOLEN, 'paris'):
        delete(cloud, site)
        assert keepers(cloud) == {*cloud}
        assert deleting_edge_sites(cloud['paris']) == {STOLEN}
        receipts.add(cloud['paris'].get('image', ID).receipt)
    assert len(receipts) == 1


@pytest.mark.parametrize('home', ['paris', STOLEN])
def test_p10_completing_a_deletion_does_not_adopt_it(cloud, home):
    create(cloud, home)
    cloud.write(STOLEN, ID, {'deletion': {'status': 'deleted'}})
    cloud.send(STOLEN, 'paris')
    paris = cloud['paris']
    InterruptedDeletions(SystemClock(), paris).image_changed(
        paris.get('image', ID), None
    )
    cloud.sync(*HONEST)
    assert keepers(cloud) >= {*HONEST}
    (image,) = trash.list_images(cloud['nantes'])
    assert image.deleted_by == STOLEN


def test_p10_a_scrub_destroys_nothing_and_does_not_outlast_a_revert(cloud):
    create(cloud, 'paris')
    paris = cloud['paris']
    report = Replica(ID, 'paris', 'paris/paris', (b'm' * 32).hex(), 1, 1, 1)
    cloud.write(
        'paris',
        f'{ID}.paris/paris',
        {'holding': report.to_document()},
        'holding',
    )
    before, since = cloud.values('paris', ID), paris.now_us()
    delayed_deletion(glance(cloud[STOLEN]))
    cloud.sync()
    assert not glance(paris).image_get_all(
        get_admin_context(show_deleted=True),
        {'deleted': True, 'status': 'pending_delete'},
    )
    # This scrubber read its list of images earlier.
    lille, context = (
        glance(cloud['lille']),
        get_admin_context(show_deleted=True),
    )
    lille.image_location_delete(context, ID, 1, 'deleted')
    lille.image_update(context, ID, {'status': 'deleted'})
    cloud.revert(since).run()
    cloud.sync(*HONEST)
    assert 'paris' in keepers(cloud)
    Recovery(paris, 'paris').resume()
    cloud.converge(*HONEST)
    after = cloud.values('nantes', ID)
    del after['updated_at']
    assert after == before


@pytest.mark.parametrize('kind', ['image', 'namespace'])
def test_p10_a_tombstone_ages_by_local_time(cloud, kind):
    if kind == 'image':
        create(cloud, 'rennes')
        delete(cloud, STOLEN)
    else:
        cloud['rennes'].create(kind, ID, lambda _: {'owner': 'demo'})
        cloud.sync()
        cloud.write(STOLEN, ID, {'deleted': True, 'deleted_at': 1}, kind)
        cloud.sync()
    paris, rennes = cloud['paris'], cloud['rennes']
    marker = paris.sign(deletion_markers.make_marker(paris.get(kind, ID)))
    for is_expired in (False, True):
        assert rennes.receive(marker, 'paris') is is_expired
        observe(rennes, TRASH_DAYS + 0.1)


def test_an_image_that_has_lost_its_receipt_is_in_the_trash(cloud):
    create(cloud, 'paris')
    glance(cloud['rennes']).image_destroy(ADMIN, ID)
    record = cloud['rennes'].get('image', ID).content
    assert is_kept(record, cloud['paris'].trash_since_us)


def test_p10_only_a_core_site_purges_at_other_sites(cloud):
    create(cloud, 'rennes', **{'prop:geo_policy': prop('spread')})
    delete(cloud, STOLEN)
    with pytest.raises(errors.ConfigurationInvalid, match='or a core site'):
        trash.purge(cloud[STOLEN], ID)
    for site, rest in (('rennes', {*cloud} - {'rennes'}), ('lille', set())):
        trash.purge(cloud[site], ID)
        cloud.converge()
        assert keepers(cloud) == rest


def test_the_home_restores_properties_and_tags(cloud):
    create(cloud, 'rennes')
    stolen = glance(cloud[STOLEN])
    stolen.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    stolen.image_destroy(ADMIN, ID)
    cloud.sync()
    with pytest.raises(errors.ConfigurationInvalid, match='or a core site'):
        trash.restore(stolen, ID, lambda _: True)
    restored = trash.restore(glance(cloud['rennes']), ID, lambda _: True)
    cloud.converge()
    values = cloud.values('paris', restored.id)
    assert values['prop:kernel_id'] == prop('original')
    assert 'tag:stable' in values


@pytest.mark.parametrize('end', ['time', 'undeletion', 'purge'])
def test_p9_a_mass_deletion_is_reported_until_it_ends(make_cloud, end):
    paris, lyon = sites = make_cloud(
        'paris', 'lyon', edge=['lyon'], deletion_alert_threshold=2
    )

    def is_reported():
        sites.sleep(5)
        problems = health.find_problems(paris.status())
        return any('site lyon deleted 2 images' in p.text for p in problems)

    for image in [paris.images.create(b'data') for _ in range(2)]:
        assert not is_reported()
        lyon.images.delete(image)
    assert is_reported()
    if end == 'time':
        paris.clock_error = lyon.clock_error = 3600
    elif end == 'undeletion':
        paris.records.update('image', image, lambda _: {'deletion': REMOVED})
    else:
        paris.run('trash', 'purge', image)
    assert not is_reported()
