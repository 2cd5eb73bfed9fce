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
from glance_geo.core.replicas.lookup import live_reports
from glance_geo.replication.cluster import membership, retirement
from tests.support.agents.membership import bootstrap, reachable, readmit
from tests.support.cloud.images import RequestFailed
from tests.support.cloud.programs import CommandFailed
from tests.support.records.callers import ADMIN
from tests.support.records.conflicts import ID
from tests.support.records.damage import damage
from tests.support.records.deletions import SyncedStores
from tests.support.records.locations import FILE, GEO, location

HTTP = 'https://images.example/x.img'
# Locations as (URL, site of a site-local store).
SHARED = (GEO, None)
LOCAL = (FILE, 'nantes')
# The locations, the chunks out of 3 that each site reports, and whether the
# image is lost with its home nantes.
CASES = {
    'never reported': ([SHARED], {}, True),
    'complete only there': ([SHARED], {'nantes': 3}, True),
    'partial elsewhere': ([SHARED], {'nantes': 3, 'paris': 2}, True),
    'complete elsewhere': ([SHARED], {'nantes': 3, 'paris': 3}, False),
    'in its local store': ([LOCAL], {}, True),
    'in two local stores': ([LOCAL, (FILE, 'paris')], {}, False),
    'local, and complete elsewhere': ([LOCAL, SHARED], {'paris': 3}, False),
    'on a web server': ([SHARED, (HTTP, None)], {'nantes': 3}, False),
    'without data': ([], {}, False),
}


@pytest.mark.parametrize(
    'locations, chunks, is_lost', CASES.values(), ids=CASES
)
def test_p8_sole_replicas_are_found_in_every_kind_of_store(
    locations, chunks, is_lost
):
    sites = SyncedStores()
    values = {'id': ID, 'name': 'x', 'status': 'active', 'size': 5}
    sites.api('nantes').image_create(ADMIN, values)
    for url, site in locations:
        sites.meet()
        sites.api(site or 'nantes').image_location_add(
            ADMIN, ID, location(url)
        )
    for site, here in chunks.items():
        report = {'image': ID, 'site': site, 'node': f'{site}/{site}'}
        report |= {'manifest': 'a' * 64, 'here': here, 'total': 3, 'stored': 5}
        sites[site].update(
            'holding',
            report_id(ID, report['node']),
            lambda _, report=report: {'holding': report},
        )
    sites.meet()
    lost = retirement.find_sole_replicas(
        sites['paris'], 'nantes', {'paris/paris'}
    )
    assert [(r.image, r.name, r.size) for r in lost] == [
        (ID, 'x', 5)
    ] * is_lost


def test_p8_the_site_with_the_last_replica_is_retired_only_by_force(cloud):
    paris, rennes, nantes = cloud
    paris.images.create(b'only at paris')
    image = nantes.images.create(
        b'data', geo_policy='sites', geo_sites='rennes'
    )
    cloud.wait_for(lambda: rennes.has(image))
    cloud.sleep(10)
    assert paris.run('site', 'retire', 'rennes')['lost_images'] == []
    cloud.sync(paris, nantes)
    for node in (paris, nantes):
        reports = live_reports(node.records.list('holding'))
        assert {report.site for report in reports} == {'paris', 'nantes'}
    with pytest.raises(CommandFailed, match=f'would lose image data.*{image}'):
        paris.run('site', 'retire', 'nantes')
    assert paris.status().retired == ['rennes']
    result = paris.run('site', 'retire', 'nantes', '--force')
    assert result['lost_images'] == [image]


def test_p4_a_site_with_unreplicated_writes_is_not_retired(cloud):
    paris, rennes, nantes = cloud
    image = nantes.images.create(b'data')
    cloud.sync()
    for node in (paris, rennes):
        node.suspend()
    nantes.images.create()
    with pytest.raises(CommandFailed, match=f'writes.*--force.*{image}'):
        paris.run('site', 'retire', 'nantes')
    nantes.kill()
    with pytest.raises(CommandFailed, match=f'restore its link.*{image}'):
        paris.run('site', 'retire', 'nantes')
    with pytest.raises(CommandFailed, match='itself'):
        paris.run('site', 'retire', 'paris', '--force')


def test_p8_an_unreadable_record_blocks_a_retirement(cloud):
    """The record may describe an image that only that site stores."""
    paris, _, nantes = cloud
    image = nantes.images.create(b'data')
    cloud.sync()
    damage(paris.records, f'image/{image}', 'cut short')
    with pytest.raises(CommandFailed, match=f'{image}.*--force'):
        paris.run('site', 'retire', 'nantes')
    assert (
        paris.run('site', 'retire', 'nantes', '--force')['state'] == 'retired'
    )


def test_p8_a_retired_site_is_not_asked_for_a_lease(cloud):
    paris, rennes, nantes = cloud
    image = nantes.images.create(b'data')
    cloud.sync()
    paris.images.download(image)
    cloud.sleep(10)
    rennes.run('site', 'retire', 'nantes')
    cloud.sync(paris, rennes)
    assert paris.attempt('image', 'evict', image).status == 1
    assert paris.has(image) and '/v1/leases' not in nantes.requests


WRITES = (
    ('image_create', ADMIN, {'status': 'queued'}),
    ('image_update', ADMIN, ID, {'name': 'y'}),
    ('image_location_add', ADMIN, ID, location(HTTP)),
    ('image_tag_create', ADMIN, ID, 'red'),
    ('image_set_property_atomic', ID, 'a', 'b'),
    ('image_destroy', ADMIN, ID),
    (
        'metadef_namespace_create',
        ADMIN,
        {'namespace': 'N', 'owner': 'one', 'visibility': 'public'},
    ),
)


def test_p4_a_retired_site_takes_no_writes_until_it_has_rejoined(cloud):
    paris, rennes, nantes = cloud
    nantes.images.create(id=ID)
    cloud.sync()
    paris.run('site', 'retire', 'nantes')
    cloud.sleep(30)
    assert reachable(paris) == {'rennes'}
    for name, *arguments in WRITES:
        with pytest.raises(webob.exc.HTTPConflict) as refused:
            getattr(nantes.api.db, name)(*arguments)
        assert 'bootstrap --from paris' in str(refused.value.__cause__), name
    nantes.restart()
    assert nantes.images.show(ID).name == 'image'
    with pytest.raises(RequestFailed, match='HTTP 409'):
        nantes.images.create()
    # Rennes misses the readmission, and keeps rejecting nantes.
    cloud.cut(paris, rennes)
    readmit(cloud, nantes, paris)
    assert bootstrap(nantes, paris).status == 0
    cloud.cut(rennes, nantes, both_ways=False)
    nantes.start()
    cloud.sleep(15)
    assert rennes.status().retired == ['nantes']
    for name, *arguments in WRITES:
        getattr(nantes.api.db, name)(*arguments)
    cloud.heal()
    cloud.sync()
    assert not any(node.status().retired for node in cloud)


def test_p7_readmission_needs_new_keys_even_without_a_revocation(cloud):
    paris, _, nantes = cloud
    retired = {'retired': {'by': 'paris', 'at': 1}}
    paris.records.update('site', 'nantes', lambda _: retired)
    paris.run('site', 'admit', 'nantes')
    nantes.stop()
    assert 'revoked' in bootstrap(nantes, paris).messages
    cloud.sleep(1)
    nantes.renew_keys()
    paris.run('site', 'admit', 'nantes')  # This revokes nothing more.
    assert bootstrap(nantes, paris).status == 0


def test_a_replicating_backend_needs_no_bootstrap_after_admission(monkeypatch):
    """The site already has all records, and only needs new keys."""
    paris = SyncedStores()['paris']
    retirement.retire(paris, 'nantes', 'paris', True)
    monkeypatch.setattr(type(paris), 'replicates', True)
    since = membership.retired(paris.get('site', 'nantes'))
    assert 'bootstrap' not in membership.rejoin_instructions(
        paris, 'nantes', since
    )
    assert not membership.admit(paris, 'nantes', 'paris')
    record = paris.get('site', 'nantes')
    assert membership.revoked(record) and not membership.retired(record)


def test_threads_can_write_the_retirement_marker_at_once(tmp_path):
    """The request to leave and a background task both write the marker."""
    records, marker = SyncedStores()['paris'], tmp_path / 'retired'
    retirement.retire(records, 'nantes', 'paris', True)
    with ThreadPoolExecutor(4) as pool:
        [
            *pool.map(
                lambda _: membership.mark(records, 'nantes', marker),
                range(200),
            )
        ]
    assert 'site nantes was retired' in marker.read_text()


def test_p7_a_peer_that_rejects_a_site_can_send_only_that_sites_record():
    sites = SyncedStores()
    others = (
        sites['paris'].update(kind, id, lambda _: {'name': 'x'})
        for kind, id in (('site', 'rennes'), ('image', 'nantes'))
    )
    before = list(sites['nantes'].everything())
    for sent in (b'', b'\x01junk', *map(codec.encode, others)):
        with pytest.raises(errors.PeerMisbehaved):
            membership.learn(sites['nantes'], sent, 'paris')
    assert list(sites['nantes'].everything()) == before
