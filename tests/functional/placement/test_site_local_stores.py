# SPDX-License-Identifier: Apache-2.0
"""Image data in a site-local store.

Other sites report where the data is and count it in quotas. The site that owns
the store deletes it.
"""

import dataclasses
import time
from unittest import mock

import pytest
from glance.common.exception import BadStoreUri
from glance.context import get_admin_context
from glance_store._drivers import filesystem
from oslo_config import cfg
from studylib.clock import Clock

from glance_geo.assembly import site_local_stores
from glance_geo.core import errors
from glance_geo.core.images import location as geo_location
from glance_geo.core.images.site_local_stores import pending_deletions
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db import api
from glance_geo.plugins.signed_store import SignedLocation
from glance_geo.replication.replicas.glance_backend import (
    NO_STORES,
    GlanceBackend,
    SiteLocalStores,
)
from glance_geo.replication.sync import gc
from tests.support.agents.report_helpers import watch
from tests.support.records.callers import ADMIN, caller
from tests.support.records.conflicts import (
    ID,
    delayed_deletion,
    merge_all,
    scrub,
    trashed,
)
from tests.support.records.locations import (
    FILE,
    GEO,
    create,
    location,
    seen,
    urls,
)
from tests.support.records.observed_time import observe


@pytest.fixture
def sites():
    data_apis = [
        api.load('memory://', site=name, scheme=lambda: 'geo')
        for name in ('paris', 'rennes')
    ]
    yield data_apis
    for data_api in data_apis:
        data_api.close()


def delete(data_api):
    for entry in seen(data_api):
        data_api.image_location_delete(ADMIN, ID, entry['id'], 'deleted')
    data_api.image_update(ADMIN, ID, {'status': 'deleted'}, purge_props=True)
    data_api.image_destroy(ADMIN, ID)


def start_backend(data_api, delete_location, trash_days=0.0):
    """Start a site's backend in simulated time, and let it handle all images.

    :returns: the simulation and the backend
    """
    simulation, records = Clock(1), data_api.records
    runtime = simulation.runtime()
    runtime.clock.skew = time.time() - runtime.clock.time()
    records.trash_period_us = int(trash_days * 86_400e6)
    stores = dataclasses.replace(NO_STORES, delete=delete_location)
    backend = GlanceBackend(
        runtime, records.site, records, stores, lambda: True
    )
    watch(runtime, records, backend).start()
    simulation.run(1)
    return simulation, backend


def freed_by(data_api):
    """Return the locations that a newly started agent deletes."""
    freed = []
    start_backend(data_api, lambda *location: freed.append(location))
    return freed


def test_p9_other_sites_report_where_the_data_is(sites):
    paris, rennes = sites
    create(paris, FILE)
    merge_all(*sites)
    assert urls(paris) == {FILE}
    (remote,) = seen(rennes)
    assert geo_location.is_remote(remote['url'])
    # The placeholder names neither a path nor a store that this site may have.
    assert FILE not in remote['url'] and remote['metadata'] == {'store': None}
    parsed = SignedLocation({}, None)
    parsed.parse_uri(remote['url'])
    assert parsed.parsed.places == ('paris/file',)
    assert parsed.get_uri() == remote['url']
    (listed,) = rennes.image_get_all(ADMIN, {'deleted': False})
    assert listed['locations'] == [remote]


def test_a_placeholder_location_is_never_stored(sites):
    paris, rennes = sites
    create(paris, FILE)
    merge_all(*sites)
    before = resolved_values(rennes.records.get('image', ID))
    (remote,) = seen(rennes)
    rennes.image_update(ADMIN, ID, {'name': 'y', 'locations': [remote]})
    rennes.image_update(ADMIN, ID, {'locations': [{**remote, 'id': None}]})
    rennes.image_location_delete(ADMIN, ID, remote['id'], 'deleted')
    with pytest.raises(BadStoreUri):
        rennes.image_location_add(ADMIN, ID, remote)
    after = resolved_values(rennes.records.get('image', ID))
    assert {
        name: value
        for name, value in after.items()
        if name not in ('name', 'updated_at')
    } == {
        name: value
        for name, value in before.items()
        if name not in ('name', 'updated_at')
    }
    # A real location replaces the placeholder.
    rennes.image_update(ADMIN, ID, {'locations': [remote, location(GEO)]})
    assert urls(rennes) == {GEO}
    merge_all(*sites)
    assert urls(paris) == {FILE, GEO}


@pytest.mark.parametrize('status', ['queued', 'importing', 'saving'])
def test_no_placeholder_before_the_upload_completes(sites, status):
    paris, rennes = sites
    create(paris, FILE, status=status)
    merge_all(*sites)
    assert seen(rennes) == []


def test_quotas_count_the_locations_of_all_sites(sites):
    paris, rennes = sites
    create(paris, GEO, FILE)
    merge_all(*sites)
    rennes.image_location_add(ADMIN, ID, location(FILE))
    merge_all(*sites)
    for data_api in sites:
        context = caller('one')
        assert data_api.user_get_storage_usage(context, 'one') == 15
        assert data_api.user_get_storage_usage(context, 'one', ID) == 0
    delete(rennes)
    assert rennes.user_get_storage_usage(ADMIN, 'one') == 0


def test_the_owning_site_frees_data_deleted_elsewhere(sites):
    paris, rennes = sites
    create(paris, GEO, FILE)
    merge_all(*sites)
    delete(rennes)
    assert freed_by(rennes) == []
    merge_all(*sites)
    assert freed_by(paris) == [(FILE, 'file')]
    assert freed_by(paris) == []  # once
    merge_all(*sites)
    assert not trashed(rennes)


def test_a_failed_deletion_is_retried(sites):
    """The tombstone is kept until the deletion succeeds."""
    paris, rennes = sites
    create(paris, FILE)
    merge_all(*sites)
    delete(rennes)
    merge_all(*sites)
    is_mounted = False

    def delete_location(url, store):
        if not is_mounted:
            raise errors.StoreUnusable('mount is away')

    simulation, backend = start_backend(paris, delete_location)
    assert backend.failed_deletions() == {ID: 'mount is away'}
    for one, other in (sites, sites[::-1]):
        one.records.replication.advance(other.records.replication.vector())
    for data_api in sites:
        stats = gc.TombstoneStats()
        gc.collect_tombstones(data_api.records, ['paris'], stats)
        assert stats.blocked_by == {'paris': 1}
        # A site that is no longer a member does not block the tombstone.
        assert not pending_deletions(
            data_api.records.get('image', ID), ['rennes']
        )
    is_mounted = True
    simulation.run(60)
    assert not backend.failed_deletions()
    paris.records.rounds.join_round(None, begin=True)
    stats = gc.TombstoneStats()
    gc.collect_tombstones(paris.records, ['paris'], stats)
    assert stats.collected == 1


def test_trashed_data_is_freed_when_it_expires(sites):
    paris, rennes = sites
    create(paris, FILE)
    merge_all(*sites)
    delete(rennes)
    paris.image_update(ADMIN, ID, {'name': 'in use'})
    merge_all(*sites)
    freed = []
    simulation, backend = start_backend(
        paris, lambda *location: freed.append(location), trash_days=1 / 24
    )
    observe(paris.records, 0.99 / 24)
    simulation.run(200)
    assert freed == []
    observe(paris.records, 0.02 / 24)
    simulation.run(200)
    assert freed == [(FILE, 'file')]
    assert ID not in backend.controller.queue


def test_the_scrubber_frees_pending_deletes_at_its_site(sites):
    paris, rennes = sites
    create(paris, FILE)
    merge_all(*sites)
    delayed_deletion(rennes)
    assert freed_by(rennes) == []
    merge_all(*sites)
    assert freed_by(paris) == []  # the image can still be restored
    context = get_admin_context(show_deleted=True)
    (image,) = paris.image_get_all(
        context, {'deleted': True, 'status': 'pending_delete'}
    )
    assert [
        (entry['url'], entry['status']) for entry in image['locations']
    ] == [(FILE, 'pending_delete')]
    scrub(paris)
    assert freed_by(paris) == []
    merge_all(*sites)
    assert not trashed(rennes)


def configuration(**backends):
    conf = cfg.ConfigOpts()
    conf.register_opt(cfg.DictOpt('enabled_backends', default=backends))
    conf.register_opt(cfg.StrOpt('geo_materialize'), 'glance_geo')
    conf([])
    return conf


def test_only_data_that_is_gone_counts_as_deleted(tmp_path):
    conf = configuration(file='file', web='http')
    conf.register_opts(filesystem.Store.OPTIONS, 'file')
    file = tmp_path / ID
    file.touch()
    free = site_local_stores.assemble(conf).delete
    # Glance treats a store that it cannot set up as read-only.
    conf.set_override('filesystem_store_datadir', f'{file}/images', 'file')
    with pytest.raises(errors.StoreUnusable, match='store file: '):
        free(file.as_uri(), 'file')
    conf.set_override('filesystem_store_datadir', str(tmp_path), 'file')
    for _ in range(2):
        free(file.as_uri(), 'file')
        assert not file.exists()
    free('http://example.org/image', 'web')
    with pytest.raises(errors.StoreUnusable, match='enabled_backends'):
        free(FILE, 'gone')


def test_images_are_materialized_only_in_writable_local_stores():
    conf = configuration(geo='geo', web='http', ceph='rbd')
    assert site_local_stores.names(conf) == {'ceph'}
    conf.set_override('geo_materialize', 'ceph', 'glance_geo')
    assert site_local_stores.default_store(conf) == 'ceph'
    conf.set_override('geo_materialize', 'web', 'glance_geo')
    with pytest.raises(errors.ConfigurationInvalid, match='has ceph of that'):
        site_local_stores.default_store(conf)


@mock.patch.object(site_local_stores, '_session')
def test_image_copier_sends_a_copy_image_import(session):
    conf, post = configuration(), session.return_value.post
    post.return_value = mock.Mock(status_code=202, text='for all\nto see')
    copy = site_local_stores.image_copier(conf)
    with pytest.raises(errors.Unreachable, match='worker_self_reference_url'):
        copy(ID, 'ceph')
    conf.set_override('worker_self_reference_url', 'http://here/')
    # Image ids can come from peers, so they must be escaped.
    copy('id/actions/deactivate?', 'ceph')
    (url,), options = post.call_args
    assert url == 'http://here/v2/images/id%2Factions%2Fdeactivate%3F/import'
    assert options['json'] == {
        'method': {'name': 'copy-image'},
        'stores': ['ceph'],
    }
    for status, kind in (
        (401, errors.Unreachable),
        (503, errors.Unreachable),
        (403, errors.PeerRefused),
        (409, errors.PeerRefused),
    ):
        post.return_value.status_code = status
        with pytest.raises(kind, match=f'HTTP {status}: for all to see'):
            copy(ID, 'ceph')


def test_a_required_replica_is_materialized_once_complete(
    make_cloud, monkeypatch
):
    """Nantes reads the image, but placement requires no replica there."""
    copy = mock.Mock(side_effect=errors.PeerRefused('403'))
    stores = SiteLocalStores({'ceph'}, '', copy, None)
    monkeypatch.setattr(site_local_stores, 'assemble', lambda conf: stores)
    cloud = make_cloud()
    paris, rennes, nantes = cloud
    rennes.run('transfer', 'pause')
    monkeypatch.setattr(site_local_stores, 'assemble', lambda conf: NO_STORES)
    paris.restart()
    image = paris.images.create(b'data', geo_materialize='ceph')
    cloud.sync()
    rennes.run('prefetch', image)
    assert nantes.images.download(image) == b'data'
    cloud.sleep(30)
    copy.assert_not_called()

    def failure():
        return rennes.status().not_materialized.get(image, '')

    rennes.run('transfer', 'resume')
    cloud.wait_for(lambda: failure() == 'store ceph: 403')
    copy.assert_called_with(image, 'ceph')
    # An import that was accepted but has to be repeated counts as a failure.
    copy.side_effect = None
    cloud.wait_for(lambda: 'see the log of glance-api' in failure())
    rennes.api.program.run(
        rennes.api.db.image_location_add,
        ADMIN,
        image,
        location(FILE) | {'metadata': {'store': 'ceph'}},
    )
    cloud.wait_for(lambda: not failure(), 300)
