# SPDX-License-Identifier: Apache-2.0
"""A cloud survives the loss of its first site, and of the CA on that site."""

import re
import shlex
import shutil

import pytest

from glance_geo.core.roles import Role
from glance_geo.replication.pki import ca
from tests.support.agents.membership import bootstrap
from tests.support.manual import documents

WITH_COPY = 'With a copy of the CA'
WITHOUT_COPY = 'Without a copy of the CA'


class Operator:
    """Runs the commands of a page on the nodes of a cloud.

    :param mounts: replaces ``/mnt``
    """

    def __init__(self, cloud, mounts):
        self._cloud, self._mounts = cloud, mounts

    def _node(self, site):
        return next(node for node in self._cloud if node.site == site)

    def _translate(self, node, word):
        if remote := re.fullmatch(r'(\w+):(/.*)', word):
            return self._translate(self._node(remote[1]), remote[2])
        if word == '/etc/glance-geo':
            return str(node.keys)
        word = re.sub('^~', f'{node.directory}/root', word)
        return re.sub('^/mnt', str(self._mounts), word)

    def _run(self, node, words):
        match [self._translate(node, word) for word in words]:
            case ['glance-geo', 'check']:
                return node.attempt('check', format='value').text
            case ['glance-geo', 'site', 'init', *rest]:
                node.run('site', 'init', *rest, '--address', '127.0.0.1')
            case ['glance-geo', 'ca', 'backup', *rest]:
                node.run('ca', 'backup', *rest, '--same-disk')
            case ['glance-geo', *rest]:
                node.run(*rest)
            case ['cp' | 'rsync', '-a', *_, source, target]:
                shutil.copytree(source, target, dirs_exist_ok=True)
            case ['rm', '-r', path]:
                shutil.rmtree(path)
            case ['ssh', '-n', site, *rest]:
                self._run(self._node(site), rest)
            case ['systemctl', 'start' | 'restart', 'glance-geo-agent', *_]:
                node.restart()
            case _:
                pytest.fail(f'the test cannot run {words}')
        return ''

    def _succeeds(self, node, step):
        lines = step.text.replace('\\\n', ' ').splitlines()
        return step.fits(
            ''.join(self._run(node, shlex.split(line)) for line in lines)
        )

    def follow(self, step):
        for site in step.caption.removeprefix('At ').split(' and '):
            self._cloud.wait_for(
                lambda site=site: self._succeeds(self._node(site), step), 300
            )


def back_up_ca(node, directory, target):
    return node.attempt(
        'ca', 'backup', target, '--ca-dir', directory, '--same-disk'
    )


@pytest.mark.parametrize('skipped', [WITH_COPY, WITHOUT_COPY])
@pytest.mark.parametrize(
    'edge, real_time',
    [
        (['nantes'], False),
        (['rennes', 'nantes'], False),
        pytest.param(['rennes', 'nantes'], True, marks=pytest.mark.long),
    ],
)
def test_the_documented_recovery_keeps_all_images(
    make_cloud, tmp_path, skipped, edge, real_time
):
    """Only real time has TLS, and so checks which CAs the sites trust."""
    cloud = make_cloud(edge=edge, real_time=real_time)
    paris, rennes, nantes = cloud
    for node in filter(lambda node: node.site in edge, cloud):
        node.restart(peers=f'paris@{paris.address}')  # as with Ansible
    two = {'geo_policy': 'replicas', 'geo_replicas': '2'}
    images = {
        node.images.create(data := node.site.encode() * 999, **two): data
        for node in cloud
    }
    cloud.wait_for(
        lambda: all(sum(n.has(id) for n in cloud) > 1 for id in images)
    )
    cloud.sync()
    if skipped == WITHOUT_COPY:
        back_up_ca(paris, cloud.authority, tmp_path / 'paris/glance-geo-ca')
    paris.lose_disk()
    shutil.rmtree(paris.keys)
    shutil.rmtree(cloud.authority)

    operator = Operator(cloud, tmp_path)
    for step in documents.steps('lost-first-site'):
        if step.section != skipped:
            operator.follow(step)

    images[paris.images.create(b'new')] = b'new'
    cloud.sync()
    for node in cloud:
        assert {id: node.images.download(id) for id in images} == images
        cloud.wait_for(lambda node=node: not node.attempt('check').status, 300)
    roles = {'paris': 'core', 'rennes': 'core', 'nantes': 'edge'}
    assert nantes.status().roles == rennes.status().roles == roles


def test_p10_the_successor_of_a_lost_ca_issues_edge_keys(make_cloud, tmp_path):
    (paris,) = make_cloud('paris')
    paris.run('ca', 'init', '--dir', tmp_path, '--replaces', paris.keys)
    assert ca.default_role(tmp_path, 'nantes') is Role.EDGE


def test_signatures_of_a_forgotten_ca_are_reported_and_recovered(
    make_cloud, tmp_path
):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    images = {paris.images.create() for _ in range(3)}
    cloud.sync()
    old = (paris.keys / 'ca.crt').read_bytes()
    paris.run('ca', 'init', '--dir', tmp_path)
    finish = 'ca', 'finish', '--ca-dir', tmp_path
    assert 'does not replace' in paris.attempt(*finish).messages

    cloud.authority = tmp_path
    paris.lose_disk()
    for node in cloud:
        node.renew_keys()
    rennes.restart()
    result = bootstrap(paris, rennes)
    assert result.status == 1 and result.output['rejected'] >= len(images)
    assert 'no trusted CA' in result.messages

    with (tmp_path / 'ca.crt').open('ab') as file:
        file.write(old)
    paris.run(*finish)
    assert (tmp_path / 'ca.crt').read_text().count('BEGIN CERT') == 1
    for node in cloud:
        shutil.copy(tmp_path / 'ca.crt', node.keys)
    result = bootstrap(paris, rennes)
    assert (result.status, result.output['rejected']) == (0, 0)
    paris.start()
    assert paris.images.list().keys() == images
    assert not paris.status().quarantined


def test_check_warns_on_the_host_of_the_ca_until_its_backup(
    make_cloud, tmp_path
):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    old, new, copy = cloud.authority, tmp_path / 'new', tmp_path / 'copy'
    assert back_up_ca(paris, old, copy).status == 0
    paris.run('ca', 'init', '--dir', new, '--replaces', old)
    cloud.authority = new
    for node in cloud:
        node.renew_keys()
        node.restart()
    cloud.wait_for(lambda: rennes.attempt('check').status == 0)
    same_disk = paris.attempt('ca', 'backup', copy, '--ca-dir', new)
    assert 'same file system' in same_disk.messages
    ca.create_authority(tmp_path / 'other')
    for target in (new, paris.keys, tmp_path / 'other'):
        assert back_up_ca(paris, new, target).status == 1
    assert 'never been backed up' in paris.attempt('check').text

    assert back_up_ca(paris, new, copy).status == 0
    cloud.wait_for(lambda: paris.attempt('check').status == 0)
    assert ca.authority_name(copy) == ca.authority_name(new)
    assert ca.list_issued(copy) == ca.list_issued(new)


def test_an_edge_site_bootstraps_from_another_edge_site(make_cloud):
    cloud = make_cloud(edge=['rennes', 'nantes'])
    paris, rennes, nantes = cloud
    for node in (rennes, nantes):
        node.restart(peers=f'paris@{paris.address}')
    image = paris.images.create(b'data', geo_policy='everywhere')
    cloud.wait_for(lambda: nantes.has(image))
    cloud.sync()
    paris.kill()
    rennes.lose_disk()
    assert '--from nantes@HOST:PORT' in bootstrap(rennes, nantes).messages
    rennes.run('site', 'bootstrap', '--from', f'nantes@{nantes.address}')
    rennes.start()
    cloud.wait_for(lambda: rennes.has(image))


def test_a_site_bootstraps_from_the_only_restored_site(make_cloud, tmp_path):
    cloud = make_cloud('paris', 'nantes')
    paris, nantes = cloud
    image = paris.images.create(b'data')
    paris.run('backup', 'create', tmp_path / 'backup')
    nantes.images.create()
    cloud.sync()
    for node in cloud:
        node.lose_disk()
    paris.run('backup', 'restore', tmp_path / 'backup')
    paris.start()
    assert 'site resume' in bootstrap(nantes, paris).messages
    paris.run('site', 'resume')
    assert bootstrap(nantes, paris).status == 0
    nantes.start()
    cloud.wait_for(lambda: not any(n.attempt('check').status for n in cloud))
    assert nantes.images.download(image) == b'data'
