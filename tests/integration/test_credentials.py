# SPDX-License-Identifier: Apache-2.0
"""P7: sites keep communicating while certificates expire, are renewed or move
to another CA. Uses real agents over real TLS.
"""

import logging
import time

import pytest

from glance_geo.core import errors
from glance_geo.replication.cluster import certificate_expiry
from glance_geo.replication.pki import ca, certificates
from glance_geo.replication.pki.tls import Credentials
from glance_geo.replication.runtime.clock import SystemClock
from tests.support.agents import IMAGE, Site, wait

FILES = ('ca.crt', 'site.crt', 'site.key')


@pytest.fixture
def authority(tmp_path):
    ca.create_authority(tmp_path / 'ca')
    return tmp_path / 'ca'


@pytest.fixture
def pair(tmp_path, authority):
    """Two connected sites with no background tasks."""
    sites = [Site(name, tmp_path, authority) for name in ('paris', 'rennes')]
    for site in sites:
        site.serve()
    for site, other in (sites, sites[::-1]):
        site.connect([other])
    yield sites
    for site in sites:
        site.stop()


def peer(site):
    (client,) = site.agent.peers.values()
    return client


def copy(source, site, *files):
    for file in files:
        (site.keys / file).write_bytes((source / file).read_bytes())


def create_new_keys(site, tmp_path, authority, days=730):
    """Return a directory with new keys for a site."""
    directory = tmp_path / f'renewed-{time.time_ns()}'
    ca.create_node(
        authority, directory, site.name, site.name, ['127.0.0.1'], days=days
    )
    return directory


# -- files that change --------------------------------------------------------
def test_p7_renewed_files_apply_without_a_restart(pair, tmp_path, authority):
    paris, rennes = pair
    peer(rennes).notify()
    before = peer(rennes).certificate
    copy(create_new_keys(paris, tmp_path, authority), paris, *FILES)
    # The first check ignores a change, because the copy may be incomplete.
    assert not paris.credentials.reload() and paris.credentials.reload()
    assert not paris.credentials.reload()
    peer(rennes).notify()
    assert peer(rennes).certificate.issued > before.issued
    peer(paris).notify()


def cut_short(site, directory):
    (site.keys / 'site.crt').write_bytes(
        (directory / 'site.crt').read_bytes()[:400]
    )


def half(site, directory):
    copy(directory, site, 'site.crt')


def other_half(site, directory):
    copy(directory, site, 'site.key')


def of_nobody(site, directory):
    (site.keys / 'ca.crt').write_bytes(b'')


def unsigned(site, directory):
    """Rotate the CA in the wrong order."""
    ca.create_authority(directory / 'other')
    copy(directory / 'other', site, 'ca.crt')


def of_another(site, directory):
    ca.create_node(
        site.authority, directory / 'lyon', 'lyon', 'lyon', ['127.0.0.1']
    )
    copy(directory / 'lyon', site, *FILES)


def ended(site, directory):
    ca.create_node(
        site.authority,
        directory / 'ended',
        'paris',
        'paris',
        ['127.0.0.1'],
        days=0,
    )
    copy(directory / 'ended', site, *FILES)


@pytest.mark.parametrize(
    'spoil',
    [cut_short, half, other_half, of_nobody, unsigned, of_another, ended],
)
def test_p3_invalid_files_leave_the_old_ones_in_use(
    pair, tmp_path, authority, caplog, spoil
):
    paris, rennes = pair
    directory = create_new_keys(paris, tmp_path, authority)
    spoil(paris, directory)
    for _ in range(5):
        assert not paris.credentials.reload()
    assert caplog.text.count('stay in use') == 1
    for site in pair:
        site.connect([other for other in pair if other is not site])
        peer(site).notify()
    copy(directory, paris, *FILES)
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


# -- CA rotation --------------------------------------------------------------
def test_p7_ca_rotation_never_disconnects_sites(pair, tmp_path, authority):
    """Follows the guide, one site after the other."""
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

    ca.create_authority(new, replaces=authority)
    assert (new / 'location.keys').read_bytes() == (
        authority / 'location.keys'
    ).read_bytes()
    talk()
    with pytest.raises(errors.ConfigurationInvalid, match='paris, rennes'):
        ca.remove_replaced_ca(new)
    each_in_turn(lambda site: copy(new, site, 'ca.crt'))

    def renew(site):
        (issued_entry,) = (
            entry
            for entry in ca.list_issued(new)
            if entry.certificate.site == site.name
        )
        ca.renew_node(new, site.keys, issued_entry)

    each_in_turn(renew)
    ca.remove_replaced_ca(new)
    each_in_turn(lambda site: copy(new, site, 'ca.crt'))
    assert len(paris.credentials.status().trusted_cas) == 1


def test_p7_a_removed_ca_is_no_longer_trusted(pair, tmp_path, authority):
    """This also applies to existing connections."""
    paris, rennes = pair
    new = tmp_path / 'new-ca'
    ca.create_authority(new, replaces=authority)
    peer(rennes).notify()
    peer(paris).notify()
    ca.create_node(
        new, paris.keys, 'paris', 'paris', ['127.0.0.1'], overwrite=True
    )
    ca.remove_replaced_ca(new, force=True)
    copy(new, paris, 'ca.crt')
    assert paris.credentials.reload(immediately=True)
    with pytest.raises(errors.Unreachable):
        peer(rennes).notify()
    with pytest.raises(
        errors.Unreachable, match="any CA in this node's ca_file"
    ):
        peer(paris).notify()


# -- certificate expiry -------------------------------------------------------
def restart_with_expired_certificate(site):
    ca.create_node(
        site.authority,
        site.keys,
        site.name,
        site.name,
        ['127.0.0.1'],
        overwrite=True,
        days=0,
    )
    site.credentials = Credentials(SystemClock(), site.name, *site.files)
    site.serving.stop()
    site.serve()


def test_p9_both_ends_report_whose_certificate_has_expired(pair, caplog):
    paris, rennes = pair
    restart_with_expired_certificate(rennes)
    assert 'the certificate of rennes/rennes expired' in caplog.text
    assert 'keys renew rennes' in caplog.text
    (error,) = [
        entry for entry in caplog.records if entry.levelno == logging.ERROR
    ]
    # The site with the valid certificate is the client.
    client = paris.client('rennes', rennes.port)
    with pytest.raises(
        errors.Unreachable,
        match="site rennes .*the peer's certificate has expired: to renew, "
        'run "gla',
    ):
        client.notify()
    assert client.certificate_days_left < 0
    assert client.certificate_expiry_timestamp < time.time()
    wait(
        lambda: any(
            'reports that the certificate of this node has expired' in reason
            for reason in rejection_reasons(rennes)
        )
    )
    # The site with the expired certificate is the client.
    client = rennes.client('paris', paris.port)
    with pytest.raises(
        errors.Unreachable,
        match='site paris .*the peer reports that the certificate of this '
        'node has expired',
    ):
        client.notify()
    wait(
        lambda: any(
            "the peer's certificate has expired" in reason
            for reason in rejection_reasons(paris)
        )
    )


def rejection_reasons(site):
    return [entry.reason for entry in site.serving.state().rejected]


def test_p7_a_connection_outlives_no_certificate(pair, monkeypatch):
    """The certificate was valid when the connection was opened."""
    paris, rennes = pair
    peer(paris).notify()
    expires = rennes.credentials.certificate.expires_at
    monkeypatch.setattr(time, 'time_ns', lambda: expires * 1000)
    with pytest.raises(
        errors.PeerRefused,
        match='certificate of (paris/paris|rennes/rennes) expired.*keys renew',
    ):
        peer(paris).notify()


def test_p9_an_expiry_warning_is_logged_once_a_day(
    pair, tmp_path, caplog, threaded_runtime
):
    paris, rennes = pair
    ca.create_node(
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
    monitor = certificate_expiry.CertificateMonitor(
        threaded_runtime, paris.credentials, paris.agent.peer_table
    )
    monitor.task.start()
    try:
        wait(lambda: 'rennes/rennes in 11 days' in caplog.text)
        assert 'paris/paris' not in caplog.text
        # The monitor also reloads the files on request.
        copy(create_new_keys(paris, tmp_path, paris.authority), paris, *FILES)
        before = paris.credentials.certificate
        monitor.renew_now()
        wait(lambda: paris.credentials.certificate != before)
        assert caplog.text.count('rennes/rennes in') == 1
    finally:
        monitor.task.stop()


def test_expiry_is_described_in_days():
    day = certificates.DAY_US
    all_certificates = [
        certificates.Certificate(site, site, 0, expires * day + 5)
        for site, expires in (('a', 131), ('b', 130), ('c', 99), ('d', 100))
    ]
    assert certificate_expiry.describe_expiring(
        all_certificates, 100 * day
    ) == ['c/c has expired', 'd/d in 0 days', 'b/b in 30 days']


def test_an_agent_rejects_the_certificate_of_another_site(pair, tmp_path):
    paris, rennes = pair
    with pytest.raises(
        errors.ConfigurationInvalid,
        match='belongs to site rennes, but this node is configured as site '
        'paris',
    ):
        Credentials(SystemClock(), 'paris', *rennes.files)


def test_replication_continues_while_certificates_change(
    pair, tmp_path, authority
):
    """P4: with background sync running."""
    paris, rennes = pair
    for site in pair:
        site.run()
    for number in range(5):
        site = pair[number % 2]
        copy(create_new_keys(site, tmp_path, authority), site, *FILES)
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
