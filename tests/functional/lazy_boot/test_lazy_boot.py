# SPDX-License-Identifier: Apache-2.0
"""Lazy boot with real FUSE mounts, QEMU's decoder and two real sites.

A gate refuses the final download, so a base stays lazy until ``finish``.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from geolab import compute, processes

from glance_geo_boot import eligibility, mounts, profile
from glance_geo_boot.glance import PROFILE, Glance, Image
from tests.support.harness.requirements import needs_fuse
from tests.support.image_data.disk_images import text_of
from tests.support.servers.gate import Gate
from tests.support.sites.labs import Client, serve, wait

pytestmark = [pytest.mark.real_servers, needs_fuse('qemu-storage-daemon')]
MIB = 1024 * 1024
FAR = 7 * MIB  # Beyond what the setup of a lazy base reads.
NOBODY = ('setpriv', '--reuid=65534', '--regid=65534', '--clear-groups')


def run(*command):
    return subprocess.run(command, capture_output=True, text=True, timeout=300)


class Host(compute.ComputeHost):
    """A compute host at rennes, with an image that is stored at paris."""

    def __init__(self, lab, directory, seed):
        self.gate = Gate(lab.sites['rennes']['endpoint'])
        self.metrics = directory / 'boot.prom'
        options = ['[glance_geo_boot]', f'metrics_file = {self.metrics}']
        options.append('refresh_interval = 3600')
        super().__init__(directory, self.gate.url, 'bob:other:member', options)
        self.lab, self.admin = lab, Client(lab, 'paris', 'root:demo:admin')
        self.site = Client(lab, 'rennes')
        self.disk = text_of(8 * MIB, seed)
        self.cleanup = contextlib.ExitStack()

    def qcow2(self, disk):
        raw, packed = self.directory / 'raw', self.directory / 'qcow2'
        raw.write_bytes(disk)
        formats = '-f', 'raw', '-O', 'qcow2'
        processes.check(['qemu-img', 'convert', '-c', *formats, raw, packed])
        return packed.read_bytes()

    def publish(self, disk_format='qcow2', data=None):
        if not data:
            data = self.disk if disk_format == 'raw' else self.qcow2(self.disk)
        image = self.admin.create(
            data=data, disk_format=disk_format, **compute.OFFERED
        )
        self.site.wait_active(image)
        return image

    def boot(self, *arguments):
        """Start the service, and open a new lazy base as a guest."""
        image = self.publish(*arguments)
        self.start()
        self.wait_offered(image)
        assert self.ask_for_base(image), self.log.read_text()
        self.guest = os.open(self.lazy(image).base, os.O_RDONLY)
        self.cleanup.callback(self.stop_guest)
        return self.lazy(image)

    def stop_guest(self):
        if self.guest:
            with contextlib.suppress(OSError):  # Its front was killed.
                os.close(self.guest)
        self.guest = None

    def read(self, offset=FAR):
        """Read as the guest; the future tells whether the bytes are right."""
        pool = self.cleanup.enter_context(ThreadPoolExecutor(1))
        expected = self.disk[offset : offset + 4096]
        return pool.submit(
            lambda: os.pread(self.guest, 4096, offset) == expected
        )

    def waiting_read(self, offset=FAR):
        """Start a read, and return it once Glance has refused it twice."""
        self.gate.refuses.add('range')
        self.gate.refused.clear()
        read = self.read(offset)
        wait(lambda: self.gate.refused.count('range') > 1, 120)
        assert not read.done()
        return read

    def finish(self):
        self.gate.refuses.clear()
        return run(*self.command('finish'))

    def kill(self, program):
        """Kill a process, and wait until it has been replaced."""

        def pids():
            return {
                pid
                for pid in processes.running(self.directory)
                if program in run('cat', f'/proc/{pid}/cmdline').stdout
            }

        old = wait(pids, 120)
        for pid in old:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        wait(lambda: pids() - old, 120)

    def wait_metric(self, line):
        wait(
            lambda: f'glance_geo_boot_{line}' in self.metrics.read_text(), 120
        )

    def mount(self, *options):
        """Put instances_path on a file system of its own."""
        instances = self.directory / 'instances'
        instances.mkdir()
        processes.check(['mount', *options, 'none', instances])
        self.cleanup.callback(run, 'umount', '-l', instances)
        return instances


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp('lab'), ('paris', 'rennes'))


@pytest.fixture
def host(lab, rng):
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        host = Host(lab, Path(directory), rng.getrandbits(32))
        yield host
        host.stop()
        host.cleanup.close()
        host.gate.shutdown()
        host.gate.server_close()
        lab.heal()
        print(run('cat', host.log).stdout)


@pytest.mark.parametrize(
    'disk_format', [pytest.param('raw', marks=pytest.mark.long), 'qcow2']
)
def test_a_lazy_base_ends_in_an_ordinary_file(host, disk_format):
    lazy = host.boot(disk_format)
    assert host.read().result(120)
    stopped = lazy.base.parents[1] / str(uuid.uuid4())
    stopped.mkdir()
    overlay = ['-f', 'qcow2', '-F', 'raw', '-b', lazy.base, stopped / 'disk']
    processes.check(['qemu-img', 'create', *overlay])

    refused = run(*host.command('finish'))
    assert (refused.returncode, '503' in refused.stderr) == (1, True)
    (row,) = json.loads(run(*host.command('status', '-f', 'json')).stdout)
    assert (row['Image'], row['Servers']) == (lazy.image_id, [stopped.name])
    assert '503' in row['Error']
    host.wait_metric('failing_images 1')

    assert host.finish().returncode == 0
    assert not lazy.base.is_symlink()
    assert lazy.base.stat().st_mode & 0o777 == 0o644
    assert lazy.base.read_bytes() == host.disk
    assert host.read(5 * MIB).result(120)
    host.wait_metric('incomplete_images 0')
    host.stop_guest()
    wait(lambda: not lazy.directory.exists(), 120)
    wait(
        lambda: [*processes.running(host.directory)] == [host.watcher.pid], 120
    )
    assert 'max threads' not in host.log.read_text()


@pytest.mark.parametrize(
    'is_copied', [False, pytest.param(True, marks=pytest.mark.long)]
)
def test_a_profile_is_fetched_before_the_guest_reads(host, is_copied):
    image = Image.of(host.admin.show(host.publish()))
    made = profile.make(image, host.directory / 'qcow2', [(FAR, 4096)])
    if is_copied:  # From a predecessor, whose file had another layout.
        made = profile.Profile('other', made.disk, [])
    host.admin.set(image.id, **{PROFILE: made.encode()})
    wait(lambda: PROFILE in host.site.show(image.id), 120)
    host.start()
    host.wait_offered(image.id)
    host.guest = os.open(host.ask_for_base(image.id), os.O_RDONLY)
    host.cleanup.callback(host.stop_guest)
    wait(lambda: 'download' in host.gate.refused, 180)
    host.gate.refuses.add('range')
    assert host.read().result(120)


def test_a_guest_survives_all_processes_but_its_front(host):
    lazy = host.boot()
    front = lazy.pid('front')
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        os.kill(front, number)
    host.watcher.kill()
    host.watcher.wait()
    assert host.read(4 * MIB).result(120)
    host.start()
    for program in ('qemu-storage-daemon', 'boot.source', 'boot.loader'):
        host.kill(program)
        read = host.waiting_read()
        host.gate.refuses.remove('range')
        assert read.result(120)
    assert lazy.pid('front') == front

    host.kill('boot.front')
    wait(lazy.base.exists, 120)
    assert lazy.base.read_bytes() == host.disk  # As after a hard reboot.
    host.wait_metric('restarts_total{process="front"} 1')


def test_an_outage_blocks_neither_nova_nor_the_end_of_a_guest(host):
    lazy = host.boot('raw')
    reads = [host.waiting_read(), *(host.read() for _ in range(20))]
    host.gate.refused.clear()
    dd = ['dd', f'if={lazy.base}', 'bs=1M', 'skip=5', 'of=/dev/null']
    guest = subprocess.Popen(dd)
    wait(lambda: f' {5 * MIB} ' in lazy.reads.read_text(), 120)
    guest.kill()
    guest.wait(120)
    assert run('touch', '-c', lazy.base).returncode == 0

    # Other users may read a base, as in Nova, and nothing else.
    assert run(*NOBODY, 'head', '-c1', lazy.base).returncode == 0
    assert run(*NOBODY, 'touch', '-c', lazy.base).returncode
    for path in (*host.settings.lock_dir.iterdir(), lazy.reads, lazy.view):
        assert 'denied' in run(*NOBODY, 'head', '-c1', path).stderr

    host.gate.refuses.remove('range')
    assert all(read.result(120) for read in reads)


def test_a_reboot_restores_the_base_without_glance(host):
    lazy = host.boot()
    host.stop()
    host.stop_guest()
    lost = host.lazy(str(uuid.uuid4()))
    lost.link()
    host.gate.refuses = {'metadata', 'range', 'download'}
    with host.conf.open('a') as conf:  # It must not change the format.
        conf.write('[DEFAULT]\nforce_raw_images = false\n')
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(address := str(host.directory / 'notify'))
        systemd.settimeout(120)
        host.start('env', f'NOTIFY_SOCKET={address}')
        assert systemd.recv(100) == b'READY=1'
    assert not lost.is_linked
    host.guest = os.open(lazy.base, os.O_RDONLY)
    pool = host.cleanup.enter_context(ThreadPoolExecutor(1))
    pool.submit(eligibility.check_format, lazy.base, 'raw').result(120)
    read = host.waiting_read()
    assert host.finish().returncode == 0
    assert read.result(120)


@pytest.mark.long
def test_a_read_waits_for_a_cut_link(host):
    lazy = host.boot('raw')
    host.lab.cut('paris', 'rennes')
    read = host.read()
    wait(lambda: 'Guests are waiting' in host.log.read_text(), 180)
    assert not read.done()
    host.lab.heal()
    assert read.result(120)
    host.gate.refuses.clear()
    wait(lambda: lazy.is_complete, 180)  # Without the command finish.


@pytest.mark.long
def test_a_read_waits_for_a_deactivated_image(host):
    image = host.boot('raw').image_id
    actions = f'/v2/images/{image}/actions'
    host.admin.http.post(f'{actions}/deactivate').raise_for_status()
    wait(lambda: host.site.show(image)['status'] == 'deactivated', 120)
    read = host.read()
    assert '403' in host.finish().stderr
    assert not read.done()
    host.admin.http.post(f'{actions}/reactivate').raise_for_status()
    assert read.result(120)


@pytest.mark.long
def test_a_deleted_image_is_reported_and_cleaned_up(host):
    lazy = host.boot('raw')
    host.admin.set(lazy.image_id, protected=False)
    host.admin.delete(lazy.image_id).raise_for_status()
    wait(lambda: not host.site.show(lazy.image_id), 120)
    assert '404' in host.finish().stderr
    # A container's copy of the mount must not keep the front running.
    container = host.cleanup.enter_context(
        subprocess.Popen(
            ['unshare', '-m', 'sh', '-c', 'echo; cat'],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
    )
    container.stdout.readline()
    host.stop_guest()
    lazy.base.unlink()  # As Nova's cache cleaner does.
    wait(lambda: not lazy.directory.exists(), 120)


def test_data_with_a_wrong_hash_is_not_served(host):
    lazy = host.boot('raw')
    host.gate.forged[lazy.image_id] = host.disk[:FAR] + b'wrong'
    assert 'os_hash_value' in host.finish().stderr
    assert not os.path.lexists(lazy.base)
    read = host.read()
    wait(lambda: f' {FAR} ' in lazy.reads.read_text(), 120)
    assert 'os_hash_value' in host.finish().stderr
    host.gate.forged.clear()
    assert host.finish().returncode == 0
    assert read.result(120)


@pytest.mark.long
def test_an_image_with_a_corrupt_cluster_is_left_to_nova(host):
    data = bytearray(host.qcow2(host.disk))
    data[-200_000:-100_000] = b'\xff' * 100_000
    lazy = host.boot('qcow2', bytes(data))
    assert 'cannot convert' in host.finish().stderr
    assert host.read(MIB).result(120)
    host.stop_guest()
    wait(lambda: not lazy.directory.exists(), 120)
    host.stop()
    other = host.publish('raw')
    host.start()
    host.wait_offered(other)
    assert host.ask_for_base(lazy.image_id) is None


@pytest.mark.long
def test_nova_downloads_unsafe_images(host):
    def created(*options, size='8M'):
        path = host.directory / 'created'
        processes.check(
            ['qemu-img', 'create', '-f', 'qcow2', *options, path, size]
        )
        return path.read_bytes()

    good = host.qcow2(host.disk)
    backed = created('-uF', 'raw', '-b', host.conf)
    cases = [
        ('qcow2', backed),
        ('qcow2', created('-o', f'data_file={host.directory}/data')),
        ('qcow2', good[:40] + b'\xff' * 8),  # The offset of the L1 table.
        ('qcow2', b'not a qcow2 file'),
        ('qcow2', host.qcow2(backed)),
        ('raw', backed),
    ]
    if mounts.file_system(host.directory)[1] == 'ext4':
        cases.append(('qcow2', created(size='1P')))
    # Glance may refuse these, so the gate substitutes them.
    images = [host.publish(disk_format) for disk_format, _ in cases]
    host.gate.forged = {i: c[1] for i, c in zip(images, cases, strict=True)}
    host.start()
    for image in images:
        host.wait_offered(image)
        assert host.ask_for_base(image) is None
    wait(lambda: not any(host.settings.state_dir.iterdir()), 120)
    assert 'setup_timeout' not in host.log.read_text()


def test_a_failed_setup_is_not_repeated(host):
    host.mount('-t', 'tmpfs', '-o', 'size=2M')
    large, changed, local, unreachable = (
        host.publish('raw', host.disk[n:MIB]) for n in range(4)
    )
    host.start()
    for image in (large, changed, local, unreachable):
        host.wait_offered(image)

    def refused(image, reason):
        return not host.ask_for_base(image) and reason in host.log.read_text()

    assert refused(large, 'too little free space')
    host.admin.set(changed, protected=False)
    wait(lambda: not host.site.show(changed)['protected'], 120)
    assert refused(changed, 'not protected')
    host.site.read(local).raise_for_status()
    wait(lambda: Glance(host.settings.session).site_has(local), 120)
    assert refused(local, 'already at this site')
    host.gate.refuses.add('metadata')
    assert refused(unreachable, 'HTTP 503')
    assert not host.is_offered(large)


@pytest.mark.long
def test_a_full_disk_delays_reads_and_the_download(host):
    filler = host.mount('-t', 'tmpfs', '-o', 'size=40M') / 'filler'
    lazy = host.boot()
    run('dd', 'if=/dev/zero', f'of={filler}', 'bs=4k')
    read = host.read()
    host.gate.refuses.clear()
    assert run(*host.command('finish', '--timeout', '3')).returncode == 1
    assert not read.done()
    filler.unlink()
    assert read.result(120)
    assert host.finish().returncode == 0
    assert lazy.base.read_bytes() == host.disk


@pytest.mark.long
def test_nova_does_not_wait_for_a_stopped_service(host):
    with host.conf.open('a') as conf:
        conf.write('setup_timeout = 4\n')
    image = host.publish('raw')

    def is_offered():
        if not host.watcher or host.watcher.poll():  # A pause has killed it.
            host.start()
        return host.is_offered(image)

    wait(is_offered, 120)
    host.watcher.send_signal(signal.SIGSTOP)
    assert host.ask_for_base(image) is None
    assert host.watcher.wait(120) == -signal.SIGKILL


@pytest.mark.long
def test_the_service_runs_as_an_unprivileged_user(host):
    instances = host.mount('-t', 'tmpfs', '-o', 'uid=65534,mode=755')
    assert 'as the owner' in run(*host.command('serve')).stderr
    os.chown(host.directory, 65534, 65534)
    # A mount namespace keeps the changes from the rest of the machine.
    conf, device = instances / 'fuse.conf', instances / 'fuse'
    conf.touch()
    processes.check(['mknod', '-m', '666', device, 'c', '10', '229'])
    script = f'mount -B {conf} /etc/fuse.conf; mount -B {device} /dev/fuse'
    prefix = 'unshare', '-m', 'sh', '-ec', f'{script}; exec "$@"', '-', *NOBODY
    # The test environment may be in a private directory of root.
    prefix += '--inh-caps=+dac_read_search', '--ambient-caps=+dac_read_search'
    assert 'user_allow_other' in run(*prefix, *host.command('status')).stderr
    conf.write_text('user_allow_other\n')
    lazy = host.lazy(host.publish())
    host.start(*prefix)
    host.wait_offered(lazy.image_id)
    host.ask_for_base(lazy.image_id)
    inside = 'nsenter', '-m', '-t', str(host.watcher.pid)
    for program in ('qemu-storage-daemon', 'boot.loader', 'boot.front'):
        host.kill(program)
        wait(lambda: not run(*inside, 'test', '-e', lazy.base).returncode, 120)
        assert run(*inside, 'cat', lazy.base).stdout == host.disk.decode()
    assert run(*inside, 'touch', '-c', lazy.base).returncode == 0
    assert host.finish().returncode == 0
    wait(lambda: not lazy.directory.exists(), 120)
