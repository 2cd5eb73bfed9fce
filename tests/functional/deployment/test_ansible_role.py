# SPDX-License-Identifier: Apache-2.0
"""The Ansible role turns machines that run a stock Glance into one cloud.

Debian's Ansible runs on a machine of its own, and uses SSH. Each stage
of a test continues from the previous one. The output of each run is in
``run-N.log`` in the test's temporary directory.
"""

import base64
import re
import time

import pytest
import yaml

from tests import ROOT
from tests.support.manual import documents, reader
from tests.support.servers.servers import until
from tests.support.sites import machines, previous_release, stock_cloud
from tests.support.sites.stock_cloud import AS_ALICE, serves, upload

pytestmark = pytest.mark.real_servers

PLAYBOOK = (
    'ansible-playbook -i inventory.yml glance_geo/deploy/ansible/site.yml'
)
API_PID = 'systemctl show --value -p MainPID glance-api'
STATE = f"""
find /etc /var/lib/dpkg/status -type f -exec md5sum {{}} + | sort
ls /var/lib /root
{API_PID} glance-geo-agent
"""
DOWNLOAD_AT_SECOND_NODE = """
curl -fsS --retry 30 --retry-delay 5 --retry-all-errors -o download.raw \
    -H "X-Auth-Token: $(openstack token issue -f value -c id)" \
    192.0.2.5:9292/v2/images/$(openstack image show new -f value -c id)/file
seq -f 'new %g' 50000 | cmp - download.raw
"""
KILL_AT = """
: > killed.log
setsid {command} >> killed.log 2>&1 &
until grep -q 'TASK.*{task}' killed.log; do
    kill -0 $! || {{ tail -n 50 killed.log; exit 1; }}
    sleep 0.05
done
kill -KILL -- -$!
cat killed.log
"""
CATALOGUE = f"""{AS_ALICE}
openstack image list --long -f value --sort-column ID
openstack image member list shared -f value
glance-geo conflicts list -f value -c id -c field -c site -c value
glance-geo trash list -f value -c id -c name
"""


class Control:
    """The control machine, which starts with the example inventory."""

    def __init__(self, network, operator, directory):
        self.machine = machines.Machine(
            network, 9, 'control', operator.layers, directory / 'control'
        )
        example = ROOT / 'deploy/ansible/inventory.example.yml'
        self.group = yaml.safe_load(example.read_text())['glance_geo']
        self.logs, self._directory = [], directory

    def _run(self, script):
        self.machine.path('/root/inventory.yml').write_text(
            yaml.dump({'glance_geo': self.group}, sort_keys=False)
        )
        began = time.monotonic()
        done = self.machine.run(script, seconds=2400)
        self.logs.append(done.stderr + done.stdout)
        (self._directory / f'run-{len(self.logs)}.log').write_text(
            f'{script}\n{self.logs[-1]}{time.monotonic() - began:.0f} s\n'
        )
        return done.returncode

    def play(self, options=''):
        """Run the playbook, and return the names of the changed hosts."""
        status = self._run(f'{PLAYBOOK} -vvv --diff {options}')
        assert status == 0, f'see {self._directory}/run-{len(self.logs)}.log'
        recap = re.findall(r'(\S+) +: ok=\d+ +changed=(\d+)', self.logs[-1])
        assert recap
        return {host for host, count in recap if int(count)}

    def fails(self, message, options=''):
        assert self._run(f'{PLAYBOOK} --diff {options}')
        assert re.search(f'^fatal: .*{message}', self.logs[-1], re.M)

    def kill_at(self, task, options=''):
        command = f'{PLAYBOOK} -vvv --diff {options}'
        status = self._run(KILL_AT.format(command=command, task=task))
        assert status == 0, self.logs[-1]


def states(sites):
    return {
        name: machine.check_output(STATE) for name, machine in sites.items()
    }


def soon_serves(machine, name):
    until(lambda: serves(machine, name), 300, f'{name} at {machine.name}')


def check_mode_changes_nothing(control, sites):
    before = states(sites)
    assert control.play('--check') == {*sites}
    assert control.logs[-1].count('Existing images to migrate: 1') == 3
    assert states(sites) == before


def one_command_gives_a_cloud(control, sites):
    assert not serves(sites['paris'], 'old-rennes')
    assert control.play() == {*sites}
    upload(sites['nantes'], 'new')
    for site, machine in sites.items():
        assert serves(machine, f'old-{site}')
        for name in ('new', *(f'old-{s}' for s in sites if s != site)):
            soon_serves(machine, name)
    assert 'complete' in sites['nantes'].check_output(
        AS_ALICE + 'openstack image replica list new'
    )
    namespaces = sites['paris'].check_output(
        AS_ALICE + 'openstack image metadef namespace list -f value'
    )
    assert 'OS::Compute::Libvirt' in namespaces
    assert not sites['paris'].check_output(
        'glance-geo conflicts list -f value'
    )
    assert sites['rennes'].check_output('ls /srv/images'), (
        'the old copy is kept'
    )
    assert not sites['paris'].check_output(
        'find ~/glance-geo-ca -name site.key'
    )
    until(lambda: not sites['paris'].run('glance-geo check').returncode, 300)


def a_second_run_changes_nothing(control, sites):
    before = states(sites)
    assert not control.play()
    assert not control.play('--check')
    assert states(sites) == before


def an_invalid_option_is_not_installed(control, sites):
    before = states(sites)
    control.fails(
        'was not installed.*transfer_rate',
        """-l nantes -e '{"glance_geo_options": {"transfer_rate": "x"}}'""",
    )
    assert states(sites) == before


def a_missing_ca_is_not_replaced(control, sites):
    (example,) = (
        block.text
        for block in documents.blocks(documents.CHAPTERS / 'ansible.rst')
        if block.language == 'yaml' and 'lyon-b' in block.text
    )
    control.group |= yaml.safe_load(example)['glance_geo']
    control.group['vars']['vault_redis_password'] = stock_cloud.REDIS_PASSWORD
    sites['paris'].check_output('mv glance-geo-ca unmounted')
    control.fails('has no certificate authority', '-l lyon')
    sites['paris'].check_output(
        '[ ! -e glance-geo-ca ]; mv unmounted glance-geo-ca'
    )


def half_a_site_is_not_migrated(control, sites):
    control.fails('the run must include lyon, lyon-b', '-l paris,lyon --check')


def a_fourth_site_joins_after_an_interruption(control, sites):
    api_pid = sites['paris'].check_output(API_PID)
    # paris now has the new peer in its file, but has not restarted its agent.
    control.kill_at('Enable the /v2/geo API', '-l paris,site_lyon')
    assert sites['lyon'].run('systemctl start glance-api').returncode
    assert control.play() == {'paris', 'rennes', 'lyon', 'lyon-b'}
    assert sites['paris'].check_output(API_PID) == api_pid
    soon_serves(sites['rennes'], 'old-lyon')
    soon_serves(sites['lyon'], 'old-nantes')
    assert not sites['lyon'].check_output('glance-geo conflicts list -f value')
    sites['lyon'].check_output(AS_ALICE + DOWNLOAD_AT_SECOND_NODE)


def no_secret_was_logged(control, sites):
    secrets = [
        stock_cloud.DATABASE_PASSWORD,
        stock_cloud.REDIS_PASSWORD,
        sites['paris'].check_output('cat login/glance.password').strip(),
    ]
    logs = ''.join(control.logs)
    for machine in sites.values():
        logs += machine.check_output('journalctl --all')
        for name in ('site.key', 'location.keys'):
            key = machine.path(f'/etc/glance-geo/{name}').read_bytes()
            secrets.append(max(key.decode().split(), key=len))
            secrets.append(base64.b64encode(key).decode())
    assert not [secret for secret in secrets if secret in logs]


@pytest.mark.long
@pytest.mark.root
def test_the_role_joins_stock_glances_into_one_cloud(tmp_path):
    machines.skip_if_unavailable()
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path)
        stock_cloud.start_three_sites(operator)
        control, sites = Control(network, operator, tmp_path), operator.sites
        check_mode_changes_nothing(control, sites)
        one_command_gives_a_cloud(control, sites)
        a_second_run_changes_nothing(control, sites)
        an_invalid_option_is_not_installed(control, sites)
        stock_cloud.start_fourth_site(operator)
        a_missing_ca_is_not_replaced(control, sites)
        half_a_site_is_not_migrated(control, sites)
        a_fourth_site_joins_after_an_interruption(control, sites)
        no_secret_was_logged(control, sites)


def the_previous_release_writes_data(control, sites, archive):
    paris, nantes = sites['paris'], sites['nantes']
    control.machine.path('/root/old.tar').write_bytes(archive)
    control.machine.check_output('mv glance_geo new; tar -xf old.tar')
    for machine in sites.values():
        machine.check_output('apt-get install -dy python3-httpx', online=True)
    control.play()
    for name in ('shared', 'deleted'):
        upload(nantes, name, '--tag old --property geo_policy=everywhere')
        soon_serves(paris, name)
    nantes.check_output(
        'openstack image delete deleted\n'
        '. ~/login/as admin admin; openstack image add project shared admin\n'
        'systemctl stop glance-geo-agent'
    )
    for machine in (paris, nantes):
        machine.check_output(
            f'{AS_ALICE}openstack image set --os-distro $HOSTNAME shared'
        )
    nantes.check_output('systemctl start glance-geo-agent')
    until(
        lambda: 'os_distro' in paris.check_output('glance-geo conflicts list'),
        300,
    )


def upgrade(control, machine):
    old_version = f' {previous_release.VERSION}\n'
    assert machine.check_output('glance-geo --version').endswith(old_version)
    machine.check_output('glance-geo backup create /mnt/backup/before-upgrade')
    assert control.play(f'-l {machine.name}') == {machine.name}
    assert not machine.check_output('glance-geo --version').endswith(
        old_version
    )


def mixed_releases_exchange_images(new, old):
    for machine in (new, old):
        upload(machine, machine.name, '--property geo_policy=everywhere')
    for machine, other in ((new, old), (old, new)):
        soon_serves(machine, other.name)
        assert serves(machine, 'shared')


def all_data_is_readable(sites):
    names = ['shared', 'paris', 'nantes', *(f'old-{site}' for site in sites)]
    trashed = sites['paris'].check_output(
        'glance-geo trash list -f value -c id'
    )
    sites['paris'].check_output(f'glance-geo trash restore {trashed}')
    for machine in sites.values():
        for name in (*names, 'deleted'):
            soon_serves(machine, name)
    for machine in sites.values():
        machine.check_output('glance-geo store check; glance-geo audit')
        machine.check_output('systemctl start glance-geo-backup')
        until(lambda m=machine: not m.run('glance-geo check').returncode, 300)


@pytest.mark.long
@pytest.mark.root
def test_the_role_upgrades_one_site_at_a_time(tmp_path):
    machines.skip_if_unavailable()
    archive = previous_release.archive()
    with machines.Network() as network:
        operator = reader.Reader(network, tmp_path)
        stock_cloud.start_three_sites(operator)
        control, sites = Control(network, operator, tmp_path), operator.sites
        the_previous_release_writes_data(control, sites, archive)
        before = sites['paris'].check_output(CATALOGUE)
        control.machine.check_output('rm -r glance_geo; mv new glance_geo')
        upgrade(control, sites['paris'])
        assert sites['paris'].check_output(CATALOGUE) == before
        mixed_releases_exchange_images(sites['paris'], sites['nantes'])
        upgrade(control, sites['rennes'])
        upgrade(control, sites['nantes'])
        for machine in sites.values():
            after = machine.check_output(CATALOGUE)
            assert {*before.splitlines()} <= {*after.splitlines()}
        all_data_is_readable(sites)
