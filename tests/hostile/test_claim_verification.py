# SPDX-License-Identifier: Apache-2.0
"""Claims that only a site itself may make are not accepted from other sites
(P4, P7).
"""

import pytest

from glance_geo.core.images import image_info
from glance_geo.core.records import codec, replica_index
from glance_geo.core.records.record import REVOKED, Sibling, write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import report_compaction
from glance_geo.db.records import rollbacks
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import attestation
from glance_geo.replication.sync.pull import pull
from tests.hostile import members, ordinary
from tests.hostile.members import OWN, assert_healthy, exchange
from tests.support.agents import post
from tests.support.false_claims import inject_records, written

pytestmark = pytest.mark.system


def quarantine_reasons(site, key):
    """Return the reasons for which data from nantes under ``key`` was
    quarantined.
    """
    return [
        entry.reason
        for entry in site.agent.status().quarantined
        if entry.peer == 'nantes' and entry.key == key
    ]


AHEAD = [1, 1000, (1 << 39), 1 << 62, (1 << 62) + 5]


@pytest.mark.parametrize('ahead', AHEAD)
def test_p4_forged_vector_hides_no_future_write(met, ahead):
    """The forged vector claims future writes of another site."""
    paris, rennes, nantes = met
    name = rennes.records.replication.incarnation
    inject_records(
        nantes,
        vector=lambda honest: {**honest, name: honest.get(name, 0) + ahead},
    )
    for number in range(3):
        exchange(paris.agent.syncs['nantes'])
        assert_healthy(paris, rennes, number)
    # The other site did not need a new incarnation.
    assert rennes.records.replication.incarnation == name
    (reason,) = quarantine_reasons(paris, f'vector/{name}')
    assert 'reports that' in reason and 'is its last' in reason


def test_p4_forged_record_hides_no_future_write(met):
    paris, rennes, nantes = met
    name = rennes.records.replication.incarnation
    bad = f'6{ordinary.IMAGE[1:]}'
    inject_records(
        nantes, written(nantes, 'image', bad, {'name': 'x'}, {name: 1 << 20})
    )
    assert exchange(paris.agent.syncs['nantes'])
    assert paris.records.get('image', bad) is None
    assert 'is its last' in quarantine_reasons(paris, f'image/{bad}')[0]
    assert_healthy(paris, rennes, 1)


def test_p6_known_writes_are_not_verified_again(met):
    """Otherwise every sync would contact each of hundreds of sites."""
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    asked = []

    def ask(site):
        asked.append(site)
        return paris.agent.syncs._context.ask(site)

    assert exchange(nantes.agent.syncs['rennes'])
    peer = paris.agent.peers['nantes']
    for times in (1, 1):  # the second time there is nothing new
        pull(paris.records, peer, ask=ask)
        assert asked == ['rennes'] * times


def pull_from(source, to, **how):
    """Pull as an agent does; return the other sites asked for verification."""
    asked = []

    def ask(site):
        asked.append(site)
        return to.agent.syncs._context.ask(site)

    pull(
        to.records,
        to.agent.peers[source.name],
        ask=ask,
        attested=to.agent.sync_service.attested,
    )
    return asked


def test_p6_attested_writes_need_no_verification(met):
    """Otherwise hundreds of sites would contact every writer."""
    paris, rennes, nantes = met
    id = f'9{OWN[1:]}'
    rennes.records.create('image', id, lambda present: {})
    assert pull_from(rennes, nantes) == pull_from(nantes, paris) == []
    assert paris.records.get('image', id)
    name = rennes.records.replication.incarnation
    assert (
        paris.records.replication.vector()[name]
        == rennes.records.replication.vector()[name]
    )


def signed_by(liar, forge):
    """Replace the attestations that ``liar`` relays; ``forge`` returns None to
    drop one.
    """

    def lie(body):
        data_frames, last = members.frames_in(body)
        shown = [
            forge(*framing.unpack(frame[1:]))
            if frame.startswith(attestation.MARK)
            else frame
            for frame in data_frames
        ]
        return members.frames([frame for frame in shown if frame], last)

    liar.lies['/v1/records'] = lie


def own(liar, name, number):
    """Return an attestation signed with the key of ``liar``."""
    signed = liar.credentials.signer.sign(
        attestation._text(attestation.LatestWrite(name, number))
    )
    return attestation.MARK + framing.pack([name, number, *signed])


@pytest.mark.parametrize(
    'case', ['another number', 'another site', 'another', 'nothing']
)
def test_p7_nobody_signs_for_another_site(met, case):
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    assert pull_from(rennes, nantes) == []
    signed_by(
        nantes,
        {
            'another number': lambda name, number, *signed: (
                attestation.MARK + framing.pack([name, number + 9, *signed])
            ),
            'another site': lambda name, number, *signed: own(
                nantes, name, number + 9
            ),
            # As a site that sends no attestations.
            'nothing': lambda *signed: None,
            'another': lambda name, number, *signed: own(
                nantes, nantes.records.replication.incarnation, 1 << 40
            ),
        }[case],
    )
    assert pull_from(nantes, paris) == ['rennes']
    assert (
        paris.agent.sync_service.attested.of('rennes').number
        == (
            rennes.records.replication.vector()[
                rennes.records.replication.incarnation
            ]
        )
    ), 'it has signed that when it was asked'
    assert_healthy(paris, rennes, 1)


def test_p7_a_revoked_key_signs_nothing(met):
    """A thief could otherwise attest writes that the site never made."""
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    assert pull_from(rennes, nantes) == []
    old = rennes.credentials.certificate
    paris.records.update(
        'site', 'rennes', lambda present: {}, extra={REVOKED: old.issued}
    )
    pull_from(nantes, paris)
    known = paris.agent.sync_service.attested.of('rennes')
    assert (
        known.number < rennes.records.replication.vector()[known.incarnation]
    )


def test_p4_writes_of_a_partitioned_site_are_relayed(met):
    paris, rennes, nantes = met
    id = f'7{ordinary.IMAGE[1:]}'
    rennes.records.create('image', id, lambda present: {'name': 'x'})
    assert exchange(nantes.agent.syncs['rennes'])
    rennes.serving.stop()
    paris.agent.peer_table['rennes'].reachable = False
    assert exchange(paris.agent.syncs['nantes'])
    assert paris.records.get('image', id)
    assert not quarantine_reasons(paris, f'image/{id}')


def test_p4_forged_round_entry_is_detected(met):
    """Otherwise tombstones could be collected before the site has seen them. A
    forged round entry restarts the round.
    """
    paris, rennes, nantes = met

    def talk():
        for _ in range(3):
            for site, peer in (
                (rennes, 'paris'),
                (nantes, 'paris'),
                (paris, 'rennes'),
                (paris, 'nantes'),
            ):
                assert exchange(site.agent.syncs[peer])

    talk()
    id = f'8{ordinary.IMAGE[1:]}'
    paris.records.create('image', id, lambda present: {'name': 'x'})
    record = paris.records.get('image', id)

    def lie(body):
        *head, entered, _, least, wrote, beyond = framing.unpack(body)['round']
        everybody = sorted({*entered, 'rennes'})
        return framing.pack(
            {'round': [*head, everybody, b'', least, wrote, beyond]}
        )

    nantes.lies['/v1/round'] = lie
    pull(nantes.records, nantes.agent.peers['paris'])
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.rounds.is_stable(record), 'it was told so'
    exchange(paris.agent.syncs['rennes'])
    assert not paris.records.rounds.is_stable(record)
    nantes.lies.clear()
    talk()
    assert paris.records.rounds.is_stable(record)
    assert_healthy(paris, rennes, 1)


def test_p4_forced_incarnation_renewals_are_bounded(met, monkeypatch):
    """Each renewal costs an incarnation and a period without writes."""
    monkeypatch.setattr(rollbacks, '_CLAIMS_MAXIMUM', 3)
    paris, rennes, nantes = met
    names = set()

    def more(honest):
        own = paris.records.replication.incarnation
        return {**honest, own: paris.records.replication.vector()[own] + 1}

    inject_records(nantes, vector=more)
    for _ in range(6):
        good = exchange(paris.agent.syncs['nantes'])
        names.add(paris.records.replication.incarnation)
        exchange(paris.agent.syncs['rennes'])
    assert len(names) == 3 and not good
    (peer_status,) = (
        peer for peer in paris.agent.status().peers if peer.site == 'nantes'
    )
    assert 'repeatedly claims' in peer_status.error
    # The same claim in a request is rejected too.
    own = paris.records.replication.incarnation
    answer = post(
        nantes.agent.peers['paris'],
        '/v1/records',
        framing.pack({'vector': more({})}),
    )
    assert (
        answer.status_code == 400
        and paris.records.replication.incarnation == own
    )
    assert_healthy(paris, rennes, 1)


def test_p4_one_false_claim_renews_the_incarnation_once(met):
    """Peers may still report the writes of the previous incarnation."""
    paris, rennes, nantes = met
    for number in range(1, 6):
        paris.records.create('image', f'{number}{OWN[1:]}', lambda present: {})
    assert exchange(rennes.agent.syncs['paris'])
    own = paris.records.replication.incarnation
    inject_records(nantes, vector=lambda honest: {**honest, own: 1 << 62})
    for _ in range(2):
        assert exchange(paris.agent.syncs['nantes'])
    again = paris.records.replication.incarnation
    assert again != own and not paris.records.replication.stale_reason
    assert exchange(paris.agent.syncs['rennes'])
    assert paris.records.replication.incarnation == again
    assert_healthy(paris, rennes, 1)


def by_vector(liar, victim, ahead):
    """Claim unverifiable writes of a former incarnation of the victim."""
    name = f'{victim.name}.1-{0:012x}'
    inject_records(liar, vector=lambda honest: {**honest, name: ahead})


def by_round(liar, victim, ahead):
    """Claim writes of the victim in a round, which peers relay unchanged."""
    own = victim.records.replication.incarnation
    number = victim.records.replication.vector()[own] + ahead

    def lie(body):
        *head, wrote, beyond = framing.unpack(body)['round']
        return framing.pack({'round': [*head, {**wrote, own: number}, beyond]})

    liar.lies['/v1/round'] = lie


@pytest.mark.parametrize('tell', [by_vector, by_round])
def test_p4_peer_that_relays_false_claims_is_not_rejected(
    met, tell, monkeypatch
):
    """Otherwise a liar could partition honest sites, by making one of them
    relay claims that force new incarnations of the other.
    """
    monkeypatch.setattr(rollbacks, '_CLAIMS_MAXIMUM', 3)
    paris, rennes, nantes = met
    names = set()
    for ahead in range(1, 8):
        nantes.records.create('image', f'{ahead}{OWN[1:]}', lambda present: {})
        tell(nantes, paris, ahead)
        exchange(rennes.agent.syncs['nantes'])
        for _ in range(2):
            sync = paris.agent.syncs['rennes']
            assert exchange(sync), sync.peer.error
        assert not paris.records.replication.stale_reason
        names.add(paris.records.replication.incarnation)
    assert len(names) <= 4
    assert_healthy(paris, rennes, 1)


def test_p1_forged_value_does_not_replace_a_write(met):
    """A peer cannot replace a value by reusing its dot."""
    paris, rennes, nantes = met
    record = paris.records.get('image', OWN)
    forged = record.copy()
    (dot,) = forged.fields['name']
    forged.fields['name'] = {dot: Sibling(1 << 60, 'forged')}
    inject_records(nantes, codec.encode(forged))
    pull(paris.records, paris.agent.peers['nantes'])
    assert resolved_values(paris.records.get('image', OWN))['name'] == 'own'
    future = write(
        record,
        paris.records.replication.incarnation,
        1 << 60,
        {'name': 'forged'},
        paris.records.replication.vector()[
            paris.records.replication.incarnation
        ]
        + 50,
    )
    inject_records(nantes, codec.encode(future))
    exchange(paris.agent.syncs['nantes'])
    assert exchange(paris.agent.syncs['rennes'])
    paris.records.update('image', OWN, lambda present: {'name': 'mine'})
    for site in (rennes, paris):
        exchange(site.agent.syncs['paris' if site is rennes else 'rennes'])
        assert (
            resolved_values(site.records.get('image', OWN))['name'] == 'mine'
        )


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
    'image': OWN,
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
        f'8{OWN[1:]}',
        {'loc:1': FILE, 'visibility': 'public'},
    ),
    'what another site holds': (
        'holding',
        image_info.report_id(OWN, 'rennes/rennes'),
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


@pytest.mark.parametrize('case', OF_OTHERS.values(), ids=OF_OTHERS)
def test_p7_site_cannot_write_another_sites_records(met, case):
    paris, rennes, nantes = met
    kind, id, fields = case
    before = paris.records.get(kind, id)
    inject_records(nantes, written(nantes, kind, id, fields))
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.get(kind, id) == before
    assert 'only site' in quarantine_reasons(paris, f'{kind}/{id}')[0]
    assert_healthy(paris, rennes, 1)


@pytest.mark.parametrize(
    'kind, id',
    [
        ('site', 'rennes'),
        ('holding', image_info.report_id(OWN, 'rennes/rennes')),
    ],
)
def test_p7_nobody_makes_a_site_unreadable(met, kind, id):
    """The attacker sends a record in the format of a later release."""
    paris, rennes, nantes = met
    before = paris.records.get(kind, id)
    frame = written(nantes, kind, id, {'name': 'x'})
    inject_records(nantes, b'\7' + frame[1:])
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.get(kind, id) == before
    assert 'later release' in quarantine_reasons(paris, f'{kind}/{id}')[0]
    assert_healthy(paris, rennes, 1)
