# SPDX-License-Identifier: Apache-2.0
"""A real Ceph cluster on loopback, with one OSD that keeps data in memory."""

import importlib.machinery
import json
import shutil
import signal
import subprocess
import uuid

import pytest

from tests.support.servers.servers import free_port

POOLS = ('images', 'vms')
_CAPABILITIES = {
    'mon.': {'mon': 'allow *'},
    **{
        name: dict.fromkeys(('mon', 'mgr', 'osd'), 'allow *')
        for name in ('client.admin', 'mgr.a', 'osd.0')
    },
    # The rights that Ceph's documentation gives to Glance.
    'client.glance': {'mon': 'profile rbd', 'osd': 'profile rbd pool=images'},
}
_DEBIAN_MODULES = ['/usr/lib/python3/dist-packages']
_CONF = """\
[global]
fsid = {fsid}
mon_host = v2:127.0.0.1:{port}
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
keyring = {directory}/keyring
run_dir = {directory}
crash_dir = {directory}
mon_data = {directory}/mon
mgr_data = {directory}
osd_data = {directory}/osd
admin_socket =
log_file =
mon_cluster_log_to_file = false
mon_data_avail_crit = 0
mgr_initial_modules =
mgr_stats_period = 1
mon_tick_interval = 1
osd_mon_report_interval = 1
osd_objectstore = memstore
osd_pool_default_size = 1
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0

[mon]
public_addr = v2:127.0.0.1:{port}
"""


class Ceph:
    """A monitor, a manager and an OSD. Skips the test if Ceph is missing.

    :ivar conf: the path of ceph.conf
    :ivar modules: a directory for ``PYTHONPATH`` with only ``rados`` and
        ``rbd``, which are not on PyPI
    """

    def __init__(self, directory):
        bindings = [
            importlib.machinery.PathFinder.find_spec(name, _DEBIAN_MODULES)
            for name in ('rados', 'rbd')
        ]
        programs = ('ceph', 'ceph-mon', 'ceph-mgr', 'ceph-osd')
        if not all([*bindings, *map(shutil.which, programs)]):
            pytest.skip(
                "needs Debian's Python and Ceph: "
                'apt-get install ceph-mon ceph-mgr ceph-osd python3-rbd'
            )
        self._directory, self._daemons = directory, []
        self.conf, self.modules = directory / 'ceph.conf', directory / 'python'
        self.modules.mkdir()
        for binding in bindings:
            (self.modules / f'{binding.name}.so').symlink_to(binding.origin)
        self.conf.write_text(
            _CONF.format(
                fsid=uuid.uuid4(), port=free_port(), directory=directory
            )
        )

    def start(self):
        """Create the cluster, and wait until its pools accept writes."""
        keyring = self._directory / 'keyring'
        self.run('ceph-authtool', keyring, '--create-keyring')
        for name, capabilities in _CAPABILITIES.items():
            self.run(
                *('ceph-authtool', keyring, '--gen-key', '--name', name),
                *(x for cap in capabilities.items() for x in ('--cap', *cap)),
            )
        self.run('ceph-mon', '-i', 'a', '--mkfs')
        self._spawn('ceph-mon', 'a')
        self._spawn('ceph-mgr', 'a')
        osd = str(uuid.uuid4())
        self.run('ceph', 'osd', 'new', osd)
        (self._directory / 'osd').mkdir()
        self.run('ceph-osd', '-i', '0', '--mkfs', '--osd-uuid', osd)
        self._spawn('ceph-osd', '0')
        for pool in POOLS:
            self.run('ceph', 'osd', 'pool', 'create', pool, '1')
            self.run('rbd', 'pool', 'init', pool)

    def _spawn(self, program, name):
        with open(self._directory / f'{program}.log', 'w') as log:
            self._daemons.append(
                subprocess.Popen(
                    [program, '-c', self.conf, '-i', name, '-d'], stderr=log
                )
            )

    def run(self, program, *arguments):
        """Run one of Ceph's programs; return its output as bytes."""
        return subprocess.check_output(
            [program, '-c', self.conf, *arguments], timeout=300
        )

    def rbd(self, *arguments):
        """Run an ``rbd`` query; return the parsed output."""
        return json.loads(self.run('rbd', *arguments, '--format', 'json'))

    def pause(self):
        """Make the cluster unreachable: it answers no request."""
        self._signal(signal.SIGSTOP)

    def resume(self):
        self._signal(signal.SIGCONT)

    def stop(self):
        self._signal(signal.SIGKILL)
        for daemon in self._daemons:
            daemon.wait()

    def _signal(self, number):
        for daemon in self._daemons:
            daemon.send_signal(number)
