# SPDX-License-Identifier: Apache-2.0
"""Runs a real Nova and a private libvirt on a lab's compute host."""

import contextlib
import signal
from pathlib import Path
from xmlrpc.client import ServerProxy

from tests import ROOT
from tests.support.servers import mariadb
from tests.support.sites.labs import processes

PYTHON = ROOT / '.tox/nova/bin/python'

# libvirt has its own mounts, network and processes: it sees nothing of the
# machine's libvirt, and its guests end with it. It must not keep copies of
# other programs' FUSE mounts, whose servers could then not exit.
_UNSHARE = (
    'unshare --mount --propagation slave --net --pid --kill-child --mount-proc'
)
_LIBVIRT = """
umount --all --lazy --types fuse,nsfs
set -e
for path in /etc /var/lib /var/log /var/cache; do
    mount -t tmpfs -o mode=755 tmpfs $path/libvirt
done
mount --bind run /run
echo 'auth_unix_rw = "none"' > /etc/libvirt/libvirtd.conf
cat > /etc/libvirt/qemu.conf <<END
security_driver = "none"
stdio_handler = "file"
cgroup_controllers = []
namespaces = []
remember_owner = 0
max_core = 0
END
/usr/sbin/libvirtd
"""
_PLACEMENT = """
[api]
auth_strategy = noauth2
[placement_database]
connection = {database}
sync_on_startup = true
"""
_NOVA = """
[DEFAULT]
state_path = {directory}
transport_url = fake:/
compute_driver = libvirt.LibvirtDriver
my_ip = 127.0.0.1
service_down_time = 86400
rpc_response_timeout = 300
default_log_levels = placement=WARN,oslo_policy=WARN
[api_database]
connection = {api_database}
[database]
connection = {database}
[oslo_concurrency]
lock_path = {directory}
[scheduler]
max_attempts = 1
[glance]
api_servers = {glance}
[placement]
auth_type = admin_token
token = admin
[neutron]
auth_type = none
[image_cache]
remove_unused_original_minimum_age_seconds = 0
[libvirt]
connection_uri = qemu+unix:///system?socket={socket}
virt_type = qemu
cpu_mode = none
[vnc]
enabled = false
"""


@contextlib.contextmanager
def run_nova(host, glance):
    """Run Nova, and yield a client of ``nova_services.Api``.

    :param host: a ``ComputeHost`` whose directory QEMU's user can read
    :param glance: the URL of the site's Glance
    """
    directory = host.directory / 'nova'
    socket, url = directory / 'run/libvirt/libvirt-sock', directory / 'url'
    instances = host.directory / 'instances'
    socket.parent.mkdir(parents=True)
    instances.mkdir(exist_ok=True)
    # Nova writes from several threads at once, which SQLite would refuse.
    new_database = mariadb.shared_server().database
    (directory / 'placement.conf').write_text(
        _PLACEMENT.format(database=new_database())
    )
    (directory / 'nova.conf').write_text(
        _NOVA.format(
            directory=directory,
            glance=glance,
            socket=socket,
            api_database=new_database(),
            database=new_database(),
        )
    )

    def start(role, command, ready):
        log = directory / f'{role}.log'
        process = processes.start(directory, role, command, log)
        processes.wait_for(
            lambda: ready.exists() or process.poll(), role, 600, log
        )
        assert ready.exists(), log.read_text()

    # Later mounts in this directory propagate to libvirt's namespace.
    processes.check(['mount', '--bind', '--make-shared', instances, instances])
    try:
        start('libvirt', [*_UNSHARE.split(), 'sh', '-c', _LIBVIRT], socket)
        script = Path(__file__).with_name('nova_services.py')
        arguments = new_database(), 'nova.conf', str(host.conf)
        start('nova', [str(PYTHON), str(script), *arguments], url)
        yield ServerProxy(url.read_text())
    finally:
        processes.end(directory, number=signal.SIGKILL)
        processes.check(['umount', '--lazy', instances])
