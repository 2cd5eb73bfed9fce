# SPDX-License-Identifier: Apache-2.0
"""Image data in a site-local store.

Other sites report where the data is and count it in quotas. The site that owns
the store deletes it.
"""

import dataclasses
import time
from types import SimpleNamespace

import pytest
from glance_store import exceptions
from studylib.clock import Clock

from glance_geo.core import errors
from glance_geo.core.images import location as geo_location
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.images.site_local_stores import pending_deletions
from glance_geo.core.records import families
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import lookup
from glance_geo.db import api
from glance_geo.plugins.signed_store import SignedLocation
from glance_geo.replication.replicas import glance_backend
from glance_geo.replication.replicas.glance_backend import (
    NO_STORES,
    GlanceBackend,
    SiteLocalStores,
)
from glance_geo.replication.runtime.backoff import Backoff
from glance_geo.replication.sync import gc
from tests.support import agents
from tests.support.agents import wait
from tests.support.callers import ADMIN, caller
from tests.support.conflicts import (
    ID,
    delayed_deletion,
    merge_all,
    scrub,
    trashed,
)
from tests.support.locations import FILE, GEO, create, location, seen, urls
from tests.support.report_helpers import watch

authority = agents.authority  # fixtures
sites_of_agents = agents.sites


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
    stores = dataclasses.replace(NO_STORES, delete=delete_location)
    backend = GlanceBackend(
        runtime, records.site, records, stores, lambda: True, trash_days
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
    from glance.common.exception import BadStoreUri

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
        gc.collect_tombstones(data_api.records, ['paris'], 0, stats)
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
    gc.collect_tombstones(paris.records, ['paris'], 0, stats)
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
    simulation.run(3500)
    assert freed == []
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
    from glance.context import get_admin_context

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


def test_which_store_errors_count_as_deleted(monkeypatch):
    import glance_store
    from oslo_config import cfg

    from glance_geo.assembly.site_local_stores import location_deleter

    conf = cfg.ConfigOpts()
    conf.register_opts(
        [cfg.DictOpt('enabled_backends', default={'file': 'file'})]
    )
    conf([])
    monkeypatch.setattr(glance_store, 'register_store_opts', lambda conf: 0)
    monkeypatch.setattr(glance_store, 'create_multi_stores', lambda conf: 0)
    free = location_deleter(conf)
    for error, freed in (
        (exceptions.NotFound(image='x'), True),
        (exceptions.StoreDeleteNotSupported(), True),
        (exceptions.Forbidden(), False),
        (OSError('x'), False),
    ):

        def delete(url, store, error=error):
            raise error

        monkeypatch.setattr(glance_store, 'delete', delete)
        if freed:
            free(FILE, 'file')
        else:
            with pytest.raises(errors.StoreUnusable):
                free(FILE, 'file')
    with pytest.raises(errors.StoreUnusable, match='enabled_backends'):
        free(FILE, 'gone')


def test_image_copier_sends_a_copy_image_import(monkeypatch):
    from oslo_config import cfg

    from glance_geo.assembly import site_local_stores as edge

    conf = cfg.ConfigOpts()
    conf.register_opts(
        [
            cfg.DictOpt(
                'enabled_backends',
                default={'geo': 'geo', 'web': 'http', 'ceph': 'rbd'},
            )
        ]
    )
    copy = edge.image_copier(conf)
    conf([])
    # Glance's HTTP store is read-only.
    assert edge.names(conf) == {'ceph'}
    conf.register_opt(cfg.StrOpt('geo_materialize'), 'glance_geo')
    conf.set_override('geo_materialize', 'ceph', 'glance_geo')
    assert edge.default_store(conf) == 'ceph'
    conf.set_override('geo_materialize', 'web', 'glance_geo')
    with pytest.raises(
        errors.ConfigurationInvalid, match='has ceph of that kind'
    ):
        edge.default_store(conf)
    with pytest.raises(errors.Unreachable, match='worker_self_reference_url'):
        copy(ID, 'ceph')
    conf.set_override('worker_self_reference_url', 'http://here/')
    requests = []
    answer = SimpleNamespace(status_code=202, text='for all\nto see')
    session = SimpleNamespace(
        post=lambda url, **more: requests.append((url, more['json'])) or answer
    )
    monkeypatch.setattr(edge, '_session', lambda conf: session)
    copy(ID, 'ceph')
    body = {'method': {'name': 'copy-image'}, 'stores': ['ceph']}
    assert requests == [(f'http://here/v2/images/{ID}/import', body)]
    # Image ids can come from peers, so they must be escaped.
    copy(f'{ID}/actions/deactivate?', 'ceph')
    assert requests[-1][0].endswith(f'{ID}%2Factions%2Fdeactivate%3F/import')
    for status, kind in (
        (401, errors.Unreachable),
        (503, errors.Unreachable),
        (403, errors.PeerRefused),
        (409, errors.PeerRefused),
    ):
        answer.status_code = status
        with pytest.raises(
            kind, match=f'returned HTTP {status}: for all to see'
        ):
            copy(ID, 'ceph')


def test_a_required_replica_is_materialized_once_complete(
    sites_of_agents, monkeypatch
):
    paris, rennes, nantes = sites_of_agents
    requests, failed = [], []
    refusals = iter([errors.PeerRefused('403')])

    def copy(image, store):
        requests.append((image, store))
        failed.append(rennes.agent.status().not_materialized.get(image, ''))
        for refusal in refusals:
            raise refusal

    monkeypatch.setattr(glance_backend, '_BACKOFF', Backoff(0.1))
    for site in (rennes, nantes):
        site.local_stores = SiteLocalStores({'ceph'}, '', copy, None)
        site.connect([peer for peer in sites_of_agents if peer is not site])
        site.run()
    backend = rennes.agent.storage.glance
    # Nantes may read the image, but placement requires no replica there.
    data = agents.data_of(3_000_000)
    paris.create(
        data, geo_policy='sites', geo_sites='rennes', geo_materialize='ceph'
    )
    wait(lambda: requests)
    (remote,) = [
        report
        for report in lookup.read_reports(
            rennes.records,
            read_image_info(rennes.records.get('image', agents.IMAGE)),
            ['rennes/rennes'],
        )
    ]
    assert remote.report.is_complete
    # An import that was accepted but has to be repeated counts as a failure.
    wait(lambda: len(failed) > 2)
    assert failed[:2] == ['', 'store ceph: 403']
    assert 'see the log of glance-api' in failed[2]
    field = families.LOCATIONS.field(2)
    rennes.records.update(
        'image',
        agents.IMAGE,
        lambda present: {
            field: {
                'url': FILE,
                'metadata': '{"store": "ceph"}',
                'status': 'active',
                'site': 'rennes',
                'order': [2, 0],
                'removed': False,
                'deleted_at': None,
            }
        },
    )
    rennes.agent.sync_service.written()
    wait(lambda: not len(backend.controller.fetches))
    assert set(requests) == {(agents.IMAGE, 'ceph')}
