# SPDX-License-Identifier: Apache-2.0
"""Claims that only a site itself may make are not accepted from other sites
(P4, P7).
"""

import pytest

from glance_geo.core.images import image_info
from glance_geo.core.records import codec, replica_index
from glance_geo.core.records.record import REVOKED, Sibling, write
from glance_geo.core.replicas import report_compaction
from glance_geo.db.records import rollbacks
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import attestation
from tests.support.attacks import members
from tests.support.attacks.members import (
    PULL_SECONDS,
    assert_healthy,
    incarnation,
    inject_records,
    quarantine_reasons,
    sync_error,
    vector_of,
    written,
)
from tests.support.attacks.ordinary import IMAGE

pytestmark = pytest.mark.hostile


# -- the writes of other sites ------------------------------------------------
@pytest.mark.parametrize('ahead', [1, 1 << 39, 1 << 62, (1 << 62) + 5])
def test_p4_a_forged_vector_hides_no_future_write(byzantine, ahead):
    paris, rennes, nantes = byzantine
    name = incarnation(rennes)
    inject_records(nantes, vector=lambda v: {**v, name: v[name] + ahead})
    byzantine.sleep(PULL_SECONDS)
    assert 'is its last' in quarantine_reasons(paris, f'vector/{name}')
    assert_healthy(byzantine)
    assert incarnation(rennes) == name


def test_p4_a_forged_record_hides_no_future_write(byzantine):
    paris, rennes, nantes = byzantine
    seen = [(incarnation(rennes), 1 << 20)]
    inject_records(
        nantes, written(nantes, 'image', IMAGE, {'name': 'x'}, seen)
    )
    byzantine.sleep(PULL_SECONDS)
    assert 'is its last' in quarantine_reasons(paris, f'image/{IMAGE}')
    assert paris.records.get('image', IMAGE) is None
    assert_healthy(byzantine)


def relay_a_write(cloud, meanwhile=lambda: None):
    """Let paris learn of a write of rennes only through nantes.

    :returns: how often rennes was asked for its latest write
    """
    paris, rennes, nantes = cloud
    cloud.sleep(PULL_SECONDS)
    paris.suspend()
    rennes.images.create()
    cloud.sync(rennes, nantes)
    members.withhold_records(rennes)
    meanwhile()
    rennes.requests.clear()
    paris.resume()
    cloud.sleep(2 * PULL_SECONDS)
    return rennes.requests.count('/v1/digest')


def attest(liar, name, number):
    """Return the fields of an attestation with the signature of a liar."""
    text = attestation._text(attestation.LatestWrite(name, number))
    return [name, number, *liar.agent_program.credentials.signer.sign(text)]


FORGED_ATTESTATIONS = {
    'another number': lambda liar, name, n, *proof: [name, n + 9, *proof],
    'another signer': lambda liar, name, n, *_: attest(liar, name, n + 9),
    'another writer': lambda liar, *_: attest(
        liar, incarnation(liar), 1 << 40
    ),
    'none': lambda *_: None,
}


def test_p6_attested_writes_need_no_verification(cloud):
    """Otherwise hundreds of sites would contact every writer."""
    paris, rennes, _ = cloud
    assert relay_a_write(cloud) == 0
    assert vector_of(paris) == vector_of(rennes)


@pytest.mark.parametrize('case', FORGED_ATTESTATIONS)
def test_p7_a_write_without_a_valid_attestation_is_verified_once(cloud, case):
    paris, rennes, nantes = cloud

    def forge(frame):
        if not frame.startswith(attestation.MARK):
            return frame
        forged = FORGED_ATTESTATIONS[case](nantes, *framing.unpack(frame[1:]))
        return forged and attestation.MARK + framing.pack(forged)

    def lie(body):
        frames, last = members.frames_in(body)
        return members.frames(filter(None, map(forge, frames)), last)

    nantes.tamper['/v1/records'] = lie
    assert relay_a_write(cloud) == 1
    assert vector_of(paris) == vector_of(rennes)


def test_p7_a_revoked_key_attests_nothing(cloud):
    """A thief could otherwise attest writes that the site never made."""
    paris, rennes, _ = cloud
    revoked = {REVOKED: rennes.agent_program.credentials.certificate.issued}

    relay_a_write(
        cloud,
        lambda: paris.records.update(
            'site', 'rennes', lambda _: {}, extra=revoked
        ),
    )
    known = paris.agent.sync_service.attested.of('rennes')
    assert known.number < vector_of(rennes)[known.incarnation]


# -- the victim's own writes --------------------------------------------------
def test_p4_forced_incarnation_renewals_are_bounded(byzantine, monkeypatch):
    """Each renewal costs an incarnation and a period without writes."""
    monkeypatch.setattr(rollbacks, '_CLAIMS_MAXIMUM', 3)
    paris, _, nantes = byzantine

    def more(honest):
        own = incarnation(paris)
        return {**honest, own: vector_of(paris)[own] + 1}

    inject_records(nantes, vector=more)
    byzantine.wait_for(
        lambda: 'repeatedly claims' in sync_error(paris, nantes)
    )
    # The same claim in a request is rejected too.
    request = framing.pack({'vector': more({})})
    assert nantes.post(paris, '/v1/records', request)[0] == 400
    byzantine.sleep(PULL_SECONDS)
    assert incarnation(paris).startswith('paris.4-')
    assert_healthy(byzantine)


def test_p4_one_false_claim_renews_the_incarnation_once(byzantine):
    """Peers may still report the writes of the previous incarnation."""
    paris, _, nantes = byzantine
    assert_healthy(byzantine)
    own = incarnation(paris)
    inject_records(nantes, vector=lambda honest: {**honest, own: 1 << 62})
    byzantine.sleep(3 * PULL_SECONDS)
    assert_healthy(byzantine)
    # glance-api adopts the agent's new incarnation when it writes.
    assert incarnation(paris).startswith('paris.2-')


def by_vector(liar, victim, ahead):
    """Claim unverifiable writes of a former incarnation of the victim."""
    name = f'{victim.site}.1-{0:012x}'
    inject_records(liar, vector=lambda honest: {**honest, name: ahead})


def by_round(liar, victim, ahead):
    """Claim writes of the victim in a round, which peers relay unchanged."""
    own = incarnation(victim)
    number = vector_of(victim)[own] + ahead

    def lie(body):
        *head, wrote, beyond = framing.unpack(body)['round']
        return framing.pack({'round': [*head, {**wrote, own: number}, beyond]})

    liar.tamper['/v1/round'] = lie


@pytest.mark.parametrize('send_claim', [by_vector, by_round])
def test_p4_a_peer_that_relays_false_claims_is_not_rejected(
    make_cloud, send_claim, monkeypatch
):
    """Otherwise a liar could partition honest sites, by making one of them
    relay claims that force new incarnations of the other.
    """
    monkeypatch.setattr(rollbacks, '_CLAIMS_MAXIMUM', 3)
    paris, rennes, nantes = cloud = make_cloud(tombstone_gc_interval=10)
    cloud.cut(paris, nantes)
    names = set()
    for ahead in range(1, 8):
        send_claim(nantes, paris, ahead)
        nantes.images.create()
        cloud.sleep(2 * PULL_SECONDS)
        assert not sync_error(paris, rennes)
        names.add(incarnation(paris))
    assert len(names) <= 4
    assert_healthy(cloud)


def test_p1_a_forged_value_does_not_replace_a_write(byzantine):
    """The forgery reuses the dot of a write, and then takes a future dot.

    The liar is a core site, which may also relay a write that a failover lost.
    """
    paris, rennes, nantes = byzantine
    image = paris.images.create(name='own')
    record, own = paris.records.get('image', image), incarnation(paris)
    reused = record.copy()
    (dot,) = reused.fields['name']
    reused.fields['name'] = {dot: Sibling(1 << 60, 'forged')}
    inject_records(nantes, codec.encode(reused))
    byzantine.sleep(PULL_SECONDS)
    assert 'own' in [row['value'] for row in paris.run('conflicts', 'list')]
    future = write(record, own, 1 << 60, {'name': 'forged'}, dot[1] + 50)
    inject_records(nantes, codec.encode(future))
    byzantine.sleep(2 * PULL_SECONDS)
    paris.images.update(image, name='mine')
    byzantine.sleep(PULL_SECONDS)
    assert [n.images.show(image).name for n in (paris, rennes)] == ['mine'] * 2


# -- the records of other sites -----------------------------------------------
FILE = {
    'url': 'file:///etc/glance/secret',
    'metadata': '{}',
    'status': 'active',
    'removed': False,
    'deleted_at': None,
    'order': [1, 0],
    'site': 'paris',
}
HELD = {
    'image': IMAGE,
    'site': 'rennes',
    'node': 'rennes/rennes',
    'manifest': 'ab' * 32,
    'here': 3,
    'total': 3,
    'stored': 9,
}
OF_OTHERS = {
    'a file that the victim would read, or remove': (
        'image',
        f'8{IMAGE[1:]}',
        {'loc:1': FILE, 'visibility': 'public'},
    ),
    'what another site holds': (
        'holding',
        image_info.report_id(IMAGE, 'rennes/rennes'),
        {'holding': HELD},
    ),
    'many images that another site holds': (
        'holding',
        replica_index.page_id('rennes/rennes', ''),
        {replica_index.FIELD: report_compaction.encode_page({}, {})},
    ),
    'whom another site lets in': (
        'site',
        'rennes',
        {'site': {'name': 'rennes', 'peers': ['evil']}},
    ),
    'which keys another site accepts': (
        'site',
        'rennes',
        {'location_keys': {'k': 'f'}},
    ),
}


@pytest.mark.parametrize('case', OF_OTHERS)
def test_p7_a_site_cannot_write_or_damage_anothers_records(byzantine, case):
    """A record in the format of a later release would be unreadable."""
    paris, _, nantes = byzantine
    kind, id, fields = OF_OTHERS[case]
    before, frame = (
        paris.records.get(kind, id),
        written(nantes, kind, id, fields),
    )
    # Any site may create an image, in any format.
    newer = [] if kind == 'image' else [b'\7' + frame[1:]]
    inject_records(nantes, frame, *newer)
    byzantine.sleep(PULL_SECONDS)
    assert paris.records.get(kind, id) == before
    reasons = quarantine_reasons(paris, f'{kind}/{id}')
    assert 'only site' in reasons and ('later release' in reasons) == bool(
        newer
    )
    assert_healthy(byzantine)
