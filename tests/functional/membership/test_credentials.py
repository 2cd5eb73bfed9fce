# SPDX-License-Identifier: Apache-2.0
"""P7: sites authenticate each other with TLS, and keep communicating while
certificates expire, are renewed or move to another CA.
"""

import shutil
import ssl
import time
from types import SimpleNamespace
from unittest import mock

import httpx
import pytest

from glance_geo.core import errors
from glance_geo.replication.cluster.certificate_expiry import (
    CertificateMonitor,
)
from glance_geo.replication.pki import ca, certificates
from glance_geo.replication.rpc.limits import ConnectionLimiter


@pytest.fixture
def cloud(make_cloud):
    return make_cloud('paris', 'rennes')


def new_keys(cloud, directory, site='paris', days=100):
    ca.create_node(
        cloud.authority, directory, site, site, ['127.0.0.1'], days=days
    )
    return directory


def install(node, source, *files):
    for file in files or ('ca.crt', 'site.crt', 'site.key'):
        shutil.copyfile(source / file, node.keys / file)


def reload(cloud, node):
    """Send SIGHUP, and wait until the agent has loaded its changed files."""
    before = node.status().certificate
    node.reload()
    cloud.wait_for(lambda: node.status().certificate != before)


def assert_replicates(cloud):
    images = {node.images.create() for node in cloud}
    cloud.wait_for(
        lambda: all(images <= n.images.list().keys() for n in cloud)
    )


# -- files that change --------------------------------------------------------
def test_p7_renewed_files_are_loaded_once_they_are_complete(cloud, tmp_path):
    paris, rennes = cloud
    install(paris, new_keys(cloud, tmp_path), 'site.crt')
    (paris.keys / 'site.key').unlink()
    cloud.sleep(35)
    install(paris, tmp_path)
    # One poll is not enough, because a copy may be incomplete.
    cloud.sleep(15)
    assert paris.status().certificate.days_left == 729
    cloud.sleep(30)
    assert paris.status().certificate.days_left == 99
    assert rennes.status().peers[0].certificate_days_left == 99
    assert_replicates(cloud)


@pytest.mark.real_time
def test_p3_invalid_files_leave_the_old_ones_in_use(cloud, tmp_path, caplog):
    paris, rennes = cloud
    before, renewed = (
        paris.status().certificate,
        new_keys(cloud, tmp_path / 'new'),
    )
    original = shutil.copytree(paris.keys, tmp_path / 'original')
    ca.create_authority(tmp_path / 'other')
    (tmp_path / 'site.crt').write_bytes(
        (renewed / 'site.crt').read_bytes()[:400]
    )
    (tmp_path / 'ca.crt').touch()
    for number, files in enumerate(
        [
            (tmp_path, 'site.crt'),
            (tmp_path, 'ca.crt'),
            (renewed, 'site.crt'),
            (renewed, 'site.key'),
            (tmp_path / 'other', 'ca.crt'),
            (new_keys(cloud, tmp_path / 'lyon', site='lyon'),),
            (new_keys(cloud, tmp_path / 'expired', days=0),),
        ],
        start=1,
    ):
        install(paris, original)
        install(paris, *files)
        paris.reload()
        cloud.wait_for(lambda n=number: caplog.text.count('stay in use') == n)
        # A periodic check must not log the same problem again.
        assert not paris.agent_program.credentials.reload()
        assert paris.status().certificate == before
        rennes.client(paris).notify()
    client = rennes.client(paris)
    client.notify()
    install(paris, renewed)
    reload(cloud, paris)
    assert_replicates(cloud)
    client.notify()
    assert client.certificate_days_left == 99
    assert caplog.text.count('stay in use') == number


def test_an_agent_rejects_the_certificate_of_another_site(cloud):
    paris, rennes = cloud
    install(paris, rennes.keys)
    with pytest.raises(
        errors.ConfigurationInvalid,
        match='site rennes, but this node is configured as site paris',
    ):
        paris.restart()


# -- certificate authorities --------------------------------------------------
@pytest.mark.real_time
def test_p7_ca_rotation_never_disconnects_sites(cloud, tmp_path):
    """Follows the manual, one site after the other."""
    paris, _ = cloud
    new, old = tmp_path / 'new', cloud.authority

    def at_each_site(change):
        for node in cloud:
            change(node)
            reload(cloud, node)
            assert_replicates(cloud)

    paris.run('ca', 'init', '--dir', new, '--replaces', old)
    location_keys = (old / 'location.keys').read_bytes()
    assert (new / 'location.keys').read_bytes() == location_keys
    assert (
        'paris, rennes'
        in paris.attempt('ca', 'finish', '--ca-dir', new).messages
    )
    at_each_site(lambda node: install(node, new, 'ca.crt'))
    issued = {entry.certificate.site: entry for entry in ca.list_issued(new)}
    at_each_site(lambda node: ca.renew_node(new, node.keys, issued[node.site]))
    paris.run('ca', 'finish', '--ca-dir', new)
    at_each_site(lambda node: install(node, new, 'ca.crt'))
    assert len(paris.status().certificate.trusted_cas) == 1


@pytest.mark.real_time
def test_p7_a_removed_ca_is_no_longer_trusted(cloud, tmp_path):
    """This also applies to existing connections."""
    paris, rennes = cloud
    ca.create_authority(tmp_path, replaces=cloud.authority)
    install(rennes, tmp_path, 'ca.crt')
    client = rennes.client(paris)
    client.notify()
    cloud.authority = tmp_path
    paris.renew_keys()
    ca.remove_replaced_ca(tmp_path, force=True)
    install(paris, tmp_path, 'ca.crt')
    reload(cloud, paris)
    with pytest.raises(errors.Unreachable):
        client.notify()
    paris.run('sync')
    cloud.wait_for(
        lambda: (
            "any CA in this node's ca_file"
            in (paris.status().peers[0].error or '')
        )
    )


@pytest.mark.real_time
def test_p7_a_client_without_a_certificate_gets_nothing(make_cloud):
    (paris,) = make_cloud('paris')
    anonymous = ssl.create_default_context(cafile=paris.keys / 'ca.crt')
    with pytest.raises(httpx.TransportError):
        httpx.post(
            f'https://{paris.address}/v1/hint',
            verify=anonymous,
            trust_env=False,
        )


# -- certificate expiry -------------------------------------------------------
@pytest.mark.real_time
def test_p9_both_ends_report_whose_certificate_has_expired(cloud, caplog):
    paris, rennes = cloud
    rennes.renew_keys(days=0)
    rennes.restart()
    assert 'the certificate of rennes/rennes expired' in caplog.text
    assert 'keys renew rennes' in caplog.text
    at_peer = "the peer's certificate has expired"
    here = 'reports that the certificate of this node has expired'
    for caller, server, error, rejection in (
        (rennes, paris, here, at_peer),
        (paris, rennes, f'{at_peer}: to renew, run "gla', here),
    ):
        client = caller.client(server)
        with pytest.raises(errors.Unreachable, match=error):
            client.notify()
        cloud.wait_for(
            lambda s=server, r=rejection: any(
                r in entry.reason
                for entry in s.status().servers['peers'].rejected
            )
        )
    assert client.certificate_days_left < 0
    assert client.certificate_expiry_timestamp < time.time()


@pytest.mark.real_time
def test_p7_a_connection_outlives_no_certificate(cloud):
    paris, rennes = cloud
    client = paris.client(rennes)
    client.notify()
    expired_ns = (client.certificate.expires_at + 10**9) * 1000
    with (
        mock.patch.object(time, 'time_ns', lambda: expired_ns),
        pytest.raises(errors.PeerRefused, match='expired.*keys renew'),
    ):
        client.notify()


def test_p9_expiry_warnings_are_logged_once_a_day(runtime, simulation, caplog):
    def certificate(site, days):
        expiry = runtime.clock.time_us() + days * certificates.DAY_US + 5
        return certificates.Certificate(site, site, 0, expiry)

    peers = {
        site: mock.Mock(
            retired=site == 'e',
            **{'client.certificate': certificate(site, days)},
        )
        for site, days in (('b', 30), ('c', -1), ('d', 0), ('e', 1))
    }
    own = SimpleNamespace(certificate=certificate('a', 31), reload=bool)
    CertificateMonitor(runtime, own, peers).task.start()
    simulation.run(86_500)
    first, second = caplog.messages
    assert ': c/c has expired, d/d in 0 days, b/b in 30 days;' in first
    assert 'a/a in 30 days' in second


# -- connections --------------------------------------------------------------
@pytest.mark.real_time
def test_p5_notifications_and_pulls_use_one_connection(make_cloud):
    (paris,) = cloud = make_cloud('paris')
    # The agent of rennes never runs, because its connections would count too.
    rennes = cloud.add('rennes')
    paris.restart()
    client, admit = rennes.client(paris), ConnectionLimiter.admit_authenticated
    with mock.patch.object(
        ConnectionLimiter,
        'admit_authenticated',
        autospec=True,
        side_effect=admit,
    ) as connections:
        for _ in range(3):
            client.notify()
            with client.records({}) as frames:
                list(frames)
    assert connections.call_count == 1


@pytest.mark.real_time
def test_a_closed_client_is_unreachable(cloud):
    paris, rennes = cloud
    client = rennes.client(paris)
    client.notify()
    client.close()
    with pytest.raises(errors.Unreachable, match='no longer a peer'):
        client.notify()
