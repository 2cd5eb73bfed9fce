# SPDX-License-Identifier: Apache-2.0
"""P7: who takes part is decided by those who do: not by whoever holds a
certificate, nor by what he writes of himself."""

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
from glance_geo.replication.cluster import admission, membership, retirement
from glance_geo.replication.rpc import connection_limiter, framing
from glance_geo.replication.rpc.limits import Limits
from glance_geo.replication.rpc.peer_server import BODY_MAXIMA, CHUNKS
from glance_geo.replication.sync import bootstrap
from glance_geo.replication.sync.pull import pull
from tests.hostile import speakers
from tests.support import manual_sync
from tests.support.agents import IMAGE, wait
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
# Something that each call would answer, asked as a member and as a site that
# begins anew would.
DOCUMENTS = {
    '/v1/records': {'vector': {}},
    '/v1/round': {'round': None},
    '/v1/states': {'keys': [f'image/{IMAGE}']},
    '/v1/home': {'image': IMAGE},
    '/v1/keep': {'image': IMAGE, 'manifest': MANIFEST},
    CHUNKS: {'image': IMAGE, 'manifest': MANIFEST, 'names': [MANIFEST]},
}


def answers(at, key):
    """Ask a site everything with some key; return what was not refused."""
    peer = key.client(at.name, at.port)
    found = set()
    for path in BODY_MAXIMA:
        for begins in ({}, {'bootstrap': True}, {'bootstrap': framing.FETCH}):
            answer = peer._http.post(
                path,
                content=framing.pack({**DOCUMENTS.get(path, {}), **begins}),
            )
            if answer.status_code not in (403, 410):
                found.add(path)
    peer.close()
    return found


@pytest.fixture
def thief(sites, tmp_path):
    """Somebody with a copy of the keys that nantes had at first."""
    from tests.support.agents import Site

    made = Site('nantes', tmp_path / 'stolen', tmp_path / 'ca')
    for file in ('site.crt', 'site.key'):
        (made.keys / file).write_bytes(
            (sites['nantes'].keys / file).read_bytes()
        )
    assert made.credentials.reload(immediately=True)
    yield made
    made.store.close()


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
    assert len(answers(paris, thief)) > 5
    retirement.retire(paris.records, 'nantes', 'paris', True)
    sync_sites(sites, 'paris', 'rennes')
    for at in (paris, rennes):
        assert answers(at, thief) == {STANDING}
    # Nor once the site is admitted, and begins anew with keys of its own.
    membership.admit(rennes.records, 'nantes', 'rennes')
    sync_sites(sites, 'paris', 'rennes')
    assert answers(paris, thief) == {STANDING}
    assert membership.retired(paris.records.get('site', 'nantes'))
    sites['nantes'].renew_keys()
    bootstrap.run(sites['nantes'].records, client(sites, 'nantes', 'paris'))
    sync_sites(sites)
    assert not membership.retired(rennes.records.get('site', 'nantes'))
    for at in (paris, rennes):
        assert answers(at, thief) == {STANDING}
        assert len(answers(at, sites['nantes'])) > 5


def test_p7_a_stolen_key_is_revoked_and_its_site_goes_on(sites, thief):
    sync_sites(sites)
    paris, nantes = sites['paris'], sites['nantes']
    nantes.renew_keys()
    assert len(answers(paris, thief)) > 5  # nobody said a word yet
    membership.revoke(paris.records, nantes.credentials.certificate)
    sync_sites(sites)
    for at in (paris, sites['rennes']):
        assert answers(at, thief) == {STANDING}
        assert len(answers(at, nantes)) > 5


def test_p7_nobody_begins_anew_who_was_not_admitted(sites):
    """Not with new keys either: the authority does not decide that."""
    sync_sites(sites)
    retirement.retire(sites['paris'].records, 'nantes', 'paris', True)
    sites['nantes'].renew_keys()
    with pytest.raises(
        errors.SiteRetired, match='site admit nantes" at site paris'
    ):
        bootstrap.run(
            sites['nantes'].records, client(sites, 'nantes', 'paris')
        )
    with pytest.raises(errors.PeerRefused, match='not retired'):
        membership.admit(sites['paris'].records, 'rennes', 'paris')


def test_p7_who_shows_a_revoked_certificate_is_not_heard(sites, thief):
    """As a server, at the address of the site whose key it has."""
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
        lambda: peer.keep(IMAGE, MANIFEST),
        lambda: peer.claim_home(IMAGE),
        lambda: peer.digest({}),
    ):
        with pytest.raises(errors.PeerRefused, match='nantes/nantes.*revoked'):
            ask()
    peer.close()
    thief.serving.stop()


def test_p6_a_stolen_key_uses_up_nothing_that_its_site_may_have(
    make, opened, tmp_path
):
    victim = make('paris', Limits(connections_per_site=4))
    nantes = make('nantes')
    victim.connect([])
    victim.serve()
    # The thief's key is the site's, until that has another.
    before = [opened(speakers.idle(nantes, victim.port)) for _ in range(2)]
    old = nantes.context(ssl.Purpose.SERVER_AUTH)
    nantes.renew_keys()
    victim.records.update('site', 'nantes', lambda present: {'site': {}})
    membership.revoke(victim.records, nantes.credentials.certificate)

    class Thief:
        context = staticmethod(lambda purpose: old)

    # What it asks for is refused, and from then on it is known.
    before[0].sendall(speakers.request('/v1/hint', {}))
    assert b' 403 ' in before[0].recv(4096)
    for connected in before:
        connected.sendall(speakers.request('/v1/hint', {}))
        wait(lambda connected=connected: not speakers.still_there(connected))
    held = [opened(speakers.body(Thief, victim.port)) for _ in range(6)]
    wait(
        lambda: (
            connection_limiter.TOO_MANY_FROM_SITE
            in victim.refused(admission.REVOKED_KEYS)
        )
    )
    assert any(map(speakers.still_there, held))
    peer = nantes.client('paris', victim.port)
    peer.notify()
    peer.close()


# -- what a hostile site may write --------------------------------------------
def taken_back(record):
    """As if somebody had seen the retirement, and ended it."""
    return write(record, 'lyon.1', 1 << 60, {'retired': None}, 7)


def without_fields(record):
    return write(
        record, 'lyon.1', 1 << 60, dict.fromkeys(record.fields, REMOVED), 7
    )


def never_revoked(record):
    made = taken_back(record)
    del made.extra[REVOKED]
    return made


def revoked_earlier(record):
    made = taken_back(record)
    made.extra[REVOKED] = 10**15
    return made


def marker(record):
    return Record('site', record.id, extra={'gone': bytes(8)})


FORGED = (taken_back, without_fields, never_revoked, revoked_earlier, marker)


@pytest.mark.parametrize('forge', FORGED)
def test_p7_no_record_makes_a_revoked_certificate_count_again(
    sites, thief, forge
):
    """Sent by one that has not heard of it, and passed on by all."""
    sync_sites(sites)
    paris, rennes = sites['paris'], sites['rennes']
    retirement.retire(paris.records, 'nantes', 'paris', True)
    forged = forge(paris.records.get('site', 'nantes'))
    with_it = [codec.encode(forged)]
    create(rennes, IMAGE, name='x')
    honest = rennes.records.newer_page

    def lies(*arguments):
        page = honest(*arguments)
        page.records = [*page.records, codec.decode(with_it[0])]
        return page

    rennes.records.newer_page = lies
    sync(sites, 'paris', 'rennes')
    rennes.records.newer_page = honest
    assert paris.records.get('image', IMAGE)  # it held nothing up
    sync_sites(sites, 'paris', 'rennes')
    for at in (paris, rennes):
        assert answers(at, thief) == {STANDING}


def test_p7_a_retirement_is_not_forgotten_like_a_deleted_record(sites, thief):
    """Whatever is written into it."""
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
        assert answers(at, thief) == {STANDING}


def test_p7_nobody_revokes_what_is_yet_to_be_issued(sites):
    """It could not be undone: a site could never come back."""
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
    (aside,) = paris.records.list_quarantine()
    assert aside.key == 'site/nantes' and 'clock' in aside.reason
    assert paris.records.get('image', IMAGE)
    assert len(answers(paris, sites['nantes'])) > 5


# -- peers --------------------------------------------------------------------
def announces(site, *peers):
    """Let a site's agent begin with other ``peers``."""
    site.agent.contacts.admission.named = {site.name, *peers}
    site.agent.contacts.publisher.peers = peers
    site.agent.contacts.publisher.announce()


def test_p7_who_is_taken_out_of_peers_everywhere_is_shut_out(sites):
    paris, rennes, nantes = sites.values()
    now = [0.0]
    for site in sites.values():
        site.agent.contacts.admission._clock = lambda: now[0]
    sync_sites(sites)

    def gets_in(site):
        now[0] += 60
        return len(answers(site, nantes)) > 5

    announces(paris, 'rennes')
    # Rennes names it still, and paris names rennes.
    assert gets_in(paris) and gets_in(rennes)
    assert paris.agent.status()['trusted_sites'] == {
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
        match=r'"glance-geo site admit nantes --new" at site paris, or .*'
        r'add nantes@host:port to \[glance_geo\] peers',
    ):
        pull(nantes.records, nantes.client('paris', paris.port))
    # What it says itself does not matter, nor a site that it made up.
    for name in ('nantes', 'lyon'):
        paris.records.update(
            'site', name, lambda present: {'site': {'peers': ['nantes']}}
        )
    assert not gets_in(paris)
    announces(paris, 'rennes', 'nantes')
    assert gets_in(paris)


NAMES = st.sampled_from('abcdefg')


def site_record(name, peers, retired=False):
    fields = {'site': {'peers': sorted(peers)}}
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
def test_p7_only_what_those_say_counts_who_are_let_in(says, named, lies):
    """Whoever is not let in may say what he likes."""
    found = [
        site_record(name, peers, retired)
        for name, (peers, retired) in says.items()
    ]
    before = admission.trusted_sites('a', named, found)
    assert {'a', *named} <= before.keys()
    for name, teller in before.items():
        assert teller in before
        assert (
            name in named | {'a'}
            or name
            in resolved_values(
                next(each for each in found if each.id == teller)
            )['site']['peers']
        )
    others = [
        each
        for each in found
        if each.id in before and not membership.retired(each)
    ]
    liars = [
        site_record(name, lies) for name in 'abcdefg' if name not in before
    ]
    assert (
        admission.trusted_sites('a', named, others + liars).keys()
        == before.keys()
    )
