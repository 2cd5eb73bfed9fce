# SPDX-License-Identifier: Apache-2.0
"""The files in deploy/kolla, rendered by the real kolla and kolla-ansible.

No container engine is needed. The instructions that the override adds to the
image run on a fresh machine, on top of Debian's Glance instead of kolla's.
"""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from geolab import environments

from tests import ROOT
from tests.support.manual import documents, reader
from tests.support.servers.servers import until
from tests.support.sites import machines

pytestmark = [pytest.mark.real_servers, pytest.mark.long]

FILES = ROOT / 'deploy' / 'kolla'
_SQLITE = 'sqlite:////var/lib/glance-geo/metadata.db'
# The parts of kolla's image that the override relies on.
BASE_IMAGE = """
python3 -m venv --system-site-packages --without-pip /var/lib/kolla/venv
export PATH=/var/lib/kolla/venv/bin:$PATH
mkdir /requirements /additions
python3 -m pip list --format freeze > /requirements/upper-constraints.txt
mv ~/glance_geo /additions/glance-api-additions-glance-geo-archive-HEAD
install -d -o glance /var/log/kolla/glance
"""
START = """
cd /
glance-geo ca init --dir ~/ca
glance-geo site init paris --node control1 --address 192.0.2.1 --ca-dir ~/ca
chown -R root:glance /etc/glance-geo
runuser -u glance -- glance-geo config check
for command in db_sync db_load_metadefs; do
    runuser -u glance -- python3 /usr/bin/glance-manage $command
done
glance-geo metadefs load --path /glance-geo/etc/metadefs -f json |
    grep '"created": 0'
systemd-run --unit container --uid glance -E PATH -E UWSGI_ATTACH_DAEMON2 \
    uwsgi_python3 --ini /glance-geo/etc/uwsgi/glance-api.ini \
    --virtualenv /var/lib/kolla/venv
curl -fs --retry 60 --retry-delay 2 --retry-connrefused \
    localhost:9292/healthcheck
grep '^keystone = .* egg:glance_geo#geo rootapp' /etc/glance/*-paste.ini
"""


@pytest.fixture(scope='module')
def programs():
    requirements = Path(__file__).with_name('kolla-requirements.txt')
    return environments.installed(ROOT / '.cache' / 'kolla', requirements)


def run(*command, **variables):
    done = subprocess.run(
        command,
        env=os.environ | {'LC_ALL': 'C.UTF-8'} | variables,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def render_dockerfile(programs, directory, base):
    run(
        programs / 'kolla-build',
        *('--config-file', FILES / 'kolla-build.conf'),
        *('--template-override', FILES / 'template-overrides.j2'),
        *('--template-only', '--work-dir', directory, '--base', base),
        '^glance-api$',
    )
    text = (directory / 'docker/glance/glance-api/Dockerfile').read_text()
    return text.replace('\\\n', '')


def render_configuration(programs, directory, *arguments):
    """Merge the override with kolla-ansible's template, as its role does."""
    share = programs.parent / 'share/kolla-ansible'
    ansible, output = share / 'ansible', directory / 'glance-api.conf'
    role = ansible / 'roles/glance'
    sources = role / 'templates/glance-api.conf.j2', FILES / output.name
    merge = {'sources': [*map(str, sources)], 'dest': str(output)}
    defaults = [
        *ansible.glob('group_vars/all/*.yml'),
        role / 'defaults/main.yml',
        share / 'etc_examples/kolla/passwords.yml',
    ]
    play = {
        'hosts': 'control1',
        'gather_facts': False,
        'vars_files': [*map(str, defaults)],
        'tasks': [{'merge_configs': merge}],
    }
    (directory / 'play.yml').write_text(yaml.dump([play]))
    (directory / 'hosts').write_text('control1\n[memcached]\n[rabbitmq]\n')
    run(
        programs / 'ansible-playbook',
        *('-c', 'local', '-i', directory / 'hosts', directory / 'play.yml'),
        *('-e', f'ansible_python_interpreter={programs}/python'),
        *('-e', f'@{FILES}/globals.yml', '-e', 'openstack_region_name=paris'),
        *('-e', 'api_interface_address=192.0.2.1 glance_api_workers=1'),
        *('-e', 'kolla_internal_vip_address=192.0.2.1 memcache_secret_key=x'),
        # The machine has no MariaDB. See
        # functional/backends/test_sql_backend.py.
        *('-e', f'glance_geo_metadata_backend={_SQLITE}'),
        # The default of this variable needs an Ansible collection.
        *('-e', 'kolla_same_external_internal_vip=true'),
        *arguments,
        ANSIBLE_ACTION_PLUGINS=str(ansible / 'action_plugins'),
        ANSIBLE_FILTER_PLUGINS=str(ansible / 'filter_plugins'),
    )
    return output


@pytest.mark.parametrize('base', ['debian', 'ubuntu', 'rocky'])
def test_kolla_installs_glance_geo_as_root(programs, tmp_path, base):
    text = render_dockerfile(programs, tmp_path, base)
    install = text.index('upper-constraints.txt /glance-geo[redis]')
    assert text.index('ADD additions-archive') < install < text.index('\nUSER')


@pytest.mark.parametrize('has_ceph', [False, True])
def test_a_region_with_ceph_copies_images_into_it(
    programs, tmp_path, has_ceph
):
    text = render_configuration(
        programs, tmp_path, '-e', f'glance_backend_ceph={has_ceph}'
    ).read_text()
    for line in 'geo_materialize = rbd', 'weight = 1':
        assert (line in text.splitlines()) == has_ceph


@pytest.mark.root
def test_the_rendered_files_give_a_running_node(programs, tmp_path):
    machines.skip_if_unavailable()
    configuration = render_configuration(programs, tmp_path)
    assert 'file:file,http:http,geo:geo' in configuration.read_text()
    dockerfile = render_dockerfile(programs, tmp_path, 'debian')
    (install,) = re.findall('^RUN (.*glance-geo.*)', dockerfile, re.M)
    (variable,) = re.findall('^ENV (.*glance-geo.*)', dockerfile, re.M)
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path)
        operator.install_debians(documents.steps('three-sites')[0])
        node = operator.template()
        node.check_output(
            f'{BASE_IMAGE}export {variable}\n{install}', online=True
        )
        shutil.copyfile(
            configuration, node.path('/etc/glance/glance-api.conf')
        )
        node.check_output(START)

        def agent_responds():
            return 'paris/control1' in node.run('glance-geo node list').stdout

        until(agent_responds, 300, 'the start of the agent')
        node.check_output(
            'kill -KILL $(pgrep -u glance -f bin/glance-geo-agent)'
        )
        until(agent_responds, 300, 'the restart of the agent')
