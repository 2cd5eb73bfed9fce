# SPDX-License-Identifier: Apache-2.0
"""A site joins with a token, which is valid once, for a limited time and for
one site name.
"""

import shutil

import pytest

from glance_geo.core import errors
from glance_geo.replication.cluster import trust
from glance_geo.replication.pki import ca, tokens
from glance_geo.replication.rpc.messages import DigestRequest
from tests.cloud.programs import CommandFailed
from tests.support.membership import (
    add_by_token,
    invite,
    join,
    new_site,
    reachable,
)

YEAR = 365 * 86_400


@pytest.fixture
def cloud(make_cloud):
    """The only site paris, and the host of the site lyon without keys."""
    cloud = make_cloud('paris', peers='')
    new_site(cloud, 'lyon')
    return cloud


def install(node, keys):
    names = 'ca.crt', 'site.crt', 'site.key', 'location.keys'
    ca.write_keys(keys, *(str(node.keys / name) for name in names))


def wait_until_connected(cloud, *nodes):
    sites = {node.site for node in nodes}
    cloud.wait_for(
        lambda: all(reachable(n) == sites - {n.site} for n in nodes)
    )


def test_an_invited_site_is_a_member_beyond_its_inviters_retirement(
    make_cloud,
):
    cloud = make_cloud('paris', peers='')
    (paris,) = cloud
    image = paris.images.create(b'data')
    rennes = add_by_token(cloud, paris, 'rennes', '--role', 'core')
    lyon = add_by_token(cloud, paris, 'lyon', '--zone', 'us')
    wait_until_connected(cloud, *cloud)
    assert lyon.images.download(image) == b'data'
    assert rennes.status().zones['lyon'] == 'us'
    result = rennes.attempt('site', 'retire', 'paris', '--force')
    assert 'Only site paris had admitted site lyon' in result.messages
    cloud.sleep(60)
    wait_until_connected(cloud, rennes, lyon)


def test_the_inviter_of_all_other_sites_can_leave(make_cloud):
    cloud = make_cloud('paris', peers='')
    (paris,) = cloud
    invited = [
        add_by_token(cloud, paris, site, '--role', role)
        for site, role in (
            ('lyon', 'edge'),
            ('nice', 'core'),
            ('metz', 'edge'),
        )
    ]
    wait_until_connected(cloud, *cloud)
    assert paris.run('site', 'leave')['retired_by'] == 'nice'
    cloud.remove(paris)
    cloud.sleep(40)
    wait_until_connected(cloud, *invited)
    assert all(node.status().retired == ['paris'] for node in invited)


def test_p7_a_token_survives_restarts_and_is_used_once(cloud):
    paris, lyon = cloud
    token = invite(cloud, paris, 'lyon')
    stored = str(paris.records.local_state.get(trust.STATE_KEY))
    assert 'lyon' in stored and 'PRIVATE KEY' not in stored
    paris.restart()
    assert join(lyon, token).status == 0
    assert join(lyon, token).status == 0, 'a site that has its keys resumes'
    assert not paris.records.local_state.get(trust.STATE_KEY)
    shutil.rmtree(lyon.keys)
    assert 'already used' in join(lyon, token).messages
    paris.restart()
    assert 'already used' in join(lyon, token).messages


def test_p7_concurrent_uses_of_one_token_admit_one_site(
    make_cloud, monkeypatch
):
    """The second request arrives while the first one is about to write."""
    cloud = make_cloud('paris', peers='')
    (paris,) = cloud
    token = invite(cloud, paris, 'lyon')
    first, second = (new_site(cloud, f'lyon/{node}') for node in 'ab')
    check_new = trust.check_new

    def check_slowly(*arguments):
        check_new(*arguments)
        cloud.sleep(1)

    monkeypatch.setattr(trust, 'check_new', check_slowly)
    other = cloud.background(join, second, token)
    results = join(first, token), cloud.wait_for(other.done) and other.result()
    (refused,) = (result for result in results if result.status)
    assert 'already used' in refused.messages


@pytest.mark.parametrize('is_used', [False, True])
def test_p7_the_key_of_a_token_is_not_the_key_of_a_member(cloud, is_used):
    """This holds although the name of the invited site is trusted."""
    paris, lyon = cloud
    paris.run('site', 'admit', 'lyon', '--new')
    token = invite(cloud, paris, 'lyon')
    if is_used:
        assert join(lyon, token).status == 0
        shutil.rmtree(lyon.keys)
    lyon.configure()
    install(lyon, tokens.decode(token).keys)
    for path in ('/v1/digest', '/v1/standing'):
        status, body = lyon.post(paris, path, b'\x80')
        assert status == 403 and b'an invitation' in body
    # Nor can the key pose as a server.
    with pytest.raises(errors.PeerRefused, match='an invitation'):
        trust.check_peer(paris.records, tokens.decode(token).certificate)


def test_p7_a_token_expires_by_the_clock_of_either_site(cloud):
    paris, lyon = cloud
    token = invite(cloud, paris, 'lyon')
    lyon.clock_error = 3601
    assert 'token expired' in join(lyon, token).messages
    assert 'if the clock is correct' in join(lyon, token).messages
    lyon.clock_error, paris.clock_error = 0, 3601
    assert 'expired' in join(lyon, token).messages
    paris.clock_error = 0
    assert join(lyon, token).status == 0


@pytest.mark.real_time
def test_p7_tls_rejects_a_foreign_token_and_one_from_the_future(
    cloud, tmp_path, monkeypatch
):
    paris, lyon = cloud
    ca.create_authority(tmp_path)
    with pytest.raises(CommandFailed, match='paris trusts'):
        invite(cloud, paris, 'lyon', '--ca-dir', tmp_path)
    token = tokens.decode(invite(cloud, paris, 'lyon'))
    foreign, _ = ca.invite(tmp_path, 'lyon', ['127.0.0.1'], 1, 1)
    for keys in (foreign, foreign._replace(trusted=token.keys.trusted)):
        forged = tokens.encode(token._replace(keys=keys))
        assert 'certificate' in join(lyon, forged).messages
    next_year = ca._SYSTEM_CLOCK.time() + YEAR
    monkeypatch.setattr(ca._SYSTEM_CLOCK, 'time', lambda: next_year)
    early = invite(cloud, paris, 'lyon')
    assert 'check the clocks of the peer' in join(lyon, early).messages


def test_p7_only_the_newest_token_of_the_inviter_admits_the_site(cloud):
    paris, lyon = cloud
    rennes = add_by_token(cloud, paris, 'rennes', '--role', 'core')
    token = invite(cloud, paris, 'lyon')
    at_rennes = tokens.decode(token)._replace(
        inviter='rennes',
        address=tokens.decode(invite(cloud, rennes, 'metz')).address,
    )
    result = join(lyon, tokens.encode(at_rennes))
    assert 'rennes has no invitation' in result.messages
    assert 'invites site lyon' in join(new_site(cloud, 'nice'), token).messages
    invite(cloud, paris, 'lyon')
    assert 'a newer token' in join(lyon, token).messages


def test_p7_a_name_belongs_to_one_site(cloud):
    paris, lyon = cloud
    rennes = add_by_token(cloud, paris, 'rennes', '--role', 'core')
    cloud.sync()
    for name in ('paris', 'rennes'):
        with pytest.raises(CommandFailed, match=f'site {name} already'):
            invite(cloud, paris, name)
    # If two hosts join under one name, the earlier keys are revoked.
    assert join(lyon, invite(cloud, paris, 'lyon')).status == 0
    cloud.sleep(1)
    token = invite(cloud, rennes, 'lyon')
    assert join(new_site(cloud, 'lyon/second'), token).status == 0
    cloud.sync()
    with pytest.raises(errors.PeerRefused, match='revoked'):
        lyon.client(paris).digest(DigestRequest())
    paris.run('site', 'retire', 'rennes')
    with pytest.raises(CommandFailed, match='site admit rennes'):
        invite(cloud, paris, 'rennes')


def test_a_malformed_token_is_reported_and_a_wrapped_one_works(cloud):
    paris, lyon = cloud
    token = invite(cloud, paris, 'lyon')
    for text in (token.upper(), token[:-9], ''):
        assert 'token is invalid or incomplete' in join(lyon, text).messages
    assert len(token) < 2000
    assert join(lyon, f'{token[:80]}\n{token[80:]}\n').status == 0


def test_the_keys_of_another_site_are_not_replaced(cloud):
    paris, lyon = cloud
    shutil.copytree(paris.keys, lyon.keys)
    result = join(lyon, invite(cloud, paris, 'lyon'))
    assert 'belongs to site paris' in result.messages
    key = (lyon.keys / 'site.key').read_bytes()
    assert key == (paris.keys / 'site.key').read_bytes()
