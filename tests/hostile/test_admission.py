# SPDX-License-Identifier: Apache-2.0
"""Existing members decide membership (P7).

Neither a certificate nor a site's own record is sufficient to join.
"""

import ssl
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import (
    REMOVED,
    REVOKED,
    Record,
    Sibling,
    write,
)
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import membership, retirement, trust
from glance_geo.replication.rpc import framing, messages
from glance_geo.replication.rpc.limits import TOO_MANY_FROM_SITE, Limits
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from glance_geo.replication.sync.pull import pull
from tests.hostile import malicious_clients
from tests.support import manual_sync
from tests.support.agents import IMAGE, post, wait
from tests.support.lease_requests import request_lease
from tests.support.manual_sync import (
    client,
    collect_tombstones,
    create,
    sync,
    sync_sites,
)

sites = manual_sync.sites  # a fixture

STANDING = '/v1/standing'
MANIFEST = bytes(32)
# Valid request bodies, sent both as a member and as a bootstrapping site.
DOCUMENTS = {
    '/v1/records': {'vector': {}},
    '/v1/round': {'round': None},
    '/v1/states': {'keys': [f'image/{IMAGE}']},
    '/v1/home': {'image': IMAGE},
    '/v1/placement': {'image': IMAGE, 'changes': {}},
    '/v1/leases': {'replicas': [[IMAGE, MANIFEST]]},
    messages.CHUNKS.path: {
        'image': IMAGE,
        'manifest': MANIFEST,
        'names': [MANIFEST],
    },
}


def accepted_paths(at, key):
    """Call every endpoint with the keys of ``key``; return the paths not
    rejected.
    """
    peer = key.client(at.name, at.port)
    paths = set()
    for path in messages.PEER_ROUTES:
        for begins in ({}, {'bootstrap': True}, {'bootstrap': framing.FETCH}):
            answer = post(
                peer, path, framing.pack({**DOCUMENTS.get(path, {}), **begins})
            )
            if answer.status_code not in (403, 410):
                paths.add(path)
    peer.close()
    return paths


@pytest.fixture
def thief(sites, tmp_path):
    """An attacker with a copy of the original keys of nantes."""
    from tests.support.agents import Site

    forgery = Site('nantes', tmp_path / 'stolen', tmp_path / 'ca')
    for file in ('site.crt', 'site.key'):
        (forgery.keys / file).write_bytes(
            (sites['nantes'].keys / file).read_bytes()
        )
    assert forgery.credentials.reload(immediately=True)
    yield forgery
    forgery.store.close()


def test_p7_a_retired_sites_key_reads_its_own_record_and_nothing_else(
    sites, thief
):
    create(
        sites['paris'],
        IMAGE,
        name='x',
        home='paris',
        data={'status': 'queued', 'bound': False},
    )
    sync_sites(sites)
    paris, rennes = sites['paris'], sites['rennes']
    assert len(accepted_paths(paris, thief)) > 5
    retirement.retire(paris.records, 'nantes', 'paris', True)
    sync_sites(sites, 'paris', 'rennes')
    for at in (paris, rennes):
        assert accepted_paths(at, thief) == {STANDING}
    # The stolen key stays rejected after readmission with new keys.
    membership.admit(rennes.records, 'nantes', 'rennes')
    sync_sites(sites, 'paris', 'rennes')
    assert accepted_paths(paris, thief) == {STANDING}
    assert membership.retired(paris.records.get('site', 'nantes'))
    sites['nantes'].renew_keys()
    bootstrap.run(
        SystemClock(),
        sites['nantes'].records,
        client(sites, 'nantes', 'paris'),
    )
    sync_sites(sites)
    assert not membership.retired(rennes.records.get('site', 'nantes'))
    for at in (paris, rennes):
        assert accepted_paths(at, thief) == {STANDING}
        assert len(accepted_paths(at, sites['nantes'])) > 5


def test_p7_a_stolen_key_is_revoked_and_its_site_goes_on(sites, thief):
    sync_sites(sites)
    paris, nantes = sites['paris'], sites['nantes']
    nantes.renew_keys()
    assert len(accepted_paths(paris, thief)) > 5  # not revoked yet
    membership.revoke(paris.records, nantes.credentials.certificate)
    sync_sites(sites)
    for at in (paris, sites['rennes']):
        assert accepted_paths(at, thief) == {STANDING}
        assert len(accepted_paths(at, nantes)) > 5


def test_p7_bootstrap_requires_admission(sites):
    """New keys are not enough: the CA does not decide membership."""
    sync_sites(sites)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', True)
    sites['nantes'].renew_keys()
    with pytest.raises(
        errors.SiteRetired, match='site admit nantes" at site paris'
    ):
        bootstrap.run(
            SystemClock(),
            sites['nantes'].records,
            client(sites, 'nantes', 'paris'),
        )
    with pytest.raises(errors.PeerRefused, match='not retired'):
        membership.admit(sites['paris'].records, 'rennes', 'paris')


def test_p7_server_with_revoked_certificate_is_rejected(sites, thief):
    """The attacker acts as a server at the address of the key's owner."""
    sync_sites(sites)
    thief.connect([])
    thief.serve()
    paris = sites['paris']
    create(thief, IMAGE, name='planted')
    retirement.retire(paris.records, 'nantes', 'paris', True)
    peer = paris.client('nantes', thief.port)
    for ask in (
        peer.notify,
        peer.get_site_status,
        lambda: request_lease(peer, IMAGE, MANIFEST),
        lambda: peer.claim_home(IMAGE),
        lambda: peer.digest(DigestRequest()),
    ):
        with pytest.raises(errors.PeerRefused, match='nantes/nantes.*revoked'):
            ask()
    peer.close()
    thief.serving.stop()


def test_p6_stolen_key_does_not_use_the_sites_connection_quota(
    make, opened, tmp_path
):
    victim = make('paris', Limits(connections_per_site=4))
    nantes = make('nantes')
    victim.connect([])
    victim.serve()
    # The stolen key is valid until the site replaces it.
    before = [
        opened(malicious_clients.idle(nantes, victim.port)) for _ in range(2)
    ]
    old = nantes.context(ssl.Purpose.SERVER_AUTH)
    nantes.renew_keys()
    victim.records.update('site', 'nantes', lambda present: {'site': {}})
    membership.revoke(victim.records, nantes.credentials.certificate)

    class Thief:
        context = staticmethod(lambda purpose: old)

    # The first rejected request identifies the key as revoked.
    before[0].sendall(malicious_clients.request('/v1/hint', {}))
    assert b' 403 ' in before[0].recv(4096)
    for connected in before:
        connected.sendall(malicious_clients.request('/v1/hint', {}))
        wait(
            lambda connected=connected: (
                not malicious_clients.is_connected(connected)
            )
        )
    held = [
        opened(malicious_clients.body(Thief, victim.port)) for _ in range(6)
    ]
    wait(lambda: TOO_MANY_FROM_SITE in victim.refused(trust.REVOKED_KEYS))
    assert any(map(malicious_clients.is_connected, held))
    peer = nantes.client('paris', victim.port)
    peer.notify()
    peer.close()


# -- what a hostile site may write --------------------------------------------
def taken_back(record):
    """Forge a write that supersedes the retirement."""
    return write(record, 'lyon.1', 1 << 60, {'retired': None}, 7)


def without_fields(record):
    return write(
        record, 'lyon.1', 1 << 60, dict.fromkeys(record.fields, REMOVED), 7
    )


def never_revoked(record):
    forgery = taken_back(record)
    del forgery.extra[REVOKED]
    return forgery


def revoked_earlier(record):
    forgery = taken_back(record)
    forgery.extra[REVOKED] = 10**15
    return forgery


def marker(record):
    return Record('site', record.id, extra={'gone': bytes(8)})


FORGED = (taken_back, without_fields, never_revoked, revoked_earlier, marker)


@pytest.mark.parametrize('forge', FORGED)
def test_p7_no_record_makes_a_revoked_certificate_count_again(
    sites, thief, forge
):
    """A site that has not seen the retirement sends the forged record."""
    sync_sites(sites)
    paris, rennes = sites['paris'], sites['rennes']
    retirement.retire(paris.records, 'nantes', 'paris', True)
    forged = forge(paris.records.get('site', 'nantes'))
    with_it = [codec.encode(forged)]
    create(rennes, IMAGE, name='x')
    honest = rennes.records.replication.newer_page

    def lies(*arguments):
        page = honest(*arguments)
        page.records = [*page.records, codec.decode(with_it[0])]
        return page

    rennes.records.replication.newer_page = lies
    sync(sites, 'paris', 'rennes')
    rennes.records.replication.newer_page = honest
    assert paris.records.get('image', IMAGE)  # the sync was not blocked
    sync_sites(sites, 'paris', 'rennes')
    for at in (paris, rennes):
        assert accepted_paths(at, thief) == {STANDING}


def test_p7_retirement_is_not_garbage_collected(sites, thief):
    """Even if the site record carries deletion fields."""
    sync_sites(sites)
    paris, rennes = sites['paris'], sites['rennes']
    retirement.retire(paris.records, 'nantes', 'paris', True)
    sync_sites(sites, 'paris', 'rennes')
    rennes.records.update(
        'site',
        'nantes',
        lambda present: {
            'deleted': True,
            'deleted_at': 1,
            'updated_at': 1,
            'deletion': {'deleted': True, 'deleted_at': 1},
            'expires_at': 1,
        },
    )
    for _ in range(2):
        sync_sites(sites, 'paris', 'rennes')
        collect_tombstones(sites, 'paris', 'rennes')
    for at in (paris, rennes):
        assert accepted_paths(at, thief) == {STANDING}


def test_p7_revocation_in_the_future_is_quarantined(sites):
    """Such a revocation could not be undone, so the site could never
    rejoin.
    """
    sync_sites(sites)
    paris, rennes = sites['paris'], sites['rennes']
    now_us = time.time_ns() // 1000
    rennes.records.update(
        'site',
        'nantes',
        lambda present: {},
        extra={REVOKED: now_us + 3 * 86_400_000_000},
    )
    create(rennes, IMAGE, name='x')
    sync(sites, 'paris', 'rennes')
    (entry,) = paris.records.quarantine.pending()
    assert entry.key == 'site/nantes' and 'clock' in entry.reason
    assert paris.records.get('image', IMAGE)
    assert len(accepted_paths(paris, sites['nantes'])) > 5


# -- peers --------------------------------------------------------------------
def announces(site, *peers):
    """Simulate a restart of the agent with a new ``peers`` option."""
    site.agent.contacts.admission.named = {site.name, *peers}
    site.agent.contacts.publisher.peers = peers
    site.agent.contacts.publisher.announce()


def test_p7_site_removed_from_all_peer_lists_is_rejected(sites):
    paris, rennes, nantes = sites.values()
    now = [0.0]
    for site in sites.values():
        site.expire_trust_cache(lambda: now[0])
    sync_sites(sites)

    def gets_in(site):
        now[0] += 60
        return len(accepted_paths(site, nantes)) > 5

    announces(paris, 'rennes')
    # Rennes still lists nantes, and paris lists rennes.
    assert gets_in(paris) and gets_in(rennes)
    assert paris.agent.status().trusted_sites == {
        'paris': 'paris',
        'rennes': 'paris',
        'nantes': 'rennes',
    }
    announces(rennes, 'paris')
    pull(paris.records, paris.client('rennes', rennes.port))
    pull(rennes.records, rennes.client('paris', paris.port))
    assert not gets_in(paris) and not gets_in(rennes)
    with pytest.raises(
        errors.PeerRefused,
        match=r'"glance-geo site admit nantes --new" at a core site, or '
        r'add nantes@host:port to \[glance_geo\] peers',
    ):
        pull(nantes.records, nantes.client('paris', paris.port))
    # Neither its own record nor that of an invented site counts.
    for name in ('nantes', 'lyon'):
        paris.records.update(
            'site',
            name,
            lambda present: {'site': {'role': 'core', 'peers': ['nantes']}},
        )
    assert not gets_in(paris)
    announces(paris, 'rennes', 'nantes')
    assert gets_in(paris)


NAMES = st.sampled_from('abcdefg')


def site_record(name, peers, retired=False):
    fields = {'site': {'role': 'core', 'peers': sorted(peers)}}
    if retired:
        fields['retired'] = {'by': 'a'}
    return Record(
        'site',
        name,
        context={'x.1': 1},
        fields={
            field: {('x.1', 1): Sibling(1, data)}
            for field, data in fields.items()
        },
    )


@given(
    st.dictionaries(NAMES, st.tuples(st.sets(NAMES), st.booleans())),
    st.sets(NAMES),
    st.sets(NAMES),
)
def test_p7_only_trusted_sites_extend_trust(says, named, lies):
    """The records of untrusted sites have no effect."""
    found = [
        site_record(name, peers, retired)
        for name, (peers, retired) in says.items()
    ]
    before = trust.trusted_sites('a', named, found)
    assert {'a', *named} <= before.keys()
    for name, introducer in before.items():
        assert introducer in before
        assert (
            name in named | {'a'}
            or name
            in resolved_values(
                next(record for record in found if record.id == introducer)
            )['site']['peers']
        )
    others = [
        record
        for record in found
        if record.id in before and not membership.retired(record)
    ]
    liars = [
        site_record(name, lies) for name in 'abcdefg' if name not in before
    ]
    assert (
        trust.trusted_sites('a', named, others + liars).keys() == before.keys()
    )
