# SPDX-License-Identifier: Apache-2.0
"""Retiring a site: images that would be lost are listed first, its replica
reports are removed, and it accepts no more writes.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest
import webob.exc

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.records import codec
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas.lookup import live_reports
from glance_geo.db import api
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.rpc.local_client import LocalAgent, retired_path
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from tests.support import manual_sync
from tests.support.agents import wait
from tests.support.callers import ADMIN
from tests.support.conflicts import ID
from tests.support.locations import FILE, GEO, SWARM, location
from tests.support.manual_sync import client, create, sync, sync_sites
from tests.support.retirement import readmit

sites = manual_sync.sites  # a fixture

HTTP = 'https://images.example/x.img'
MANIFEST = 'a' * 64


def row(url, site=None):
    return {
        'url': url,
        'metadata': '{"store": "file"}',
        'status': 'active',
        'removed': False,
        'deleted_at': None,
        'order': [1, 0],
        'site': site,
    }


def image(site, *locations, status='active', home='nantes'):
    create(
        site,
        ID,
        name='x',
        home=home,
        data={'status': status, 'bound': status == 'active', 'size': 5},
        **{
            f'loc:{number}': row(*entry)
            for number, entry in enumerate(locations)
        },
    )


def report_replica(at, site, here=3, total=3, manifest=MANIFEST, **more):
    at.records.update(
        'holding',
        report_id(ID, f'{site}/{site}'),
        lambda present: {
            'holding': {
                'image': ID,
                'site': site,
                'node': f'{site}/{site}',
                'manifest': manifest,
                'here': here,
                'total': total,
                'stored': 5,
                **more,
            }
        },
    )


SHARED, OWN = (GEO,), (FILE, 'nantes')
CASES = {
    # Locations, replicas as (site, chunks out of 3), whether the image is
    # lost.
    'never said': ([SHARED], [], True),
    'whole there alone': ([SHARED], [('nantes', 3)], True),
    'a part elsewhere': ([SHARED], [('nantes', 3), ('paris', 2)], True),
    'whole elsewhere': ([SHARED], [('nantes', 3), ('paris', 3)], False),
    'in its own store': ([OWN], [], True),
    'in two own stores': ([OWN, (FILE, 'paris')], [], False),
    'own and whole elsewhere': ([OWN, SHARED], [('paris', 3)], False),
    'served outside': ([SHARED, (HTTP,)], [('nantes', 3)], False),
    'nothing': ([], [], False),
}


@pytest.mark.parametrize('case', CASES.values(), ids=CASES)
def test_p8_a_site_is_not_retired_with_the_only_copy(sites, case):
    locations, replicas, is_lost = case
    # Each site records the locations in its site-local stores itself.
    others = [entry for entry in locations if entry[1:] == ('paris',)]
    image(
        sites['nantes'], *(entry for entry in locations if entry not in others)
    )
    if others:
        sync_sites(sites)
        sites['paris'].records.update(
            'image', ID, lambda present: {'loc:9': row(*others[0])}
        )
    for site, here in replicas:
        report_replica(sites[site], site, here)
    sync_sites(sites)
    paris = sites['paris'].records
    if is_lost:
        with pytest.raises(errors.PeerRefused, match=ID):
            retirement.retire(paris, 'nantes', 'paris', False)
        assert not membership.retired(paris.get('site', 'nantes'))
        (lost,) = retirement.retire(paris, 'nantes', 'paris', True)
        assert (lost.image, lost.name, lost.size) == (ID, 'x', 5)
    else:
        assert retirement.retire(paris, 'nantes', 'paris', False) == []


def test_sole_replicas_are_listed_even_if_writes_are_missing(sites):
    image(sites['nantes'], SHARED)
    sync_sites(sites)
    create(sites['nantes'], 'more', name='y')
    vector = client(sites, 'paris', 'nantes').digest(DigestRequest()).vector
    with pytest.raises(errors.PeerRefused, match=f'writes.*{ID}'):
        retirement.retire(
            sites['paris'].records, 'nantes', 'paris', False, vector
        )


def test_sole_replicas_elsewhere_do_not_block_retirement(sites):
    image(sites['paris'], SHARED, home='paris')
    sync_sites(sites)
    assert (
        retirement.retire(sites['paris'].records, 'nantes', 'paris', False)
        == []
    )


def test_p8_a_replica_at_a_retired_site_does_not_count(sites):
    image(sites['nantes'], SHARED)
    for site in ('nantes', 'rennes'):
        report_replica(sites[site], site)
    sync_sites(sites)
    paris = sites['paris'].records
    assert retirement.retire(paris, 'rennes', 'paris', False) == []
    with pytest.raises(errors.PeerRefused, match=ID):
        retirement.retire(paris, 'nantes', 'paris', False)


def test_p9_replica_reports_of_a_retired_site_are_removed(sites):
    image(sites['nantes'], SHARED, (SWARM,))
    report_replica(sites['nantes'], 'nantes')
    report_replica(sites['rennes'], 'rennes')
    sync_sites(sites)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', False)
    sync_sites(sites, 'paris', 'rennes')
    for name in ('paris', 'rennes'):
        assert [
            report.site
            for report in live_reports(sites[name].records.list('holding'))
        ] == ['rennes']


def test_p8_a_retired_site_is_not_asked_for_a_lease(sites):
    """Eviction needs a lease from another site, which must not be retired."""
    image(sites['paris'], SHARED, home='paris')
    sync_sites(sites)
    agent = sites['paris'].agent
    manifest = bytes.fromhex(MANIFEST)
    assert {p.site for p in agent.transfers.lease_grantors(ID, manifest)} == {
        'rennes',
        'nantes',
    }
    retirement.retire(sites['paris'].records, 'nantes', 'paris', True)
    assert {p.site for p in agent.transfers.lease_grantors(ID, manifest)} == {
        'rennes'
    }


def at_site(site, tmp_path):
    """Return a data API that is connected to the site's agent."""
    path = str(tmp_path / f'{site.name}.sock')
    site.reconfigure(retired_marker=tmp_path / retired_path(path))
    node_agent = LocalAgent(path)
    site_api = api.load('memory://', site=site.name, node_agent=node_agent)
    site_api.records.backend = site.records.backend
    site_api.records.replication.writer = site.records.replication.writer
    return site_api


WRITES = {
    'image_create': lambda data_api: data_api.image_create(
        ADMIN, {'status': 'queued'}
    ),
    'image_update': lambda data_api: data_api.image_update(
        ADMIN, ID, {'name': 'y'}
    ),
    'image_location_add': lambda data_api: data_api.image_location_add(
        ADMIN, ID, location(FILE)
    ),
    'image_destroy': lambda data_api: data_api.image_destroy(ADMIN, ID),
    'image_tag_create': lambda data_api: data_api.image_tag_create(
        ADMIN, ID, 'red'
    ),
    'image_set_property_atomic': lambda data_api: (
        data_api.image_set_property_atomic(ID, 'a', 'b')
    ),
    'metadef_namespace_create': lambda data_api: (
        data_api.metadef_namespace_create(
            ADMIN,
            {
                'namespace': 'N',
                'owner': 'one',
                'visibility': 'public',
                'protected': False,
            },
        )
    ),
}


def test_threads_can_write_the_retirement_marker_at_once(sites, tmp_path):
    """The request to leave and a background task both write the marker."""
    sync_sites(sites)
    records, marker = sites['paris'].records, tmp_path / 'retired'
    retirement.retire(records, 'nantes', 'paris', True)
    with ThreadPoolExecutor(4) as pool:
        writes = [
            pool.submit(membership.mark, records, 'nantes', marker)
            for _ in range(200)
        ]
    assert not any(write.exception() for write in writes)
    assert 'site nantes was retired' in marker.read_text()


def test_p4_a_retired_site_learns_it_and_takes_no_more_writes(sites, tmp_path):
    image(sites['nantes'], (HTTP,))
    sync_sites(sites)
    data_api = at_site(sites['nantes'], tmp_path)
    data_api.image_update(ADMIN, ID, {'name': 'still'})
    sync_sites(sites)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', False)
    sync_sites(sites, 'paris', 'rennes')
    agent = sites['nantes'].agent
    agent.sync_service.marker_task.start()
    with pytest.raises(errors.SiteRetired):
        agent.syncs['rennes'].run_once()
    wait(agent.contacts.publisher.local.retired_marker.exists)
    for name, write in WRITES.items():
        with pytest.raises(webob.exc.HTTPConflict) as refused:
            write(data_api)
        assert 'bootstrap --from paris' in str(refused.value.__cause__), name
    assert data_api.image_get(ADMIN, ID)['name'] == 'still'
    # The agent can still announce itself.
    sites['nantes'].agent.contacts.publisher.announce()
    # Readmit the site.
    readmit(sites)
    nantes = sites['nantes'].records
    nantes.backend.reset()
    nantes.rollbacks.renew_incarnation()
    bootstrap.run(SystemClock(), nantes, client(sites, 'nantes', 'paris'))
    sites['nantes'].agent.contacts.publisher.mark()
    for write in WRITES.values():
        write(data_api)


def test_p4_a_peer_that_is_behind_does_not_retire_a_site_again(
    sites, tmp_path
):
    """The peer rejects the site until it learns of the readmission."""
    sync_sites(sites)
    data_api = at_site(sites['nantes'], tmp_path)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', False)
    sync_sites(sites, 'paris', 'rennes')
    readmit(sites)
    nantes = sites['nantes'].records
    nantes.backend.reset()
    nantes.rollbacks.renew_incarnation()
    bootstrap.run(SystemClock(), nantes, client(sites, 'nantes', 'paris'))
    with pytest.raises(errors.SiteRetired):  # rennes has not heard of it
        sites['nantes'].agent.syncs['rennes'].run_once()
    assert not membership.retired(nantes.get('site', 'nantes'))
    data_api.image_create(ADMIN, {'status': 'queued'})
    sync_sites(sites, 'paris', 'rennes')
    sync(sites, 'nantes', 'rennes')
    for site in sites.values():
        assert not membership.retired(site.records.get('site', 'nantes'))


@pytest.mark.parametrize(
    'sent', [b'', b'\x01junk', 'site/rennes', 'image/nantes']
)
def test_p7_only_the_sites_own_record_is_learnt(sites, sent):
    """A peer that rejects a site cannot make it store any other record."""
    nantes = sites['nantes'].records
    before = dict(nantes.replication.vector())
    if isinstance(sent, str):
        kind, _, id = sent.partition('/')
        paris = sites['paris'].records
        paris.update(kind, id, lambda present: {'name': 'x'})
        sent = codec.encode(paris.get(kind, id))
    with pytest.raises(errors.PeerMisbehaved):
        membership.learn(nantes, sent, 'paris')
    assert nantes.replication.vector() == before
    assert resolved_values(nantes.get('site', 'nantes')).keys() == {'site'}


def test_the_retirement_marker_follows_the_site_record(sites, tmp_path):
    data_api = at_site(sites['nantes'], tmp_path)
    agent = sites['nantes'].agent
    for by in ('paris', None):
        sites['nantes'].records.update(
            'site',
            'nantes',
            lambda present, by=by: {'retired': by and {'by': by, 'at': 1}},
        )
        agent.contacts.publisher.mark()
        if by:
            with pytest.raises(webob.exc.HTTPConflict, match='retired'):
                data_api.image_create(ADMIN, {'status': 'queued'})
        else:
            wait(lambda: data_api.image_create(ADMIN, {'status': 'queued'}))


def test_a_replicating_backend_needs_no_bootstrap_after_admission(
    sites, monkeypatch
):
    """The site already has all records and only needs new keys."""
    sync_sites(sites)
    paris = sites['paris'].records
    retirement.retire(paris, 'nantes', 'paris', True)
    monkeypatch.setattr(type(paris), 'replicates', True)
    since = membership.retired(paris.get('site', 'nantes'))
    assert 'bootstrap' not in membership.rejoin_instructions(
        paris, 'nantes', since
    )
    assert not membership.admit(paris, 'nantes', 'paris')
    assert not membership.retired(paris.get('site', 'nantes'))
    with pytest.raises(errors.PeerRefused, match='revoked'):
        client(sites, 'nantes', 'paris').notify()
    sites['nantes'].renew_keys()
    client(sites, 'nantes', 'paris').notify()


def test_p7_a_site_retired_without_revocation_needs_new_keys_too(sites):
    sync_sites(sites)
    paris = sites['paris'].records
    paris.update(
        'site', 'nantes', lambda present: {'retired': {'by': 'paris', 'at': 1}}
    )
    membership.admit(paris, 'nantes', 'paris')
    with pytest.raises(errors.PeerRefused, match='revoked'):
        bootstrap.run(
            SystemClock(),
            sites['nantes'].records,
            client(sites, 'nantes', 'paris'),
        )
    sites['nantes'].renew_keys()
    # Admitting twice revokes keys only once.
    membership.admit(paris, 'nantes', 'paris')
    bootstrap.run(
        SystemClock(),
        sites['nantes'].records,
        client(sites, 'nantes', 'paris'),
    )
