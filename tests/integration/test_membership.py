# SPDX-License-Identifier: Apache-2.0
"""Audits, tombstones, retirement and bootstrap, between real agents."""

import pytest
from prometheus_client import CollectorRegistry

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import includes
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import quarantine
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.monitoring.metrics import StatusCollector
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from tests.support import audits, manual_sync
from tests.support.agents import Site, on_response, wait
from tests.support.damage import damage
from tests.support.manual_sync import (
    client,
    collect_tombstones,
    compare,
    create,
    delete,
    sync,
    sync_sites,
)
from tests.support.stored_records import digest_of

pytestmark = pytest.mark.system

sites = manual_sync.sites  # a fixture


def test_p4_an_audit_of_equal_sites_finds_nothing(sites):
    create(sites['paris'], 'i', name='x')
    sync_sites(sites)
    result = audits.audit(
        sites['rennes'].records, client(sites, 'rennes', 'paris')
    )
    assert result.compared == 4  # three sites and an image
    assert (result.merged, result.dropped) == (0, 0)


def test_p4_an_audit_repairs_a_damaged_database(sites):
    for number in range(50):
        create(sites['paris'], f'i{number}', name='x')
    sync_sites(sites)
    backend = sites['rennes'].records.backend
    backend.delete('image/i7')
    backend.put('image/i9', b'\1broken', backend.get('image/i9').token, ())
    assert sync(sites, 'rennes', 'paris') == 0  # vectors agree
    assert compare(sites, 'paris', 'rennes', 'nantes') == (0, 0)
    assert compare(sites, 'rennes', 'paris', 'nantes') == (2, 0)
    assert digest_of(sites['rennes'].records) == digest_of(
        sites['paris'].records
    )


def test_p4_tombstone_gc_waits_for_every_site_and_reports_blockers(sites):
    create(sites['paris'], 'i', name='x')
    sync_sites(sites)
    delete(sites['paris'], 'i')
    sync_sites(sites, 'paris', 'rennes')
    collect_tombstones(sites, 'paris')
    stats = sites['paris'].agent.sync_service.tombstones
    assert (stats.waiting, stats.collected) == (1, 0)
    assert stats.blocked_by == {'nantes': 1}
    registry = CollectorRegistry()
    registry.register(StatusCollector(sites['paris'].agent.status))
    assert (
        registry.get_sample_value(
            'glance_geo_tombstones_blocked',
            {'site': 'paris', 'blocked_by': 'nantes'},
        )
        == 1
    )
    sync_sites(sites)
    collect_tombstones(sites)
    for site in sites.values():
        assert site.records.get('image', 'i') is None
        assert site.agent.sync_service.tombstones.collected == 1
    # Further syncs and audits do not resurrect the record.
    sync_sites(sites)
    assert compare(sites, 'paris', 'rennes', 'nantes') == (0, 0)
    assert all(
        site.records.get('image', 'i') is None for site in sites.values()
    )


def test_p4_tombstones_of_displaced_images_are_collected(sites):
    """No vector covers the dots that displacement creates, because no site
    wrote them.
    """
    create(sites['paris'], 'i', name='x')
    create(sites['rennes'], 'i', name='y')
    sync_sites(sites)
    ids = [record.id for record in sites['nantes'].records.list('image')]
    assert len(ids) == 2
    for id in ids:
        delete(sites['nantes'], id)
    sync_sites(sites)
    collect_tombstones(sites)
    assert not list(sites['paris'].records.list('image'))
    assert compare(sites, 'paris', 'rennes', 'nantes') == (0, 0)


def test_p4_a_restored_backup_does_not_resurrect_a_purged_record(sites):
    create(sites['paris'], 'i', name='x')
    create(sites['paris'], 'k', name='stays')
    sync_sites(sites)
    rennes = sites['rennes'].records
    kept = {
        key: rennes.backend.get(key)
        for key in ('image/i', 'local/rennes/vector')
    }
    delete(sites['nantes'], 'i')
    sync_sites(sites)
    collect_tombstones(sites)
    # The backup of rennes: the image is there, its tombstone never was.
    from glance_geo.db.records import index_terms

    record = codec.decode(kept['image/i'].values[0], kept['image/i'].stamp)
    rennes.backend.put(
        'image/i',
        codec.encode(record),
        rennes.backend.get('image/i').token,
        index_terms.of(record),
    )
    at = 'local/rennes/vector'
    rennes.backend.put(
        at, kept[at].values[0], rennes.backend.get(at).token, ()
    )
    sync_sites(sites)
    assert sites['paris'].records.get('image', 'i') is None
    assert compare(sites, 'paris', 'rennes', 'nantes') == (0, 0)
    assert sites['paris'].records.get('image', 'i') is None
    # The audit drops only the record with a marker, although the other sites
    # also lack a second record.
    create(sites['rennes'], 'other', name='x')
    other = rennes.get('image', 'other')
    for name in ('paris', 'nantes'):
        sites[name].records.replication.advance(other.seen)
    assert compare(sites, 'rennes', 'paris', 'nantes') == (1, 0)
    assert rennes.get('image', 'i') is None
    assert rennes.get('image', 'other') == other
    (kept,) = rennes.quarantine.pending()
    assert (kept.kind, kept.key) == ('dropped', 'image/i')  # for review
    assert resolved_values(rennes.get('image', 'k'))['name'] == 'stays'


def test_p4_an_audit_does_not_take_an_unsynced_record_for_a_deletion(sites):
    sync_sites(sites)
    create(sites['rennes'], 'new', name='x')
    assert compare(sites, 'rennes', 'paris', 'nantes') == (0, 0)
    assert sites['rennes'].records.get('image', 'new')


def test_p4_a_retired_site_blocks_nothing_and_is_rejected(sites):
    create(sites['paris'], 'i', name='x')
    sync_sites(sites)
    create(sites['nantes'], 'alone', name='only-here')
    delete(sites['paris'], 'i')
    sync_sites(sites, 'paris', 'rennes')
    paris = sites['paris'].records
    retirement.retire(paris, 'nantes', 'paris', force=True)
    sync_sites(sites, 'paris', 'rennes')
    collect_tombstones(sites, 'paris', 'rennes')
    assert paris.get('image', 'i') is None
    assert sites['paris'].agent.peer_table.members() == ['paris', 'rennes']
    # The retired site returns: it gets instructions, and no site pulls from
    # it.
    with pytest.raises(errors.SiteRetired, match='admit nantes.*bootstrap'):
        sync(sites, 'nantes', 'paris')
    with pytest.raises(errors.SiteRetired):
        sites['paris'].agent.syncs['nantes'].run_once()
    # The site is admitted and bootstraps, after exporting its unreplicated
    # records.
    membership.admit(paris, 'nantes', 'paris')
    sites['nantes'].renew_keys()
    nantes = sites['nantes'].records
    steps = []

    def begin(seen):
        unreplicated = bootstrap.unseen(nantes, seen)
        assert [record.id for record in unreplicated] == ['alone']
        quarantine.reset_metadata(nantes)

    bootstrap.run(
        SystemClock(),
        nantes,
        client(sites, 'nantes', 'paris'),
        begin,
        lambda *progress: steps.append(progress),
    )
    for phase in ('fetch', 'load'):
        (first, *_, last) = [step for step in steps if step[0] == phase]
        assert first[1] in (0, 1) and last[1] == last[2] > 0
    assert nantes.get('image', 'i') is None
    assert nantes.get('image', 'alone') is None
    assert sync(sites, 'nantes', 'paris') == 0
    sync(sites, 'paris', 'nantes')
    assert 'nantes' in sites['paris'].agent.peer_table.members()


def test_expired_tasks_are_purged_like_deleted_ones(sites):
    for id, at in (('old', 1), ('new', 1 << 57)):
        sites['paris'].records.create(
            'task',
            id,
            lambda present, at=at: {'expires_at': at, 'deleted': False},
        )
    sync_sites(sites)
    collect_tombstones(sites)
    assert [r.id for r in sites['rennes'].records.list('task')] == ['new']


def test_p4_a_site_with_unreplicated_writes_is_not_retired(sites):
    sync_sites(sites)
    create(sites['nantes'], 'alone', name='x')
    vector = client(sites, 'paris', 'nantes').digest(DigestRequest()).vector
    with pytest.raises(errors.PeerRefused, match='--force'):
        retirement.retire(
            sites['paris'].records, 'nantes', 'paris', False, vector
        )
    sync_sites(sites)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', False)
    with pytest.raises(errors.PeerRefused, match='itself'):
        retirement.retire(sites['paris'].records, 'paris', 'paris', True)


def test_a_thousand_records_cross_in_one_request(sites, monkeypatch):
    for number in range(1000):
        create(sites['paris'], f'i{number}', name=f'image {number}')
    requests = []
    peer = client(sites, 'rennes', 'paris')
    send = peer._transport.post
    monkeypatch.setattr(
        peer._transport,
        'post',
        lambda *a, **o: (requests.append(a), send(*a, **o))[1],
    )
    assert sync(sites, 'rennes', 'paris') >= 1000
    assert len(requests) == 1


def test_notifications_and_pulls_use_one_connection(sites):
    """Regression: each change notification left its connection unusable, which
    cost three round trips.
    """
    peer = client(sites, 'rennes', 'paris')
    ports = set()

    def note_port(response):
        stream = response.extensions['network_stream']
        ports.add(stream.get_extra_info('client_addr'))

    on_response(peer, note_port)
    for _ in range(3):
        peer.notify()
        sync(sites, 'rennes', 'paris')
    assert len(ports) == 1


def test_a_new_site_can_bootstrap_from_any_member(sites, tmp_path):
    for number in range(30):
        create(sites['paris'], f'i{number}', name='x')
    sync_sites(sites)
    lyon = Site('lyon', tmp_path, tmp_path / 'ca')
    peer = lyon.client('nantes', sites['nantes'].port)
    with pytest.raises(errors.PeerRefused, match='peers'):
        bootstrap.run(SystemClock(), lyon.records, peer)
    sites['nantes'].agent.contacts.admission.named.add('lyon')
    result = bootstrap.run(SystemClock(), lyon.records, peer)
    assert (result.merged, result.dropped) == (0, 0)
    assert digest_of(lyon.records) == digest_of(sites['nantes'].records)
    peer.close()
    lyon.store.close()


def test_agents_audit_and_collect_tombstones_automatically(sites):
    create(sites['paris'], 'i', name='x')
    for site in sites.values():
        site.run()
        site.agent.sync_service.gc_task.start()
    try:
        wait(
            lambda: all(
                site.records.get('image', 'i') for site in sites.values()
            )
        )
        delete(sites['rennes'], 'i')
        wait(
            lambda: all(
                site.records.get('image', 'i') is None
                for site in sites.values()
            )
        )
    finally:
        for site in sites.values():
            site.agent.stop()


def test_p4_a_damaged_record_is_reported_and_repaired_from_a_peer(sites):
    create(sites['paris'], 'i', name='x')
    sync_sites(sites, 'paris', 'rennes')
    paris, nantes = sites['paris'].records, sites['nantes'].records
    good = paris.get('image', 'i')
    damage(paris, 'image/i', 'cut short')
    sync(sites, 'nantes', 'paris')
    assert not includes(nantes.replication.vector(), good.seen)
    assert list(sites['paris'].agent.status().unreadable) == ['image/i']
    assert compare(sites, 'rennes', 'paris', 'nantes')[1] == 0
    assert sites['rennes'].records.get('image', 'i') == good
    sync(sites, 'nantes', 'rennes')
    assert nantes.get('image', 'i') == good
    assert compare(sites, 'paris', 'nantes', 'rennes')[1] == 0
    status = sites['paris'].agent.status()
    assert not status.unreadable and paris.get('image', 'i') == good
    (entry,) = status.quarantined
    assert (entry.kind, entry.key) == ('damaged', 'image/i')
    assert 'checksum' in entry.reason or 'cannot decode' in entry.reason


def test_p4_a_damaged_site_record_is_repaired_from_that_site(sites):
    """With two sites, no other site could restore the record."""
    sync_sites(sites)
    paris = sites['paris']
    damage(paris.records, 'site/rennes', 'cut short')
    sync = paris.agent.syncs['rennes']
    sync.run_once()
    assert sync.maintenance.audit()
    assert resolved_values(paris.records.get('site', 'rennes'))['site'][
        'name'
    ] == ('rennes')


def test_p4_tombstones_wait_while_a_sites_record_is_damaged(sites):
    """Regression: a site with an unreadable record did not count as a
    member.
    """
    create(sites['paris'], 'i', name='x')
    sync_sites(sites)
    delete(sites['paris'], 'i')
    sync_sites(sites, 'paris', 'rennes')
    damage(sites['paris'].records, 'site/nantes', 'empty')
    with pytest.raises(errors.RecordCorrupt, match='nantes'):
        collect_tombstones(sites, 'paris')
    assert sites['paris'].records.get('image', 'i')
