# SPDX-License-Identifier: Apache-2.0
"""A site joins over TLS with a token, which is valid once, for a limited time
and for one site name.
"""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.progress import ignore_progress
from glance_geo.core.roles import Role
from glance_geo.core.status import to_document
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import drain, join, sites
from glance_geo.replication.api.listeners import serve_peers
from glance_geo.replication.cluster import membership, retirement, trust
from glance_geo.replication.pki import ca, tokens
from glance_geo.replication.pki.ca import NodeKeys
from glance_geo.replication.pki.record_keys import FileRecordKeys
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.rpc.messages import DigestRequest
from glance_geo.replication.runtime.clock import SystemClock
from tests.support import agents
from tests.support.agents import IMAGE, Site, data_of, read, wait

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture


class Member(Site):
    """A running site that other sites can discover."""

    def __init__(self, name, directory, authority, *peers):
        super().__init__(name, directory, authority)
        self.begin(*peers)

    def begin(self, *peers):
        self.serve()
        self.connect(peers, finds=True)
        self.expire_trust_cache()
        self.run()

    def begin_again(self, *peers):
        """Restart the agent, as after a reboot."""
        self.stop()
        self.store = agents.ChunkStore(self.folder / 'chunks')
        self.begin(*peers)

    def call(self, path, message):
        """Call the agent as commands do."""
        if path == '/status':
            return {
                'site': self.name,
                'certificate': to_document(self.credentials.status()),
            }
        return self.agent.local_server._dispatch(path, message)

    def invite(self, name, hours=1, ca_dir=None, role=Role.EDGE):
        return join.invite(
            self,
            self.records,
            self.name,
            ca_dir or self.authority,
            name,
            ['127.0.0.1'],
            hours,
            30,
            role,
        ).token


class JoiningSite(Member):
    """A site that has no keys yet."""

    def __init__(self, name, directory):
        self.name, self.settings = name, {}
        self.folder = directory / f'new-{name}'
        self.paths = [str(self.folder / each) for each in NodeKeys._fields]
        self.records = RecordStore(
            MemoryBackend(), name, keys=FileRecordKeys(name, *self.paths[:3])
        )

    def accept(self, token):
        return join.accept(token, self.name, self.paths)

    def join(self, token):
        invitation = self.accept(token)
        self.files = self.paths[:3]
        self.credentials = Credentials(SystemClock(), self.name, *self.files)
        self.finds, self.serving = False, None
        self.store = agents.ChunkStore(self.folder / 'chunks')
        peer = self.client(invitation.inviter, invitation.address.port)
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
    site = Member('paris', tmp_path, authority)
    yield site
    site.stop()


@pytest.fixture
def rennes(tmp_path, authority, paris):
    site = Member('rennes', tmp_path, authority, paris)
    sites.admit(paris.records, 'rennes', 'paris', is_new=True)
    yield site
    site.stop()


def reaches(site, *names):
    return lambda: (
        {
            name
            for name, sync in site.agent.syncs.items()
            if sync.peer.reachable
        }
        == {*names}
    )


def test_a_site_joins_by_a_token_and_all_know_it(tmp_path, paris, rennes):
    manifest = paris.create(data_of(300_000))
    wait(reaches(paris, 'rennes'))
    lyon = JoiningSite('lyon', tmp_path)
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
        # The inviter is retired, and the invited site stays a member.
        _, taken_over = sites.retire(
            rennes.records, 'paris', 'rennes', None, ['paris']
        )
        assert taken_over == ['lyon']
        rennes.agent.sync_service.written()
        wait(reaches(rennes, 'lyon'))
        wait(reaches(lyon, 'rennes'))
    finally:
        lyon.stop()


def test_the_inviter_of_all_other_sites_can_leave(tmp_path, paris):
    """The invited sites list only their inviter as trusted."""
    invited = [
        JoiningSite(name, tmp_path) for name in ('lyon', 'nice', 'metz')
    ]
    for site in invited:
        role = Role.CORE if site.name == 'nice' else Role.EDGE
        site.join(paris.invite(site.name, role=role))
        site.begin()
    try:
        for site in invited:
            wait(
                reaches(
                    site,
                    'paris',
                    *(member.name for member in invited if member is not site),
                )
            )
        _, retired_by = drain.leave(agents.Commands(paris), ignore_progress)
        assert retired_by == 'nice'
        for site in invited:
            wait(
                lambda s=site: membership.retired(
                    s.records.get('site', 'paris')
                )
            )
            others = [member for member in invited if member is not site]
            assert site.agent.contacts.admission.refresh().keys() >= {
                member.name for member in others
            }
            for other in others:
                other.client(site.name, site.port).digest(DigestRequest())
    finally:
        for site in invited:
            site.stop()


def test_p7_a_token_is_used_once(tmp_path, paris):
    token = paris.invite('lyon')
    lyon = JoiningSite('lyon', tmp_path)
    lyon.accept(token)
    assert (
        lyon.accept(token).inviter == 'paris'
    )  # it has its keys, so it resumes
    with pytest.raises(errors.PeerRefused, match='already used'):
        JoiningSite('lyon', tmp_path / 'thief').accept(token)
    # The token's key grants no other access.
    stolen = tokens.decode(token)
    files = [str(tmp_path / each) for each in NodeKeys._fields]
    ca.write_keys(stolen.keys, *files)
    lyon.credentials, lyon.finds = (
        Credentials(SystemClock(), 'lyon', *files[:3]),
        False,
    )
    peer = lyon.client('paris', paris.port)
    with pytest.raises(errors.PeerRefused, match='an invitation'):
        peer.digest(DigestRequest())
    peer.close()


def test_p7_a_token_survives_a_restart_and_is_used_once(tmp_path, paris):
    token = paris.invite('lyon')
    paris.begin_again()
    # The restarted agent has a new port.
    good = tokens.decode(token)
    token = tokens.encode(
        good._replace(address=good.address._replace(port=paris.port))
    )
    stored = str(paris.records.local_state.get(trust.STATE_KEY))
    assert 'lyon' in stored and 'PRIVATE KEY' not in stored
    JoiningSite('lyon', tmp_path).accept(token)
    assert not paris.records.local_state.get(trust.STATE_KEY)
    with pytest.raises(errors.PeerRefused, match='already used'):
        JoiningSite('lyon', tmp_path / 'thief').accept(token)
    paris.begin_again()
    token = tokens.encode(
        good._replace(address=good.address._replace(port=paris.port))
    )
    with pytest.raises(errors.PeerRefused, match='already used'):
        JoiningSite('lyon', tmp_path / 'another').accept(token)


def test_p7_concurrent_uses_of_one_token_admit_one_site(paris):
    """The two requests may reach different nodes of the inviting site."""
    certificate = tokens.decode(paris.invite('lyon')).certificate
    nodes = [
        trust.Invitations(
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
            return node.take(certificate)
        except errors.PeerRefused as error:
            return str(error)

    with ThreadPoolExecutor() as pool:
        results = [*pool.map(take, nodes)]
    assert sorted(isinstance(result, bytes) for result in results) == [
        False,
        True,
    ]
    assert 'already used' in str(results)


def test_p7_an_unused_token_grants_no_access(tmp_path, paris):
    files = [str(tmp_path / each) for each in NodeKeys._fields]
    ca.write_keys(tokens.decode(paris.invite('lyon')).keys, *files)
    lyon = JoiningSite('lyon', tmp_path)
    lyon.credentials, lyon.finds = (
        Credentials(SystemClock(), 'lyon', *files[:3]),
        False,
    )
    peer = lyon.client('paris', paris.port)
    with pytest.raises(errors.PeerRefused, match='an invitation'):
        peer.digest(DigestRequest())
    peer.close()


def test_p7_a_token_expires(tmp_path, paris, monkeypatch):
    lyon = JoiningSite('lyon', tmp_path)
    with pytest.raises(errors.ConfigurationInvalid, match='token expired'):
        lyon.accept(paris.invite('lyon', hours=0))
    # The inviter rejects the token even if the joining site's clock is behind.
    token = paris.invite('lyon', hours=1 / 3600)
    expires_at = tokens.decode(token).certificate.expires_at
    wait(lambda: time.time_ns() // 1000 > expires_at)
    monkeypatch.setattr(join.time, 'time_ns', lambda: 0)
    with pytest.raises(errors.GeoError, match='expired'):
        lyon.accept(token)


def test_p3_a_clock_that_is_a_year_off_is_named(tmp_path, paris, monkeypatch):
    lyon = JoiningSite('lyon', tmp_path)
    next_year = time.time() + 365 * 86400
    with monkeypatch.context() as at_paris:
        at_paris.setattr(ca._SYSTEM_CLOCK, 'time', lambda: next_year)
        token = paris.invite('lyon')
    with pytest.raises(
        errors.Unreachable, match='check the clocks of the peer'
    ):
        lyon.accept(token)
    token = paris.invite('lyon')
    with monkeypatch.context() as at_lyon:
        at_lyon.setattr(join.time, 'time_ns', lambda: int(next_year * 1e9))
        with pytest.raises(errors.ConfigurationInvalid, match='the clock'):
            lyon.accept(token)
    lyon.accept(token)


def test_p7_a_foreign_token_is_rejected(tmp_path, paris, rennes):
    foreign = tmp_path / 'foreign'
    ca.create_authority(foreign)
    with pytest.raises(errors.ConfigurationInvalid, match='paris trusts'):
        paris.invite('lyon', ca_dir=foreign)
    lyon = JoiningSite('lyon', tmp_path)
    good = tokens.decode(paris.invite('lyon'))
    entry, _ = ca.invite(foreign, 'lyon', ['127.0.0.1'], 1, 1)
    for keys in (entry, entry._replace(trusted=good.keys.trusted)):
        with pytest.raises(errors.Unreachable, match='certificate'):
            lyon.accept(tokens.encode(good._replace(keys=keys)))
    # A token from another inviter, and a token replaced by a newer one.
    at_rennes = good._replace(
        inviter='rennes', address=good.address._replace(port=rennes.port)
    )
    with pytest.raises(errors.PeerRefused, match='rennes has no invitation'):
        lyon.accept(tokens.encode(at_rennes))
    paris.invite('lyon')
    with pytest.raises(errors.PeerRefused, match='a newer token'):
        lyon.accept(tokens.encode(good))
    with pytest.raises(errors.ConfigurationInvalid, match='invites site lyon'):
        JoiningSite('nice', tmp_path).accept(tokens.encode(good))


def test_p7_two_sites_of_one_name_are_refused(tmp_path, paris, rennes):
    wait(reaches(paris, 'rennes'))
    for name in ('paris', 'rennes'):
        with pytest.raises(errors.PeerRefused, match=f'site {name} already'):
            paris.invite(name)
    first, second = paris.invite('lyon'), rennes.invite('lyon')
    JoiningSite('lyon', tmp_path / 'a').accept(first)
    # If two sites join under one name, the earlier keys are revoked, whether
    # or not rennes knew about the first site.
    wait(lambda: membership.revoked(rennes.records.get('site', 'lyon')))
    JoiningSite('lyon', tmp_path / 'b').accept(second)
    revoked = membership.revoked(rennes.records.get('site', 'lyon'))
    keys = tmp_path / 'a' / 'new-lyon'
    assert (
        Credentials(
            SystemClock(),
            'lyon',
            *(str(keys / each) for each in NodeKeys._fields[:3]),
        ).certificate.issued
        <= revoked
    )
    retirement.retire(paris.records, 'rennes', 'paris', True)
    with pytest.raises(errors.PeerRefused, match='site admit rennes'):
        paris.invite('rennes')


@pytest.mark.parametrize('spoil', [str.upper, lambda t: t[:-9], lambda t: ''])
def test_a_malformed_token_is_reported(tmp_path, paris, spoil):
    lyon, token = JoiningSite('lyon', tmp_path), paris.invite('lyon')
    with pytest.raises(
        errors.ConfigurationInvalid, match='token is invalid or incomplete'
    ):
        lyon.accept(spoil(token))
    assert len(token) < 2000
    lyon.accept(f'{token[:80]}\n{token[80:]}\n')


def test_keys_of_another_site_are_not_replaced(tmp_path, paris):
    lyon = JoiningSite('lyon', tmp_path)
    keys, _ = ca.invite(paris.authority, 'nice', ['127.0.0.1'], 1, 1)
    ca.write_keys(keys, *lyon.paths)
    token = paris.invite('lyon')
    with pytest.raises(
        errors.ConfigurationInvalid, match='belongs to site nice'
    ):
        lyon.accept(token)
    Credentials(SystemClock(), 'nice', *lyon.paths[:3])


def test_p7_an_invitation_is_not_the_key_of_a_member(tmp_path, paris):
    """The name of the invited site is trusted already."""
    sites.admit(paris.records, 'lyon', 'paris', is_new=True)
    token = paris.invite('lyon')
    thief = JoiningSite('lyon', tmp_path / 'thief')
    ca.write_keys(tokens.decode(token).keys, *thief.paths)
    thief.credentials, thief.finds = (
        Credentials(SystemClock(), 'lyon', *thief.paths[:3]),
        False,
    )
    with contextlib.closing(thief.client('paris', paris.port)) as peer:
        for call in (
            lambda: peer.digest(DigestRequest()),
            peer.get_site_status,
        ):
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
            peer.digest(DigestRequest())
    finally:
        serving.stop()
    JoiningSite('lyon', tmp_path).accept(token)
