# SPDX-License-Identifier: Apache-2.0
"""A site joins those that run with a token, over TLS: once, in time, and in
its own name."""

import contextlib
import datetime
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import ignore_progress
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import drain, join, sites
from glance_geo.replication.cluster import invitations, membership, retirement
from glance_geo.replication.pki import identity, tokens
from glance_geo.replication.pki.credentials import Credentials
from glance_geo.replication.pki.identity import NodeKeys
from glance_geo.replication.rpc.listeners import serve_peers
from tests.support import agents
from tests.support.agents import IMAGE, Site, data_of, read, wait

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


class Member(Site):
    """A site that runs; others find it."""

    def __init__(self, name, folder, authority, *peers):
        super().__init__(name, folder, authority)
        self.begin(*peers)

    def begin(self, *peers):
        self.serve()
        self.connect(peers, finds=True)
        self.agent.contacts.admission._clock = lambda: float('inf')
        self.run()

    def begin_again(self, *peers):
        """Start the agent anew, as after a reboot."""
        self.stop()
        self.store = agents.ChunkStore(self.folder / 'chunks')
        self.begin(*peers)

    def call(self, path, document):
        """Ask the agent as commands do."""
        if path == '/status':
            return {'certificate': self.credentials.status()}
        return self.agent.sync_service.invitations.offer(document)

    def invite(self, name, hours=1, ca_dir=None):
        return join.invite(
            self,
            self.records,
            self.name,
            ca_dir or self.authority,
            name,
            ['127.0.0.1'],
            hours,
            30,
        ).token


class New(Member):
    """A site that has no keys yet."""

    def __init__(self, name, folder):
        self.name = name
        self.folder = folder / f'new-{name}'
        self.paths = [str(self.folder / each) for each in NodeKeys._fields]
        self.records = RecordStore(MemoryBackend(), name)

    def accept(self, token):
        return join.accept(token, self.name, self.paths)

    def join(self, token):
        by = self.accept(token)
        self.files = self.paths[:3]
        self.credentials = Credentials(self.name, *self.files)
        self.finds, self.serving = False, None
        self.store = agents.ChunkStore(self.folder / 'chunks')
        peer = self.client(by.inviter, by.address.port)
        try:
            sites.join(
                self.records,
                peer,
                str(self.folder / 'unseen'),
                ignore_progress,
            )
        finally:
            peer.close()


@pytest.fixture
def paris(tmp_path, authority):
    made = Member('paris', tmp_path, authority)
    yield made
    made.stop()


@pytest.fixture
def rennes(tmp_path, authority, paris):
    made = Member('rennes', tmp_path, authority, paris)
    sites.admit(paris.records, 'rennes', 'paris', is_new=True)
    yield made
    made.stop()


def reaches(site, *names):
    return lambda: (
        {name for name, its in site.agent.syncs.items() if its.reachable}
        == {*names}
    )


def test_a_site_joins_by_a_token_and_all_know_it(tmp_path, paris, rennes):
    manifest = paris.create(data_of(300_000))
    wait(reaches(paris, 'rennes'))
    lyon = New('lyon', tmp_path)
    lyon.join(paris.invite('lyon'))
    assert lyon.records.get('image', IMAGE)
    lyon.begin()  # nothing in ``peers``
    try:
        for site, others in (
            (paris, ('rennes', 'lyon')),
            (rennes, ('paris', 'lyon')),
            (lyon, ('paris', 'rennes')),
        ):
            wait(reaches(site, *others))
        assert read(lyon, manifest) == data_of(300_000)
        # Who let it in leaves, and shuts nobody out by that.
        _, taken_over = sites.retire(
            rennes.records, 'paris', 'rennes', None, ['paris']
        )
        assert taken_over == ['lyon']
        rennes.agent.sync_service.written()
        wait(reaches(rennes, 'lyon'))
        wait(reaches(lyon, 'rennes'))
    finally:
        lyon.stop()


def test_who_invited_all_others_may_leave(tmp_path, paris):
    """Those know nobody but the one that invited them, in what they say."""
    made = [New(name, tmp_path) for name in ('lyon', 'nice', 'metz')]
    for site in made:
        site.join(paris.invite(site.name))
        site.begin()
    try:
        for site in made:
            wait(
                reaches(
                    site,
                    'paris',
                    *(each.name for each in made if each is not site),
                )
            )
        _, retired_by = drain.leave(agents.Commands(paris), ignore_progress)
        assert retired_by in ('lyon', 'nice', 'metz')
        for site in made:
            wait(
                lambda s=site: membership.retired(
                    s.records.get('site', 'paris')
                )
            )
            others = [each for each in made if each is not site]
            assert site.agent.contacts.admission.refresh().keys() >= {
                each.name for each in others
            }
            for other in others:
                other.client(site.name, site.port).digest({})
    finally:
        for site in made:
            site.stop()


def test_p7_a_token_is_used_once(tmp_path, paris):
    token = paris.invite('lyon')
    lyon = New('lyon', tmp_path)
    lyon.accept(token)
    assert (
        lyon.accept(token).inviter == 'paris'
    )  # its keys are there: it goes on
    with pytest.raises(errors.PeerRefused, match='already used'):
        New('lyon', tmp_path / 'thief').accept(token)
    # Nor does its key open anything else, there or elsewhere.
    stolen = tokens.decode(token)
    files = [str(tmp_path / each) for each in NodeKeys._fields]
    identity.write_keys(stolen.keys, *files)
    lyon.credentials, lyon.finds = Credentials('lyon', *files[:3]), False
    peer = lyon.client('paris', paris.port)
    with pytest.raises(errors.PeerRefused, match='an invitation'):
        peer.digest({})
    peer.close()


def test_p7_a_token_outlives_the_agent_and_is_used_once(tmp_path, paris):
    token = paris.invite('lyon')
    paris.begin_again()
    # It reaches the agent where that was.
    good = tokens.decode(token)
    token = tokens.encode(
        good._replace(address=good.address._replace(port=paris.port))
    )
    waits = str(paris.records.local_state.get(invitations.STATE_KEY))
    assert 'lyon' in waits and 'PRIVATE KEY' not in waits
    New('lyon', tmp_path).accept(token)
    assert not paris.records.local_state.get(invitations.STATE_KEY)
    with pytest.raises(errors.PeerRefused, match='already used'):
        New('lyon', tmp_path / 'thief').accept(token)
    paris.begin_again()
    token = tokens.encode(
        good._replace(address=good.address._replace(port=paris.port))
    )
    with pytest.raises(errors.PeerRefused, match='already used'):
        New('lyon', tmp_path / 'another').accept(token)


def test_p7_of_two_that_come_with_one_token_one_is_let_in(paris):
    """They may ask two nodes of the site that invited them."""
    its = tokens.decode(paris.invite('lyon')).certificate
    nodes = [
        invitations.Invitations(
            'paris', paris.records, paris.agent.contacts.admission
        )
        for _ in range(2)
    ]
    update, both = paris.records.update, threading.Barrier(2)

    def together(*arguments, **options):
        if arguments[:2] == ('site', 'lyon'):
            both.wait(20)
        return update(*arguments, **options)

    paris.records.update = together

    def take(node):
        try:
            return node.take(its)
        except errors.PeerRefused as error:
            return str(error)

    with ThreadPoolExecutor() as pool:
        came = [*pool.map(take, nodes)]
    assert sorted(isinstance(each, dict) for each in came) == [False, True]
    assert 'already used' in str(came)


def test_p7_a_token_opens_nothing_before_it_is_used(tmp_path, paris):
    files = [str(tmp_path / each) for each in NodeKeys._fields]
    identity.write_keys(tokens.decode(paris.invite('lyon')).keys, *files)
    lyon = New('lyon', tmp_path)
    lyon.credentials, lyon.finds = Credentials('lyon', *files[:3]), False
    peer = lyon.client('paris', paris.port)
    with pytest.raises(errors.PeerRefused, match='an invitation'):
        peer.digest({})
    peer.close()


def test_p7_a_token_ends(tmp_path, paris, monkeypatch):
    lyon = New('lyon', tmp_path)
    with pytest.raises(errors.ConfigurationInvalid, match='token expired'):
        lyon.accept(paris.invite('lyon', hours=0))
    # Whoever has a clock that is behind is refused there.
    token = paris.invite('lyon', hours=1 / 3600)
    ends = tokens.decode(token).certificate.expires_at
    wait(lambda: time.time_ns() // 1000 > ends)
    monkeypatch.setattr(join.time, 'time_ns', lambda: 0)
    with pytest.raises(errors.GeoError, match='expired'):
        lyon.accept(token)


class Later(datetime.datetime):
    """The clock of a machine that is a year ahead."""

    @classmethod
    def now(cls, tz=None):
        return super().now(tz) + datetime.timedelta(days=365)


def test_p3_a_clock_that_is_a_year_off_is_named(tmp_path, paris, monkeypatch):
    lyon = New('lyon', tmp_path)
    with monkeypatch.context() as at_paris:
        at_paris.setattr(identity.datetime, 'datetime', Later)
        token = paris.invite('lyon')
    with pytest.raises(
        errors.Unreachable, match='check the clocks of the peer'
    ):
        lyon.accept(token)
    token = paris.invite('lyon')
    with monkeypatch.context() as at_lyon:
        at_lyon.setattr(
            join.time, 'time_ns', lambda: int(Later.now().timestamp() * 1e9)
        )
        with pytest.raises(errors.ConfigurationInvalid, match='the clock'):
            lyon.accept(token)
    lyon.accept(token)


def test_p7_a_token_of_somebody_else_is_refused(tmp_path, paris, rennes):
    foreign = tmp_path / 'foreign'
    identity.create_authority(foreign)
    with pytest.raises(errors.ConfigurationInvalid, match='paris trusts'):
        paris.invite('lyon', ca_dir=foreign)
    lyon = New('lyon', tmp_path)
    good = tokens.decode(paris.invite('lyon'))
    entry, _ = identity.invite(foreign, 'lyon', ['127.0.0.1'], 1, 1)
    for keys in (entry, entry._replace(trusted=good.keys.trusted)):
        with pytest.raises(errors.Unreachable, match='certificate'):
            lyon.accept(tokens.encode(good._replace(keys=keys)))
    # One that another site gave, and one that a newer one replaced.
    at_rennes = good._replace(
        inviter='rennes', address=good.address._replace(port=rennes.port)
    )
    with pytest.raises(errors.PeerRefused, match='rennes has no invitation'):
        lyon.accept(tokens.encode(at_rennes))
    paris.invite('lyon')
    with pytest.raises(errors.PeerRefused, match='a newer token'):
        lyon.accept(tokens.encode(good))
    with pytest.raises(errors.ConfigurationInvalid, match='invites site lyon'):
        New('nice', tmp_path).accept(tokens.encode(good))


def test_p7_two_sites_of_one_name_are_refused(tmp_path, paris, rennes):
    wait(reaches(paris, 'rennes'))
    for name in ('paris', 'rennes'):
        with pytest.raises(errors.PeerRefused, match=f'site {name} already'):
            paris.invite(name)
    first, second = paris.invite('lyon'), rennes.invite('lyon')
    New('lyon', tmp_path / 'a').accept(first)
    # Rennes has not heard of it, or has: two that came are told apart by when
    # their keys were made, and the earlier ones count no more.
    wait(lambda: membership.revoked(rennes.records.get('site', 'lyon')))
    New('lyon', tmp_path / 'b').accept(second)
    revoked = membership.revoked(rennes.records.get('site', 'lyon'))
    keys = tmp_path / 'a' / 'new-lyon'
    assert (
        Credentials(
            'lyon', *(str(keys / each) for each in NodeKeys._fields[:3])
        ).certificate.issued
        <= revoked
    )
    retirement.retire(paris.records, 'rennes', 'paris', True)
    with pytest.raises(errors.PeerRefused, match='site admit rennes'):
        paris.invite('rennes')


@pytest.mark.parametrize('spoil', [str.upper, lambda t: t[:-9], lambda t: ''])
def test_what_is_no_token_says_so(tmp_path, paris, spoil):
    lyon, token = New('lyon', tmp_path), paris.invite('lyon')
    with pytest.raises(
        errors.ConfigurationInvalid, match='token is invalid or incomplete'
    ):
        lyon.accept(spoil(token))
    assert len(token) < 2000
    lyon.accept(f'{token[:80]}\n{token[80:]}\n')


def test_keys_of_another_site_are_not_replaced(tmp_path, paris):
    lyon = New('lyon', tmp_path)
    keys, _ = identity.invite(paris.authority, 'nice', ['127.0.0.1'], 1, 1)
    identity.write_keys(keys, *lyon.paths)
    token = paris.invite('lyon')
    with pytest.raises(errors.ConfigurationInvalid, match='of site nice'):
        lyon.accept(token)
    Credentials('nice', *lyon.paths[:3])


def test_p7_an_invitation_is_not_the_key_of_a_member(tmp_path, paris):
    """The name of the invited site is trusted already."""
    sites.admit(paris.records, 'lyon', 'paris', is_new=True)
    token = paris.invite('lyon')
    thief = New('lyon', tmp_path / 'thief')
    identity.write_keys(tokens.decode(token).keys, *thief.paths)
    thief.credentials, thief.finds = (
        Credentials('lyon', *thief.paths[:3]),
        False,
    )
    with contextlib.closing(thief.client('paris', paris.port)) as peer:
        for call in (lambda: peer.digest({}), peer.get_site_status):
            with pytest.raises(errors.PeerRefused, match='an invitation'):
                call()
    # Nor can the key pose as a server.
    serving = serve_peers(
        paris.application, ('127.0.0.1', 0), thief.credentials.server, 5.0
    )
    try:
        with (
            contextlib.closing(
                paris.client('lyon', serving.address[1])
            ) as peer,
            pytest.raises(errors.PeerRefused, match='an invitation'),
        ):
            peer.digest({})
    finally:
        serving.stop()
    New('lyon', tmp_path).accept(token)
