# SPDX-License-Identifier: Apache-2.0
"""The operator guide, typed word for word into fresh Debian 13 machines.

Each chapter goes on with what the one before left, so this is one test. What
was typed and printed is in ``transcript.txt`` in its temporary folder.
"""

import pytest

from tests.support import documents, machines, reader
from tests.support.documents import steps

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
sed -i 's/sqlite:/sqlit:/' /etc/glance/glance-api.conf
systemctl restart glance-api || true
while systemctl is-active --quiet glance-api; do sleep 1; done
sed -i 's/sqlit:/sqlite:/' /etc/glance/glance-api.conf
systemctl restart glance-api
curl -fsS http://$HOSTNAME:9292/healthcheck
journalctl -u glance-api
"""


def versions(machine, python='python3'):
    return set(machine.must(VERSIONS.format(python)).splitlines())


def install(someone):
    debians, ours = steps('three-sites')[:2]
    someone.install_debians(debians)
    template = someone.template()
    before = versions(template)
    assert any(each.startswith('glance 30.') for each in before)
    someone.type(ours, template)
    assert before < versions(template)
    template.stop()


def three_sites(someone, chapter):
    install(someone)
    for site in reader.FIRST:
        someone.switch_on(site)
    someone.follow(chapter[2:])
    rennes = someone.sites['rennes']
    rennes.must('ip address add 192.0.2.200/32 dev eth0')
    for port in (5000, 9292, 9494):
        stranger = rennes.run(f'curl --interface 192.0.2.200 paris:{port}')
        assert stranger.returncode == 7, 'the firewall let a stranger in'


def servers(someone, chapter):
    someone.follow(chapter)
    for site in ('nantes', 'rennes'):  # uWSGI and gunicorn
        machine = someone.sites[site]
        machine.must(AS_CINDER)
        assert "unknown scheme 'sqlit'" in machine.must(BROKEN_START)


def sites(someone, chapter):
    someone.switch_on('lyon')
    first = [s for s in steps('three-sites') if s.section[:2] in ('2.', '3.')]
    someone.follow(first, everywhere=['lyon'])
    someone.follow(chapter)


def installing(someone, chapter):
    lyon = someone.sites['lyon']
    someone.follow(chapter[:1])
    assert not lyon.must('find /usr -name "*glance?geo*"')
    assert lyon.path('/var/lib/glance-geo/metadata.db').exists()
    before = versions(lyon)
    someone.follow(chapter[1:])
    assert before < versions(lyon, '/opt/glance/bin/python')


def keys(someone, chapter):
    someone.follow(chapter)
    verify = 'openssl verify -CAfile /etc/glance-geo/ca.crt '
    paris = someone.sites['paris']
    paris.must(verify + '/etc/glance-geo/site.crt')
    assert 'verification failed' in paris.run(verify + 'old-ca/ca.crt').stderr


def upgrading(someone, chapter):
    nantes = someone.sites['nantes']
    before = versions(nantes)
    nantes.must(reader.COMMIT)
    someone.follow(chapter)
    assert any('glance_geo ' in each for each in versions(nantes) - before)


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
    assert {*filter(steps, chapters)} == {*CHAPTERS}


@pytest.mark.long
@pytest.mark.root
def test_a_stranger_follows_the_guide(tmp_path):
    machines.needed()
    with machines.Network() as network:
        someone = reader.Reader(network, tmp_path)
        for name, read in CHAPTERS.items():
            read(someone, steps(name))
