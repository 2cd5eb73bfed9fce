# SPDX-License-Identifier: Apache-2.0
"""What only a site itself may say is not believed of others (P4, P7)."""

import pytest

from glance_geo.core.images import image_info
from glance_geo.core.records import codec, replica_index, report_compaction
from glance_geo.core.records.record import REVOKED, Sibling, write
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.records import restores
from glance_geo.replication.rpc import framing
from glance_geo.replication.sync import attestations
from glance_geo.replication.sync.pull import pull
from tests.hostile import members, ordinary
from tests.hostile.members import OWN, exchange, is_well
from tests.support.false_claims import inject_records, written

pytestmark = pytest.mark.system


def named(site, key):
    """Return why a site set something aside that came from the liar."""
    return [
        each['reason']
        for each in site.agent.status()['quarantined']
        if each['peer'] == 'nantes' and each['key'] == key
    ]


AHEAD = [1, 1000, (1 << 39), 1 << 62, (1 << 62) + 5]


@pytest.mark.parametrize('ahead', AHEAD)
def test_p4_nobody_hides_what_another_site_writes_next(met, ahead):
    """By saying that its next writes were seen already."""
    paris, rennes, nantes = met
    name = rennes.records.incarnation
    inject_records(
        nantes,
        vector=lambda honest: {**honest, name: honest.get(name, 0) + ahead},
    )
    for number in range(3):
        exchange(paris.agent.syncs['nantes'])
        is_well(paris, rennes, number)
    # Its own site did not have to begin anew for it.
    assert rennes.records.incarnation == name
    (why,) = named(paris, f'vector/{name}')
    assert 'reports that' in why and 'is its last' in why


def test_p4_no_record_hides_what_another_site_writes_next(met):
    paris, rennes, nantes = met
    name = rennes.records.incarnation
    bad = f'6{ordinary.IMAGE[1:]}'
    inject_records(
        nantes, written(nantes, 'image', bad, {'name': 'x'}, {name: 1 << 20})
    )
    assert exchange(paris.agent.syncs['nantes'])
    assert paris.records.get('image', bad) is None
    assert 'is its last' in named(paris, f'image/{bad}')[0]
    is_well(paris, rennes, 1)


def test_p6_nobody_is_asked_about_what_is_known(met):
    """With hundreds of sites each exchange would be one with all of them."""
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    asked = []

    def ask(site):
        asked.append(site)
        return paris.agent.syncs.ask(site)

    assert exchange(nantes.agent.syncs['rennes'])
    peer = paris.agent.syncs['nantes'].peer
    for times in (1, 1):  # the second time there is nothing new
        pull(paris.records, peer, ask=ask)
        assert asked == ['rennes'] * times


def bring(source, to, **how):
    """Pull from a site as an agent does; return which others were asked."""
    asked = []

    def ask(site):
        asked.append(site)
        return to.agent.syncs.ask(site)

    pull(
        to.records,
        to.agent.syncs[source.name].peer,
        ask=ask,
        attested=to.agent.sync_service.attested,
    )
    return asked


def test_p6_nobody_is_asked_about_what_its_site_has_signed(met):
    """With hundreds of sites, all would ask whoever writes something."""
    paris, rennes, nantes = met
    id = f'9{OWN[1:]}'
    rennes.records.create('image', id, lambda present: {})
    assert bring(rennes, nantes) == bring(nantes, paris) == []
    assert paris.records.get('image', id)
    name = rennes.records.incarnation
    assert paris.records.vector()[name] == rennes.records.vector()[name]


def signed_by(liar, forge):
    """Let a site show what it made of what others have signed; None: not."""

    def lie(body):
        found, last = members.frames_in(body)
        shown = [
            forge(*framing.unpack(frame[1:]))
            if frame.startswith(attestations.MARK)
            else frame
            for frame in found
        ]
        return members.frames([frame for frame in shown if frame], last)

    liar.lies['/v1/records'] = lie


def own(liar, name, number):
    """Return what a site signs of another one's writes."""
    signed = liar.credentials.signer.sign(
        attestations._text(attestations.LatestWrite(name, number))
    )
    return attestations.MARK + framing.pack([name, number, *signed])


@pytest.mark.parametrize(
    'case', ['another number', 'another site', 'another', 'nothing']
)
def test_p7_nobody_signs_for_another_site(met, case):
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    assert bring(rennes, nantes) == []
    signed_by(
        nantes,
        {
            'another number': lambda name, number, *signed: (
                attestations.MARK + framing.pack([name, number + 9, *signed])
            ),
            'another site': lambda name, number, *signed: own(
                nantes, name, number + 9
            ),
            # As a site that sends no attestations.
            'nothing': lambda *signed: None,
            'another': lambda name, number, *signed: own(
                nantes, nantes.records.incarnation, 1 << 40
            ),
        }[case],
    )
    assert bring(nantes, paris) == ['rennes']
    assert (
        paris.agent.sync_service.attested.of('rennes').number
        == (rennes.records.vector()[rennes.records.incarnation])
    ), 'it has signed that when it was asked'
    is_well(paris, rennes, 1)


def test_p7_a_revoked_key_signs_nothing(met):
    """Whoever stole it would tell of writes that its site never made."""
    paris, rennes, nantes = met
    rennes.records.create('image', f'9{OWN[1:]}', lambda present: {})
    assert bring(rennes, nantes) == []
    old = rennes.credentials.certificate
    paris.records.update(
        'site', 'rennes', lambda present: {}, extra={REVOKED: old.issued}
    )
    bring(nantes, paris)
    known = paris.agent.sync_service.attested.of('rennes')
    assert known.number < rennes.records.vector()[known.incarnation]


def test_p4_what_a_site_that_is_cut_off_wrote_comes_by_others(met):
    paris, rennes, nantes = met
    id = f'7{ordinary.IMAGE[1:]}'
    rennes.records.create('image', id, lambda present: {'name': 'x'})
    assert exchange(nantes.agent.syncs['rennes'])
    rennes.serving.stop()
    paris.agent.syncs['rennes'].reachable = False
    assert exchange(paris.agent.syncs['nantes'])
    assert paris.records.get('image', id)
    assert not named(paris, f'image/{id}')


def test_p4_what_a_site_has_seen_it_says_itself(met):
    """Or deletions would be forgotten that it never heard of: who is entered
    by another one has all sites ask anew."""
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
    made = paris.records.get('image', id)

    def lie(body):
        *head, entered, _, least, wrote, beyond = framing.unpack(body)['round']
        everybody = sorted({*entered, 'rennes'})
        return framing.pack(
            {'round': [*head, everybody, b'', least, wrote, beyond]}
        )

    nantes.lies['/v1/round'] = lie
    pull(nantes.records, nantes.agent.syncs['paris'].peer)
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.is_stable(made), 'it was told so'
    exchange(paris.agent.syncs['rennes'])
    assert not paris.records.is_stable(made)
    nantes.lies.clear()
    talk()
    assert paris.records.is_stable(made)
    is_well(paris, rennes, 1)


def test_p4_a_site_does_not_begin_anew_for_ever(met, monkeypatch):
    """Each time costs it a name, and a while without writes."""
    monkeypatch.setattr(restores, '_CLAIMS_MAXIMUM', 3)
    paris, rennes, nantes = met
    names = set()

    def more(honest):
        own = paris.records.incarnation
        return {**honest, own: paris.records.vector()[own] + 1}

    inject_records(nantes, vector=more)
    for _ in range(6):
        good = exchange(paris.agent.syncs['nantes'])
        names.add(paris.records.incarnation)
        exchange(paris.agent.syncs['rennes'])
    assert len(names) == 3 and not good
    (told,) = (
        peer
        for peer in paris.agent.status()['peers']
        if peer['site'] == 'nantes'
    )
    assert 'repeatedly claims' in told['error']
    # Nor when it is asked so.
    own = paris.records.incarnation
    answer = nantes.agent.syncs['paris'].peer._http.post(
        '/v1/records', content=framing.pack({'vector': more({})})
    )
    assert answer.status_code == 400 and paris.records.incarnation == own
    is_well(paris, rennes, 1)


def test_p4_a_site_begins_anew_once_for_one_lie(met):
    """What it wrote before it did is no news: others may tell of that."""
    paris, rennes, nantes = met
    for number in range(1, 6):
        paris.records.create('image', f'{number}{OWN[1:]}', lambda present: {})
    assert exchange(rennes.agent.syncs['paris'])
    own = paris.records.incarnation
    inject_records(nantes, vector=lambda honest: {**honest, own: 1 << 62})
    for _ in range(2):
        assert exchange(paris.agent.syncs['nantes'])
    again = paris.records.incarnation
    assert again != own and not paris.records.stale_reason
    assert exchange(paris.agent.syncs['rennes'])
    assert paris.records.incarnation == again
    is_well(paris, rennes, 1)


def by_vector(liar, victim, ahead):
    """Tell of writes under a name that a site had, which nobody can check."""
    name = f'{victim.name}.1-{0:012x}'
    inject_records(liar, vector=lambda honest: {**honest, name: ahead})


def by_round(liar, victim, ahead):
    """Tell of them in what is passed on as it came."""
    own = victim.records.incarnation
    number = victim.records.vector()[own] + ahead

    def lie(body):
        *head, wrote, beyond = framing.unpack(body)['round']
        return framing.pack({'round': [*head, {**wrote, own: number}, beyond]})

    liar.lies['/v1/round'] = lie


@pytest.mark.parametrize('tell', [by_vector, by_round])
def test_p4_nobody_is_kept_away_for_what_he_was_told(met, tell, monkeypatch):
    """A liar would part honest sites, by having one of them pass on again and
    again what makes the other one begin anew."""
    monkeypatch.setattr(restores, '_CLAIMS_MAXIMUM', 3)
    paris, rennes, nantes = met
    names = set()
    for ahead in range(1, 8):
        nantes.records.create('image', f'{ahead}{OWN[1:]}', lambda present: {})
        tell(nantes, paris, ahead)
        exchange(rennes.agent.syncs['nantes'])
        for _ in range(2):
            sync = paris.agent.syncs['rennes']
            assert exchange(sync), sync.error
        assert not paris.records.stale_reason
        names.add(paris.records.incarnation)
    assert len(names) <= 4
    is_well(paris, rennes, 1)


def test_p1_a_write_is_what_its_site_wrote(met):
    """Whoever sends another value under its number."""
    paris, rennes, nantes = met
    record = paris.records.get('image', OWN)
    forged = record.copy()
    (dot,) = forged.fields['name']
    forged.fields['name'] = {dot: Sibling(1 << 60, 'forged')}
    inject_records(nantes, codec.encode(forged))
    pull(paris.records, paris.agent.syncs['nantes'].peer)
    assert resolved_values(paris.records.get('image', OWN))['name'] == 'own'
    future = write(
        record,
        paris.records.incarnation,
        1 << 60,
        {'name': 'forged'},
        paris.records.vector()[paris.records.incarnation] + 50,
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
def test_p7_a_site_speaks_for_itself_alone(met, case):
    paris, rennes, nantes = met
    kind, id, fields = case
    before = paris.records.get(kind, id)
    inject_records(nantes, written(nantes, kind, id, fields))
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.get(kind, id) == before
    assert 'only site' in named(paris, f'{kind}/{id}')[0]
    is_well(paris, rennes, 1)


@pytest.mark.parametrize(
    'kind, id',
    [
        ('site', 'rennes'),
        ('holding', image_info.report_id(OWN, 'rennes/rennes')),
    ],
)
def test_p7_nobody_makes_a_site_unreadable(met, kind, id):
    """By a state that only a later release could read."""
    paris, rennes, nantes = met
    before = paris.records.get(kind, id)
    frame = written(nantes, kind, id, {'name': 'x'})
    inject_records(nantes, b'\7' + frame[1:])
    exchange(paris.agent.syncs['nantes'])
    assert paris.records.get(kind, id) == before
    assert 'later release' in named(paris, f'{kind}/{id}')[0]
    is_well(paris, rennes, 1)
