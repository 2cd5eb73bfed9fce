# SPDX-License-Identifier: Apache-2.0
"""Existing members decide membership (P7).

Neither a certificate nor a site's own record is sufficient to join.
"""

import shutil
import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core import errors
from glance_geo.core.records import codec
from glance_geo.core.records.record import REMOVED, REVOKED, Record, write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.cluster import membership, trust
from glance_geo.replication.rpc import framing, messages
from tests.support.agents.membership import bootstrap, readmit, site_record
from tests.support.attacks.members import PULL_SECONDS, inject_records
from tests.support.attacks.ordinary import IMAGE

pytestmark = pytest.mark.hostile

OWN_RECORD_ONLY = {'/v1/standing'}
MANIFEST = bytes(32)
# Valid request bodies, sent both as a member and as a bootstrapping site.
DOCUMENTS = {
    '/v1/records': {'vector': {}},
    '/v1/round': {'round': None},
    '/v1/states': {'keys': [f'image/{IMAGE}']},
    '/v1/home': {'image': IMAGE},
    '/v1/placement': {'image': IMAGE, 'changes': {}},
    '/v1/leases': {'replicas': [[IMAGE, MANIFEST]]},
    messages.BLOCK.path: {'image': IMAGE, 'manifest': MANIFEST, 'number': 0},
}


def accepted_paths(server, client):
    """Call every route, and return the paths that are not forbidden."""
    return {
        path
        for path in messages.PEER_ROUTES
        for mode in ({}, {'bootstrap': True}, {'bootstrap': framing.FETCH})
        for body in [framing.pack(DOCUMENTS.get(path, {}) | mode)]
        if client.post(server, path, body)[0] not in (403, 410)
    }


def is_member(server, client):
    return client.post(server, '/v1/digest', framing.pack({}))[0] == 200


def assert_locked_out(cloud, thief):
    paris, rennes, *_ = cloud
    cloud.sync(paris, rennes)
    for server in (paris, rennes):
        assert accepted_paths(server, thief) == OWN_RECORD_ONLY


@pytest.fixture
def thief(cloud):
    """A host with a copy of the original keys of nantes."""
    paris, _, nantes = cloud
    node = cloud.add('nantes/thief', metadata_backend=None, node_name=None)
    cloud.remove(node)
    shutil.copytree(nantes.keys, node.keys, dirs_exist_ok=True)
    node.configure()
    assert is_member(paris, node)
    return node


def test_p7_a_retired_sites_key_reads_only_its_own_record(cloud, thief):
    paris, rennes, nantes = cloud
    paris.run('site', 'retire', 'nantes', '--force')
    assert_locked_out(cloud, thief)
    readmit(cloud, nantes, rennes)
    assert_locked_out(cloud, thief)
    assert bootstrap(nantes, paris).status == 0
    assert_locked_out(cloud, thief)
    assert is_member(rennes, nantes)


def test_p7_a_stolen_key_is_revoked_and_its_site_continues(cloud, thief):
    paris, rennes, nantes = cloud
    nantes.renew_keys()
    nantes.reload()
    assert is_member(paris, thief)
    paris.run('keys', 'revoke', 'nantes')
    assert_locked_out(cloud, thief)
    assert is_member(paris, nantes) and is_member(rennes, nantes)


def test_p7_new_keys_do_not_replace_an_admission(cloud):
    paris, _, nantes = cloud
    paris.run('site', 'retire', 'nantes', '--force')
    nantes.stop()
    cloud.sleep(1)
    nantes.renew_keys()
    assert 'admit nantes" at site paris' in bootstrap(nantes, paris).messages
    with pytest.raises(errors.PeerRefused, match='not retired'):
        membership.admit(paris.records, 'rennes', 'paris')


def test_p7_a_server_with_a_revoked_certificate_is_rejected(cloud):
    paris, _, nantes = cloud
    nantes.suspend()
    paris.run('site', 'retire', 'nantes', '--force')
    paris.stop()
    nantes.resume()
    peer = paris.client(nantes)
    for call in (peer.notify, peer.get_site_status):
        with pytest.raises(errors.PeerRefused, match='nantes/nantes.*revoked'):
            call()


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


def test_p7_no_record_makes_a_revoked_certificate_valid_again(cloud, thief):
    """Neither a forged record does, nor garbage collection."""
    paris, rennes, nantes = cloud
    paris.run('site', 'retire', 'nantes', '--force')
    cloud.remove(nantes)
    retired = paris.records.get('site', 'nantes')
    for forge in (
        taken_back,
        without_fields,
        never_revoked,
        revoked_earlier,
        marker,
    ):
        inject_records(rennes, codec.encode(forge(retired)))
        image = rennes.images.create()
        cloud.wait_for(lambda image=image: paris.records.get('image', image))
        assert accepted_paths(paris, thief) == OWN_RECORD_ONLY, forge
    rennes.tamper.clear()
    deletion = {'deleted': True, 'deleted_at': 1}
    fields = {
        **deletion,
        'deletion': deletion,
        'updated_at': 1,
        'expires_at': 1,
    }
    rennes.records.update('site', 'nantes', lambda present: fields)
    cloud.sleep(300)
    assert_locked_out(cloud, thief)


def test_p7_a_revocation_in_the_future_is_quarantined(cloud):
    """It could not be undone, so the site could never rejoin."""
    paris, rennes, nantes = cloud
    future = {REVOKED: int(time.time() + 3 * 86_400) * 1_000_000}
    rennes.records.update('site', 'nantes', lambda present: {}, extra=future)
    image = rennes.images.create()
    cloud.wait_for(lambda: paris.records.get('image', image))
    entry, *_ = paris.records.quarantine.pending()
    assert entry.key == 'site/nantes' and 'clock' in entry.reason
    assert is_member(paris, nantes)


# -- peers --------------------------------------------------------------------
def test_p7_a_site_that_no_member_lists_is_rejected(cloud):
    paris, rennes, nantes = cloud
    paris.restart(peers=f'rennes@{rennes.address}')
    assert is_member(paris, nantes)
    assert paris.status().trusted_sites['nantes'] == 'rennes'
    rennes.restart(peers=f'paris@{paris.address}')
    cloud.wait_for(
        lambda: not any(is_member(n, nantes) for n in (paris, rennes))
    )
    with pytest.raises(errors.PeerRefused, match='list nantes@HOST:PORT in'):
        nantes.client(paris).notify()
    # Neither its own record nor that of an invented site counts.
    claim = {'site': {'role': 'core', 'peers': ['nantes']}}
    for name in ('nantes', 'lyon'):
        paris.records.update('site', name, lambda present: claim)
    cloud.sleep(6 * PULL_SECONDS)
    assert accepted_paths(paris, nantes) <= OWN_RECORD_ONLY
    paris.restart(peers=cloud.peers_option())
    assert is_member(paris, nantes)


NAMES = st.sampled_from('abcdefg')


@given(
    st.dictionaries(NAMES, st.tuples(st.sets(NAMES), st.booleans())),
    st.sets(NAMES),
    st.sets(NAMES),
)
def test_p7_only_trusted_sites_extend_trust(claims, named, lies):
    """The records of untrusted sites have no effect."""
    found = [
        site_record(name, peers, retired)
        for name, (peers, retired) in claims.items()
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
