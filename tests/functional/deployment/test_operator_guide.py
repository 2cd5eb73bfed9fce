# SPDX-License-Identifier: Apache-2.0
"""The operator guide's commands, run verbatim on fresh Debian 13 machines.

Each chapter continues from the state that the previous one left, so this is
one test. The commands and their output are in ``transcript.txt`` in the test's
temporary directory.
"""

import pytest

from tests.support.manual import documents, reader
from tests.support.manual.documents import steps
from tests.support.sites import machines

pytestmark = pytest.mark.real_servers

# Prints which Python distributions are in effect, as Glance finds them.
VERSIONS = """{} -c '
from importlib import metadata
for name in set(each.name for each in metadata.distributions()):
    print(name, metadata.version(name))'
"""
AS_CINDER = """
. ~/login/as alice demo
python3 - <<'EOF'
import contextlib, gc, random, time, openstack

glance = openstack.connect().image
parts = [random.Random(n).randbytes(n) for n in (4 << 20, 1234567)]

def slowly():
    yield parts[0]
    time.sleep(15)
    yield parts[1]

def broken_off():
    yield parts[0]
    while status() == 'queued':
        time.sleep(1)
    raise KeyboardInterrupt

def status():
    return glance.get(image).json()['status']

formats = {'disk_format': 'raw', 'container_format': 'bare'}
image = '/images/' + glance.post('/images', json=formats).json()['id']
kind = {'Content-Type': 'application/octet-stream'}
with contextlib.suppress(KeyboardInterrupt):
    glance.put(image + '/file', data=broken_off(), headers=kind)
gc.collect()  # closes the connection
while status() == 'saving':
    time.sleep(1)
assert status() == 'queued'
glance.put(image + '/file', data=slowly(), headers=kind).raise_for_status()
assert glance.get(image + '/file').content == b''.join(parts)
glance.delete(image).raise_for_status()
EOF
"""
BROKEN_START = """
sed -i '/^site_name/a metadata_backend = sqlit:///' /etc/glance/glance-api.conf
grep -q sqlit: /etc/glance/glance-api.conf
systemctl restart glance-api || true
while systemctl is-active --quiet glance-api; do sleep 1; done
sed -i '/sqlit:/d' /etc/glance/glance-api.conf
systemctl restart glance-api
curl -fsS http://$HOSTNAME:9292/healthcheck
journalctl -u glance-api
"""


def versions(machine, python='python3'):
    return set(machine.check_output(VERSIONS.format(python)).splitlines())


def install(operator):
    debians, ours = steps('three-sites')[:2]
    operator.install_debians(debians)
    template = operator.template()
    before = versions(template)
    assert any(package.startswith('glance 30.') for package in before)
    operator.type(ours, template)
    assert before < versions(template)
    template.stop()


def three_sites(operator, chapter):
    install(operator)
    for site in reader.FIRST:
        operator.start_machine(site)
    operator.follow(chapter[2:])
    rennes = operator.sites['rennes']
    rennes.check_output('ip address add 192.0.2.200/32 dev eth0')
    for port in (5000, 9292, 9494):
        stranger = rennes.run(f'curl --interface 192.0.2.200 paris:{port}')
        assert stranger.returncode == 7, 'the firewall let a stranger in'


def servers(operator, chapter):
    operator.follow(chapter)
    for site in ('nantes', 'rennes'):  # uWSGI and gunicorn
        machine = operator.sites[site]
        machine.check_output(AS_CINDER)
        assert "unknown scheme 'sqlit'" in machine.check_output(BROKEN_START)


def sites(operator, chapter):
    operator.start_machine('lyon')
    first = [s for s in steps('three-sites') if s.section[:2] in ('2.', '3.')]
    operator.follow(first, everywhere=['lyon'])
    operator.follow(chapter)


def installing(operator, chapter):
    lyon = operator.sites['lyon']
    operator.follow(chapter[:1])
    assert not lyon.check_output('find /usr -name "*glance?geo*"')
    assert lyon.path('/var/lib/glance-geo/metadata.db').exists()
    before = versions(lyon)
    operator.follow(chapter[1:])
    assert before < versions(lyon, '/opt/glance/bin/python')


def keys(operator, chapter):
    operator.follow(chapter)
    verify = 'openssl verify -CAfile /etc/glance-geo/ca.crt '
    paris = operator.sites['paris']
    paris.check_output(verify + '/etc/glance-geo/site.crt')
    assert 'verification failed' in paris.run(verify + 'old-ca/ca.crt').stderr


def upgrading(operator, chapter):
    nantes = operator.sites['nantes']
    before = versions(nantes)
    nantes.check_output(reader.NEW_RELEASE)
    operator.follow(chapter)
    assert any(
        'glance_geo ' in package for package in versions(nantes) - before
    )


CHAPTERS = {
    'three-sites': three_sites,
    'identity': reader.Reader.follow,
    'planning': reader.Reader.follow,
    'servers': servers,
    'stores': reader.Reader.follow,
    'placement': reader.Reader.follow,
    'links': reader.Reader.follow,
    'sites': sites,
    'installing': installing,
    'backups': reader.Reader.follow,
    'keys': keys,
    'upgrading': upgrading,
}


def test_no_chapter_with_steps_is_left_out():
    chapters = [page.stem for page in documents.CHAPTERS.glob('*.rst')]
    # functional/membership/test_lost_first_site.py runs the other page.
    assert {*filter(steps, chapters)} == {*CHAPTERS, 'lost-first-site'}


@pytest.mark.long
@pytest.mark.root
def test_a_stranger_follows_the_guide(tmp_path):
    machines.skip_if_unavailable()
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path)
        for name, read in CHAPTERS.items():
            read(operator, steps(name))
