# SPDX-License-Identifier: Apache-2.0
"""P7: certificates end, are renewed, and change their authority, while sites
go on talking to each other. Real agents, over real TLS."""

import logging
import time

import pytest

from glance_geo.core import errors
from glance_geo.replication.pki import certificates, expiry, identity, issued
from glance_geo.replication.pki.credentials import Credentials
from tests.support.agents import IMAGE, Site, wait

FILES = ('ca.crt', 'site.crt', 'site.key')


@pytest.fixture
def authority(tmp_path):
    identity.create_authority(tmp_path / 'ca')
    return tmp_path / 'ca'


@pytest.fixture
def pair(tmp_path, authority):
    """Two sites that serve and know each other; nothing runs by itself."""
    made = [Site(name, tmp_path, authority) for name in ('paris', 'rennes')]
    for site in made:
        site.serve()
    for site, other in (made, made[::-1]):
        site.connect([other])
    yield made
    for site in made:
        site.stop()


def peer(site):
    (found,) = site.agent.peers.values()
    return found


def copy(source, site, *files):
    for file in files:
        (site.keys / file).write_bytes((source / file).read_bytes())


def made_anew(site, tmp_path, authority, days=730):
    """Return a folder with new keys for a site, as an operator makes them."""
    folder = tmp_path / f'renewed-{time.time_ns()}'
    identity.create_node(
        authority, folder, site.name, site.name, ['127.0.0.1'], days=days
    )
    return folder


# -- files that change --------------------------------------------------------
def test_p7_renewed_files_count_without_a_restart(pair, tmp_path, authority):
    paris, rennes = pair
    peer(rennes).notify()
    before = peer(rennes).certificate
    copy(made_anew(paris, tmp_path, authority), paris, *FILES)
    # Seen once, they may still be being copied.
    assert not paris.credentials.reload() and paris.credentials.reload()
    assert not paris.credentials.reload()
    peer(rennes).notify()
    assert peer(rennes).certificate.issued > before.issued
    peer(paris).notify()


def cut_short(site, folder):
    (site.keys / 'site.crt').write_bytes(
        (folder / 'site.crt').read_bytes()[:400]
    )


def half(site, folder):
    copy(folder, site, 'site.crt')


def other_half(site, folder):
    copy(folder, site, 'site.key')


def of_nobody(site, folder):
    (site.keys / 'ca.crt').write_bytes(b'')


def unsigned(site, folder):
    """The change of authorities, in the wrong order."""
    identity.create_authority(folder / 'other')
    copy(folder / 'other', site, 'ca.crt')


def of_another(site, folder):
    identity.create_node(
        site.authority, folder / 'lyon', 'lyon', 'lyon', ['127.0.0.1']
    )
    copy(folder / 'lyon', site, *FILES)


def ended(site, folder):
    identity.create_node(
        site.authority,
        folder / 'ended',
        'paris',
        'paris',
        ['127.0.0.1'],
        days=0,
    )
    copy(folder / 'ended', site, *FILES)


@pytest.mark.parametrize(
    'spoil',
    [cut_short, half, other_half, of_nobody, unsigned, of_another, ended],
)
def test_p3_files_that_do_not_fit_leave_the_old_ones_in_use(
    pair, tmp_path, authority, caplog, spoil
):
    paris, rennes = pair
    folder = made_anew(paris, tmp_path, authority)
    spoil(paris, folder)
    for _ in range(5):
        assert not paris.credentials.reload()
    assert caplog.text.count('stay in use') == 1
    for site in pair:
        site.connect([other for other in pair if other is not site])
        peer(site).notify()
    copy(folder, paris, *FILES)
    assert paris.credentials.reload(immediately=True)
    peer(rennes).notify()
    peer(paris).notify()


def test_a_missing_file_is_waited_for(pair):
    paris, _ = pair
    path = paris.keys / 'site.key'
    key = path.read_bytes()
    path.unlink()
    assert not paris.credentials.reload(immediately=True)
    path.write_bytes(key)
    assert not paris.credentials.reload(immediately=True)
    peer(paris).notify()


# -- another authority --------------------------------------------------------
def test_p7_another_authority_and_no_moment_without_each_other(
    pair, tmp_path, authority
):
    """As the guide has it, one site after the other."""
    paris, rennes = pair
    new = tmp_path / 'new-ca'

    def talk():
        for site in pair:
            peer(site).notify()

    def each_in_turn(change):
        for site in pair:
            change(site)
            assert site.credentials.reload(immediately=True)
            talk()

    identity.create_authority(new, replaces=authority)
    assert (new / 'location.keys').read_bytes() == (
        authority / 'location.keys'
    ).read_bytes()
    talk()
    with pytest.raises(errors.ConfigurationInvalid, match='paris, rennes'):
        identity.remove_replaced_ca(new)
    each_in_turn(lambda site: copy(new, site, 'ca.crt'))

    def renew(site):
        (its,) = (
            one
            for one in issued.list_issued(new)
            if one.certificate.site == site.name
        )
        identity.renew_node(new, site.keys, its)

    each_in_turn(renew)
    identity.remove_replaced_ca(new)
    each_in_turn(lambda site: copy(new, site, 'ca.crt'))
    assert len(paris.credentials.status()['trusted_cas']) == 1


def test_p7_an_authority_that_was_taken_out_is_trusted_no_more(
    pair, tmp_path, authority
):
    """Not on connections that were made before, either."""
    paris, rennes = pair
    new = tmp_path / 'new-ca'
    identity.create_authority(new, replaces=authority)
    peer(rennes).notify()
    peer(paris).notify()
    identity.create_node(
        new, paris.keys, 'paris', 'paris', ['127.0.0.1'], overwrite=True
    )
    identity.remove_replaced_ca(new, force=True)
    copy(new, paris, 'ca.crt')
    assert paris.credentials.reload(immediately=True)
    with pytest.raises(errors.Unreachable):
        peer(rennes).notify()
    with pytest.raises(
        errors.Unreachable, match="any CA in this node's ca_file"
    ):
        peer(paris).notify()


# -- certificates that end ----------------------------------------------------
def begins_with_an_ended_one(site):
    identity.create_node(
        site.authority,
        site.keys,
        site.name,
        site.name,
        ['127.0.0.1'],
        overwrite=True,
        days=0,
    )
    site.credentials = Credentials(site.name, *site.files)
    site.serving.stop()
    site.serve()


def test_p9_both_ends_say_whose_certificate_has_ended(pair, caplog):
    paris, rennes = pair
    begins_with_an_ended_one(rennes)
    assert 'the certificate of rennes/rennes expired' in caplog.text
    assert 'keys renew rennes' in caplog.text
    (error,) = [
        each for each in caplog.records if each.levelno == logging.ERROR
    ]
    # The one that is fine asks the other.
    asks = paris.client('rennes', rennes.port)
    with pytest.raises(
        errors.Unreachable,
        match="site rennes .*the peer's certificate has expired: to renew, "
        'run "gla',
    ):
        asks.notify()
    assert asks.certificate_days_left < 0
    assert asks.certificate_expiry_timestamp < time.time()
    wait(
        lambda: any(
            'reports that the certificate of this node has expired' in why
            for why in refused(rennes)
        )
    )
    # And the other way round.
    asks = rennes.client('paris', paris.port)
    with pytest.raises(
        errors.Unreachable,
        match='site paris .*the peer reports that the certificate of this '
        'node has expired',
    ):
        asks.notify()
    wait(
        lambda: any(
            "the peer's certificate has expired" in why
            for why in refused(paris)
        )
    )


def refused(site):
    return [each['reason'] for each in site.serving.state()['rejected']]


def test_p7_a_connection_outlives_no_certificate(pair, monkeypatch):
    """It was fine when the connection was made."""
    paris, rennes = pair
    peer(paris).notify()
    ends = rennes.credentials.certificate.expires_at
    monkeypatch.setattr(time, 'time_ns', lambda: ends * 1000)
    with pytest.raises(
        errors.PeerRefused,
        match='certificate of (paris/paris|rennes/rennes) expired.*keys renew',
    ):
        peer(paris).notify()


def test_p9_what_ends_soon_is_said_once_a_day(pair, tmp_path, caplog):
    paris, rennes = pair
    identity.create_node(
        rennes.authority,
        rennes.keys,
        'rennes',
        'rennes',
        ['127.0.0.1'],
        overwrite=True,
        days=12,
    )
    assert rennes.credentials.reload(immediately=True)
    peer(paris).notify()
    watch = expiry.CertificateMonitor(paris.credentials, lambda: [peer(paris)])
    watch.start()
    try:
        wait(lambda: 'rennes/rennes in 11 days' in caplog.text)
        assert 'paris/paris' not in caplog.text
        # It also takes what is in the files, when it is told to.
        copy(made_anew(paris, tmp_path, paris.authority), paris, *FILES)
        before = paris.credentials.certificate
        watch.renew_now()
        wait(lambda: paris.credentials.certificate != before)
        assert caplog.text.count('rennes/rennes in') == 1
    finally:
        watch.stop()


def test_what_ends_is_told_by_days():
    day = certificates.DAY_US
    found = [
        certificates.Certificate(site, site, 0, ends * day + 5)
        for site, ends in (('a', 131), ('b', 130), ('c', 99), ('d', 100))
    ]
    assert expiry.describe_expiring(found, 100 * day) == [
        'c/c has expired',
        'd/d in 0 days',
        'b/b in 30 days',
    ]


def test_an_agent_takes_the_files_of_its_own_site_only(pair, tmp_path):
    paris, rennes = pair
    with pytest.raises(
        errors.ConfigurationInvalid,
        match='belongs to site rennes, but this node is configured as site '
        'paris',
    ):
        Credentials('paris', *rennes.files)


def test_records_go_on_while_certificates_change(pair, tmp_path, authority):
    """P4: with the sync running by itself."""
    paris, rennes = pair
    for site in pair:
        site.run()
    for number in range(5):
        site = pair[number % 2]
        copy(made_anew(site, tmp_path, authority), site, *FILES)
        assert site.credentials.reload(immediately=True)
        paris.records.create(
            'image', f'{number}{IMAGE[1:]}', lambda present: {'name': 'x'}
        )
        paris.agent.sync_service.written()
        wait(
            lambda number=number: rennes.records.get(
                'image', f'{number}{IMAGE[1:]}'
            )
        )
