# SPDX-License-Identifier: Apache-2.0
"""A site becomes a member when a core site lists it in ``peers``."""

import base64
import random
import shutil
import zlib

import msgpack
import pytest
from benchlib import inprocess
from cryptography import x509

from glance_geo.core import errors
from glance_geo.core.records.record import REVOKED
from glance_geo.core.roles import Role
from glance_geo.replication.pki import certificates, signing
from glance_geo.replication.rpc import framing, messages
from tests.support.agents.membership import (
    add_site,
    bootstrap,
    reachable,
    readmit,
)
from tests.support.cloud.images import RequestFailed
from tests.support.golden import samples
from tests.support.golden.site import Site


@pytest.fixture
def cloud(make_cloud):
    """The only site paris."""
    return make_cloud('paris', peers='')


def wait_until_connected(cloud, *nodes):
    sites = {node.site for node in nodes}
    cloud.wait_for(
        lambda: all(reachable(n) == sites - {n.site} for n in nodes)
    )


def test_a_site_stays_a_member_when_the_site_that_lists_it_is_retired(cloud):
    (paris,) = cloud
    image = paris.images.create(b'data')
    rennes = add_site(cloud, paris, 'rennes', Role.CORE)
    lyon = add_site(cloud, paris, 'lyon')
    wait_until_connected(cloud, *cloud)
    assert lyon.images.download(image) == b'data'
    result = rennes.attempt('site', 'retire', 'paris', '--force')
    assert 'Only site paris had admitted site lyon' in result.messages
    cloud.sleep(60)
    wait_until_connected(cloud, rennes, lyon)


def test_the_site_that_lists_all_others_can_leave(cloud):
    (paris,) = cloud
    added = [
        add_site(cloud, paris, 'lyon'),
        add_site(cloud, paris, 'nice', Role.CORE),
        add_site(cloud, paris, 'metz'),
    ]
    wait_until_connected(cloud, *cloud)
    assert paris.run('site', 'leave')['retired_by'] == 'nice'
    cloud.remove(paris)
    cloud.sleep(40)
    wait_until_connected(cloud, *added)
    assert all(node.status().retired == ['paris'] for node in added)


def test_p5_a_download_from_the_hub_continues_while_a_site_is_added(cloud):
    (paris,) = cloud
    lyon = add_site(cloud, paris, 'lyon')
    data = random.Random(0).randbytes(8 << 20)
    image = paris.images.create(data, geo_policy='on-demand')
    cloud.sync()
    cloud.environment.network.bytes_per_second = 500_000
    download = cloud.background(lyon.images.download, image)
    cloud.sleep(5)
    assert not download.done()
    add_site(cloud, paris, 'metz')
    cloud.wait_for(download.done)
    assert download.result() == data


def test_p7_a_new_site_reads_an_image_of_a_zone_once_it_is_assigned(cloud):
    (paris,) = cloud
    paris.restart(zone='eu')
    image = paris.images.create(b'data', geo_zones='eu')
    lyon = add_site(cloud, paris, 'lyon')
    lyon.restart(zone='eu')  # An edge site cannot choose its zone.
    cloud.sync()
    with pytest.raises(RequestFailed, match='zone'):
        lyon.images.download(image)
    paris.run('site', 'set', 'lyon', '--zone', 'eu')
    cloud.sleep(60)
    assert lyon.images.download(image) == b'data'


def test_p7_site_admit_only_readmits_retired_sites(cloud):
    (paris,) = cloud
    lyon = add_site(cloud, paris, 'lyon')
    cloud.sync()
    assert paris.run('site', 'admit', 'lyon')['state'] == 'member'
    paris.run('site', 'retire', 'lyon', '--force')
    paris.restart(peers='')
    result = paris.attempt('site', 'admit', 'lyons')
    assert result.status == 1 and 'Did you mean lyon?' in result.messages
    assert 'list lyons@HOST:PORT in [glance_geo] peers' in result.messages
    readmit(cloud, lyon, paris)
    cloud.sleep(5)
    assert bootstrap(lyon, paris).status == 0
    lyon.start()
    wait_until_connected(cloud, *cloud)
    assert 'lyons' not in paris.status().trusted_sites


# -- what release 0.10.0 left behind ------------------------------------------
def test_sites_that_0_10_0_added_in_any_way_remain_members(cloud):
    """The test makes the writes of the commands that no longer exist."""
    (paris,) = cloud
    add_site(cloud, paris, 'listed', Role.CORE)
    # "site admit --new" and "site join" both wrote this field.
    invited = {'invited': ['admitted', 'joined']}
    paris.records.update('site', 'paris', lambda _: invited)
    cloud.add('admitted', Role.EDGE, peers=f'paris@{paris.address}')
    # "site join" also revoked the token, set the zone, and copied the
    # metadata, so the site needed no peers.
    token = {REVOKED: paris.records.now_us()}
    paris.records.update(
        'site', 'joined', lambda _: {'zone': 'us'}, extra=token
    )
    cloud.sleep(10)
    joined = cloud.add('joined', Role.EDGE)
    joined.run(
        *('site', 'bootstrap', '--from', f'paris@{paris.address}'),
        *('--export', joined.data / 'unseen.geo'),
    )
    paris.restart()
    cloud.start()
    wait_until_connected(cloud, *cloud)
    image = joined.images.create(b'data')
    cloud.sync()
    for node in cloud:
        assert node.images.download(image) == b'data'
        assert node.status().zones['joined'] == 'us'


@pytest.fixture
def release(tmp_path):
    """The files of 0.10.0, at a time when its invitation of lyon is valid."""
    with samples.fixed_date():
        yield shutil.copytree(samples.ROOT / '0.10.0', tmp_path / 'release')


def test_p7_the_certificate_of_a_0_10_0_token_identifies_no_node(release):
    """This holds although the CA signed it, and its site is trusted."""
    token = (release / samples.KEYS / 'invitation').read_text()
    packed = base64.urlsafe_b64decode(token.removeprefix('geo1.') + '==')
    *_, encoded, _ = msgpack.unpackb(zlib.decompress(packed))
    certificate = x509.load_der_x509_certificate(encoded)
    (uri,) = certificates.uris(certificate)

    def as_tls_reports(uri):
        return {
            **inprocess.certificate('any', 'any'),
            'subjectAltName': [('URI', uri)],
        }

    with Site(release) as paris:
        assert 'lyon' in paris.records.local_state.get('invitations')
        paris.agent.contacts.admission.named.add('lyon')

        def status(uri, path):
            return inprocess.deliver(
                paris.agent.peer_server,
                as_tls_reports(uri),
                path,
                framing.pack({}),
            ).status_int

        assert status(uri.partition('&purpose')[0], '/v1/digest') == 200
        for path in *messages.PEER_ROUTES, '/v1/join':
            assert status(uri, path) == 403
    # Nor is it accepted from a server, as a node's own, or in a signature.
    with pytest.raises(errors.PeerRefused, match='does not identify'):
        certificates.from_peer_cert(as_tls_reports(uri))
    with pytest.raises(errors.ConfigurationInvalid, match='does not identify'):
        certificates.read(certificate)
    authority = (release / samples.KEYS / 'ca/ca.crt').read_bytes()
    assert signing._load_trusted(encoded, authority) is None


def test_an_invitation_that_0_10_0_stored_has_no_effect(cloud):
    (paris,) = cloud
    invitation = {'issued': 1, 'ends': 1 << 60, 'sealed': b'keys', 'zone': ''}
    stored = {'lyon': invitation}
    paris.records.local_state.change('invitations', lambda _: stored)
    paris.restart()
    assert 'lyon' not in paris.status().trusted_sites
    add_site(cloud, paris, 'lyon')
    wait_until_connected(cloud, *cloud)
    paris.run('audit')
    paris.run('backup', 'create', paris.directory / 'backup')
    assert paris.run('quarantine', 'list') == []
