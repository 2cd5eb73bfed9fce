# SPDX-License-Identifier: Apache-2.0
"""A draining site hands off the images that only it stores, and reports when
it can be switched off without data loss.
"""

import threading
import time
import uuid

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import ignore_progress
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.transfer.rates import RateSchedule
from glance_geo.operations import drain
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement import drain as agent_drain
from glance_geo.replication.replicas import leases
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    Commands,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.lease_requests import request_lease
from tests.support.report_helpers import reported_chunk_counts

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
DATA = data_of(1_500_000)


@pytest.fixture
def sites(tmp_path, authority, monkeypatch):
    monkeypatch.setattr(agent_drain, '_PAUSE_SECONDS', 0.1)
    monkeypatch.setattr(agent_drain, '_ALL_SECONDS', 0.1)
    all_sites = [
        agents.Site(name, tmp_path, authority)
        for name in ('paris', 'rennes', 'nantes')
    ]
    for site in all_sites:
        site.serve()
    for site in all_sites:
        site.connect(
            [peer for peer in all_sites if peer is not site], finds=True
        )
        site.run()
    yield all_sites
    for site in all_sites:
        site.stop()


def progress(site):
    return site.agent.storage.drain.progress


def is_safe(site):
    return progress(site) is not None and progress(site).safe


def has_lease(site, manifest):
    """Return True if a site has granted a lease on the image."""
    return any(
        lease[:2] == (IMAGE, manifest) for lease in site.store.refs.leases()
    )


def test_p8_unique_replicas_are_handed_off_before_a_site_leaves(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA)
    agent = Commands(paris)
    result = drain.drain(agent, ignore_progress, True)
    assert (result.images, result.handed_off, result.safe) == (1, 1, True)
    (target,) = [
        site
        for site in (rennes, nantes)
        if has_complete_replica(site, manifest)
    ]
    assert has_lease(target, manifest)
    assert (
        resolved_values(target.records.get('image', IMAGE))['home']
        == target.name
    )
    # A second drain returns the same result immediately.
    assert drain.drain(agent, ignore_progress, True) == result

    drained, by = drain.leave(agent, ignore_progress)
    assert drained.safe and by in ('rennes', 'nantes')
    for site in sites:
        wait(lambda s=site: membership.retired(s.records.get('site', 'paris')))
    wait(lambda: 'paris' not in target.agent.peer_table.members())
    with pytest.raises(errors.SiteRetired, match='was retired at site'):
        drain.leave(agent, ignore_progress)
    paris.stop()
    for site in (rennes, nantes):
        assert read(site, manifest) == DATA


def test_p9_a_slow_handoff_is_not_reported_as_damage(sites, caplog):
    paris, *targets = sites
    for target in targets:
        target.agent.transfers.traffic.incoming.set_limits(
            {'paris': RateSchedule(50_000)}
        )
    paris.create(DATA)
    paris.agent.storage.drain.begin()
    wait(
        lambda: any(
            any(reported_chunk_counts(target, target.name))
            for target in targets
        )
    )
    assert not is_safe(paris)
    assert not any(target.agent.status().store.damaged for target in targets)
    assert 'is damaged' not in caplog.text


def test_p8_a_draining_site_grants_no_leases(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA)
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    (replica,) = rennes.agent.chunks.evictor.evictable()
    # Rennes evicts its replica under a lease from paris.
    rennes.agent.chunks.evictor.evict(replica)
    paris.agent.storage.drain.begin()
    # Paris must now hand the image off, and grants no new leases.
    wait(lambda: is_safe(paris), 60)
    assert has_complete_replica(rennes, manifest) or has_complete_replica(
        nantes, manifest
    )
    assert 'is draining' in request_lease(
        rennes.agent.peers['paris'], IMAGE, manifest
    )


def test_p8_a_leaving_site_hands_off_all_shards(sites, monkeypatch):
    monkeypatch.setattr(agent_drain, '_IDLE_SECONDS', 0.5)
    paris, rennes, nantes = sites
    manifest = paris.create(DATA, geo_policy='spread')
    result, by = drain.leave(Commands(paris), ignore_progress)
    assert result.safe and by in ('rennes', 'nantes')
    paris.stop()
    assert not has_complete_replica(
        rennes, manifest
    ) or not has_complete_replica(nantes, manifest)
    for site in (rennes, nantes):
        assert read(site, manifest) == DATA


def test_p8_two_draining_sites_do_not_rely_on_each_other(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA, geo_policy='everywhere')
    for site in (paris, rennes):
        site.agent.storage.drain.begin()
    wait(lambda: is_safe(paris) and is_safe(rennes), 60)
    assert has_complete_replica(nantes, manifest) and has_lease(
        nantes, manifest
    )


def test_a_partial_replica_needs_no_handoff_if_a_complete_one_exists(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA)
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest, length=1000)
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    assert not has_complete_replica(rennes, manifest)
    # Paris is also leaving, but has not started its handoff.
    membership.set_leaving(paris.records, 'paris', True)
    paris.agent.sync_service.written()
    wait(lambda: membership.leaving(rennes.records.get('site', 'paris')))
    wait(lambda: reported_chunk_counts(rennes, 'paris'))
    rennes.agent.storage.drain.begin()
    wait(lambda: is_safe(rennes), 60)
    assert not has_complete_replica(nantes, manifest)


def test_local_placement_blocks_a_drain_until_the_policy_changes(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA, geo_policy='local')
    result, by = drain.leave(Commands(paris), ignore_progress)
    assert not result.safe and by is None
    reason = (
        'geo_policy=local: the image data stays at paris: give it another '
        'geo_policy, or name another site in geo_sites'
    )
    assert (
        result.stuck == {IMAGE: reason}
        and result.blocked_reason == f'1 image: {reason}'
    )
    assert not has_complete_replica(
        rennes, manifest
    ) and not has_complete_replica(nantes, manifest)

    def refusal():
        with pytest.raises(errors.PeerRefused) as refused:
            paris.agent.storage.drain.leave()
        return str(refused.value)

    # No other site ever agrees to retire paris. Until its last writes have
    # been replicated, those writes are the stated reason.
    wait(lambda: 'would lose image data' in refusal())
    paris.records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'sites', 'removed': False},
            'prop:geo_sites': {'value': 'nantes', 'removed': False},
        },
    )
    paris.agent.sync_service.written()
    wait(lambda: is_safe(paris), 60)
    assert has_complete_replica(nantes, manifest) and not has_complete_replica(
        rennes, manifest
    )


def test_a_drain_waits_while_disconnected_and_resumes(sites):
    paris, rennes, nantes = sites
    for site in (rennes, nantes):
        site.serving.stop()
    wait(
        lambda: (
            not any(sync.peer.reachable for sync in paris.agent.syncs.values())
        )
    )
    manifest = paris.create(DATA)
    result = drain.drain(Commands(paris), ignore_progress, False)
    assert not result.safe
    wait(lambda: progress(paris).scanned)
    assert progress(paris).pending[IMAGE] == 'no other site can be reached'
    with pytest.raises(errors.PeerRefused, match='none can be reached'):
        paris.agent.storage.drain.leave()
    for site in (rennes, nantes):
        site.serve(site.port)
    wait(lambda: is_safe(paris), 60)
    assert has_complete_replica(rennes, manifest) or has_complete_replica(
        nantes, manifest
    )


def test_a_full_site_accepts_no_handoff(sites):
    paris, rennes, nantes = sites
    for site in (rennes, nantes):
        site.store.limit = 1_000_000
    manifest = paris.create(DATA)
    paris.agent.storage.drain.begin()
    wait(lambda: progress(paris) is not None and progress(paris).stuck)
    result = drain.drain(Commands(paris), ignore_progress, True)
    assert result.stuck == {
        IMAGE: 'not enough free space for the image at site nantes, rennes'
    }
    for site in (rennes, nantes):
        site.store.limit = 0
    wait(lambda: is_safe(paris), 60)
    assert has_complete_replica(nantes, manifest) or has_complete_replica(
        rennes, manifest
    )


def test_a_drain_can_be_cancelled(sites):
    paris, rennes, _ = sites
    manifest = paris.create(DATA)
    agent = Commands(paris)
    drain.drain(agent, ignore_progress, True)
    wait(lambda: membership.leaving(rennes.records.get('site', 'paris')))
    drain.cancel(agent)
    assert paris.agent.storage.drain.status() is None
    wait(lambda: not membership.leaving(rennes.records.get('site', 'paris')))
    assert has_complete_replica(paris, manifest)
    assert request_lease(rennes.agent.peers['paris'], IMAGE, manifest) is True


def test_p8_leases_are_granted_in_batches(sites, monkeypatch):
    paris, rennes, nantes = sites
    monkeypatch.setattr(leases, 'MAX_LEASES', 7)
    images = {
        str(uuid.UUID(int=number, version=4)): uploads.create(
            paris.records,
            paris.store,
            'paris',
            str(uuid.UUID(int=number, version=4)),
            bytes([number]) * 5000,
        )
        for number in range(30)
    }
    paris.agent.sync_service.written()
    paris.agent.storage.drain.begin()
    wait(lambda: is_safe(paris), 60)
    leased = {
        lease[:2]
        for site in (rennes, nantes)
        for lease in site.store.refs.leases()
    }
    assert leased == {*images.items()}


def test_p8_a_drain_waits_for_replica_verification(sites, monkeypatch):
    paris, rennes, nantes = sites
    manifest = paris.create(DATA, geo_policy='sites', geo_sites='rennes')
    wait(lambda: has_complete_replica(rennes, manifest))
    monkeypatch.setattr(leases, 'WAIT_SECONDS', 0)
    manager = rennes.agent.storage.leases
    reads_well, resume = manager._is_intact, threading.Event()
    monkeypatch.setattr(
        manager,
        '_is_intact',
        lambda *arguments: resume.wait(20) and reads_well(*arguments),
    )
    paris.agent.storage.drain.begin()
    wait(lambda: 'is still verifying its replica' in str(progress(paris)))
    assert not is_safe(paris)
    resume.set()
    wait(lambda: is_safe(paris), 60)
    assert has_lease(rennes, manifest)


def test_an_image_without_data_can_be_uploaded_elsewhere(sites):
    paris, rennes, nantes = sites
    paris.records.create(
        'image',
        IMAGE,
        lambda present: {
            'name': 'x',
            'home': 'paris',
            'data': {'status': 'queued', 'bound': False, 'size': None},
        },
    )
    paris.agent.sync_service.written()
    paris.agent.storage.drain.begin()
    wait(lambda: is_safe(paris), 60)
    assert (
        resolved_values(paris.records.get('image', IMAGE))['home'] != 'paris'
    )
    paris.records.update(
        'image',
        IMAGE,
        lambda present: {
            'home': 'paris',
            'data': {'status': 'saving', 'bound': False, 'size': None},
            'updated_at': time.time_ns() // 1000,
        },
    )
    wait(lambda: not is_safe(paris))
    reasons = []

    def abandon_the_upload(reason):
        reasons.append(reason)
        paris.records.update('image', IMAGE, lambda present: {'updated_at': 1})

    result = drain.drain(
        Commands(paris), ignore_progress, True, abandon_the_upload
    )
    assert 'the upload at this site has not finished' in reasons[0]
    assert 'saving for over an hour' in result.stuck[IMAGE]


def test_a_drain_ends_when_another_command_cancels_it(sites):
    paris, rennes, nantes = sites
    for site in (rennes, nantes):
        site.serving.stop()
    paris.create(DATA)
    commands = Commands(paris)
    with pytest.raises(errors.GeoError, match='the drain was cancelled'):
        drain.drain(
            commands, ignore_progress, True, lambda _: drain.cancel(commands)
        )
