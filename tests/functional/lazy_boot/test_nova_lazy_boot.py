# SPDX-License-Identifier: Apache-2.0
"""Lazy boot with an unmodified nova-compute, libvirt and emulated guests.

Images are uploaded at paris, and the compute host is at rennes. The link is so
slow that an image needs minutes, until a test calls ``Cloud.limit(FAST)``.
"""

import os
import re
import shutil
import signal
import struct
import tempfile
from pathlib import Path
from xmlrpc.client import Fault

import pytest
from geolab import compute, guest

from glance_geo_boot.glance import MARK, PROFILE
from tests.support.nova.nova_host import PYTHON, run_nova
from tests.support.sites.labs import Client, processes, serve

# The size of the guest's disk in bytes.
SIZE = 64 << 20
# The distance in bytes between the guest's reads.
STEP = 4 << 20
OFFSETS = range(SIZE - STEP, 0, -STEP)
"""The offsets that the guest reads, from the end of the disk to its start."""
# A bandwidth limit at which the boot ends before the download.
SLOW = '300K'
FAST = '1000M'
PROGRAMS = 'fusermount3', 'qemu-storage-daemon', 'libvirtd', 'as', 'objcopy'

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.long,
    pytest.mark.skipif(not PYTHON.exists(), reason='needs "tox -e nova"'),
    pytest.mark.skipif(bool(guest.missing()), reason=str(guest.missing())),
    pytest.mark.skipif(
        os.geteuid() != 0
        or not os.path.exists('/dev/fuse')
        or not all(map(shutil.which, PROGRAMS)),
        reason='needs root, /dev/fuse, fuse3, libvirt-daemon-system, binutils',
    ),
]


def until(condition):
    processes.wait_for(condition, 'the condition', 600, interval=0.5)


def same_disk(first, second):
    """Return True if two image files have the same content for a guest."""
    result = processes.run(['qemu-img', 'compare', '-U', first, second])
    assert result.returncode in (0, 1), result.stderr
    return result.returncode == 0


class Cloud:
    """The sites, the compute host and its Nova."""

    def __init__(self, lab, host, nova):
        self.lab, self.host, self.nova = lab, host, nova
        self.paris = Client(lab, 'paris', 'root:demo:admin')
        self.rennes = Client(lab, 'rennes')

    def limit(self, rate):
        """Limit the link to a rate in bytes per second."""
        with open(self.lab.directory / 'rennes/etc/glance-api.conf', 'a') as f:
            f.write(f'\n[glance_geo]\ntransfer_rate = {rate}\n')
        os.kill(self.lab.main_pid('rennes', 'agent'), signal.SIGHUP)

    def traffic(self):
        return sum(self.lab.bytes().values())

    def offer(self, path):
        """Upload a file, whose suffix is its format; return the image ID."""
        image = self.paris.create(
            data=path.read_bytes(),
            disk_format=path.suffix[1:],
            **compute.OFFERED,
        )
        self.host.wait_offered(image)
        return image

    def state(self, server):
        """Wait until Nova has no task for a server, and return its state."""
        until(lambda: self.nova.state(server) in ('active', 'error'))
        return self.nova.state(server)

    def delete(self, server):
        self.nova.delete(server)
        until(lambda: server not in self.nova.servers())

    def delete_servers(self):
        for server in self.nova.servers():
            self.delete(server)

    def wait_removed(self, image):
        """Wait until the mounts and processes of a lazy base have ended."""
        until(lambda: not self.host.lazy(image).directory.exists())


class Disk:
    """An offered image with the boot sector and incompressible data.

    :ivar raw: the content, as a raw file
    """

    def __init__(self, cloud, raw, disk_format):
        self._cloud, self.raw = cloud, raw
        upload = raw.with_name(f'upload.{disk_format}')
        processes.check(
            ['qemu-img', 'convert', '-O', disk_format, raw, upload]
        )
        self._size, self._traffic = upload.stat().st_size, cloud.traffic()
        self.image = cloud.offer(upload)
        self.lazy = cloud.host.lazy(self.image)

    def label(self, number):
        """Return the text that the guest must print for one of its reads."""
        with open(self.raw, 'rb') as file:
            return os.pread(file.fileno(), 32, OFFSETS[number] + 1)

    def written(self):
        """Return a raw file with the disk as the guest has changed it."""
        path = Path(shutil.copy(self.raw, self.raw.with_name('written.raw')))
        with open(path, 'r+b') as file:
            file.write(file.read(512))
        return path

    def assert_lazy(self):
        """Check that a part of the image has still not crossed the link."""
        assert self.lazy.is_linked
        assert self._cloud.traffic() - self._traffic < self._size

    def finish(self):
        """Let the image arrive, and check the base that replaces the link."""
        self.assert_lazy()
        self._cloud.limit(FAST)
        until(lambda: self.lazy.is_complete)
        assert self.lazy.base.read_bytes() == self.raw.read_bytes()


class Server:
    """A new server, which Nova has started."""

    def __init__(self, cloud, disk):
        self._cloud, self._disk = cloud, disk
        self.id = cloud.nova.create(disk.image)
        assert cloud.state(self.id) == 'active'
        self.directory = cloud.host.directory / 'instances' / self.id
        self.console = self.directory / 'console.log'

    def labels(self):
        return re.findall(rb'<(\w+)>', self.console.read_bytes())

    def assert_read(self, count):
        """Wait for the guest's first reads, and check their data."""
        until(lambda: len(self.labels()) >= count)
        assert self.labels() == [*map(self._disk.label, range(count))]

    def read_next(self):
        count = len(self.labels())
        self._cloud.nova.press_key(self.id)
        self.assert_read(count + 1)

    def hard_reboot(self):
        self.console.write_bytes(b'')
        self._cloud.nova.hard_reboot(self.id)
        assert self._cloud.state(self.id) == 'active'
        self.assert_read(1)


def boot(cloud, disk):
    """Return a server that has read the end of an image before its arrival."""
    server = Server(cloud, disk)
    server.assert_read(1)
    disk.assert_lazy()
    return server


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    # An edge site may not publish the boot profile of another site's image.
    sites = 'paris', 'rennes'
    yield from serve(tmp_path_factory.mktemp('lab'), sites, cores=sites)


@pytest.fixture(scope='module')
def deployment(lab):
    glance = lab.sites['rennes']['endpoint']
    # QEMU's user cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        with run_nova(compute.ComputeHost(directory, glance), glance) as nova:
            yield directory, nova


@pytest.fixture
def cloud(request, lab, deployment):
    directory, nova = deployment
    host = compute.ComputeHost(
        directory,
        lab.sites['rennes']['endpoint'],
        getattr(request, 'param', 'boot:empty:member'),
        ['[glance_geo_boot]', 'refresh_interval = 1'],
    )
    cloud = Cloud(lab, host, nova)
    cloud.limit(SLOW)
    host.log.write_text('')
    host.start()
    yield cloud
    lab.heal()
    cloud.limit(FAST)
    try:
        cloud.delete_servers()
    finally:
        host.stop()
        for log in (host.log, host.directory / 'nova/nova.log'):
            print(log.read_text()[-10_000:])  # Shown after a failure.
    for path in host.settings.base_dir.iterdir():
        path.unlink()
    assert 'Traceback' not in host.log.read_text()


@pytest.fixture
def disk(request, cloud, tmp_path, rng):
    source, raw = Path(__file__).with_name('boot_sector.s'), tmp_path / 'raw'
    first, step = OFFSETS[0] // 512, STEP // 512
    symbols = f'--defsym=FIRST={first}', f'--defsym=STEP={step}'
    processes.check(['as', '--32', *symbols, '-o', raw, source])
    processes.check(['objcopy', '-O', 'binary', '-j', '.text', raw])
    with open(raw, 'r+b') as file:
        os.pwrite(file.fileno(), rng.randbytes(SIZE - 512), 512)
        for offset in OFFSETS:
            label = b'<%032x>' % rng.getrandbits(128)
            os.pwrite(file.fileno(), label, offset)
    return Disk(cloud, raw, getattr(request, 'param', 'qcow2'))


@pytest.mark.parametrize('disk', ['qcow2', 'raw'], indirect=True)
def test_two_guests_share_a_base_that_ends_in_an_ordinary_file(cloud, disk):
    servers = boot(cloud, disk), boot(cloud, disk)
    servers[1].read_next()
    disk.finish()
    cloud.lab.isolate('paris')
    for server in servers:
        server.read_next()
    cloud.delete_servers()
    cloud.wait_removed(disk.image)


@pytest.mark.parametrize('cloud', ['root:demo:admin'], indirect=True)
def test_linux_reaches_its_login_prompt_before_the_image(cloud, tmp_path, rng):
    raw = tmp_path / 'raw'
    raw.write_bytes(guest.image('raw').read_bytes() + rng.randbytes(2 * SIZE))
    disk = Disk(cloud, raw, 'qcow2')
    console = Server(cloud, disk).console
    until(lambda: guest.PROMPT.encode() in console.read_bytes())
    disk.finish()
    until(lambda: PROFILE in cloud.paris.show(disk.image))


def test_a_snapshot_waits_for_the_whole_image(cloud, disk, tmp_path):
    cloud.paris.set(disk.image, **{PROFILE: 'a wrong profile'})
    until(lambda: PROFILE in cloud.rennes.show(disk.image))
    server = boot(cloud, disk)
    snapshot = cloud.nova.snapshot(server.id)
    # Nova creates the delta, and then the file that it uploads.
    work = server.directory.with_name('snapshots')
    until(lambda: len([*work.glob('*/*')]) == 2)
    disk.finish()
    assert cloud.state(server.id) == 'active'
    (path := tmp_path / 'snapshot').write_bytes(
        cloud.rennes.read(snapshot).content
    )
    assert same_disk(path, disk.written())
    assert not {MARK, PROFILE} & {*cloud.rennes.show(snapshot)}
    server.read_next()


def test_a_hard_reboot_works_before_and_after_completion(cloud, disk):
    server = boot(cloud, disk)
    server.hard_reboot()
    server.read_next()
    disk.finish()
    server.hard_reboot()
    cloud.wait_removed(disk.image)
    server.read_next()


def test_the_cache_cleaner_removes_only_an_unused_lazy_base(cloud, disk):
    server = boot(cloud, disk)
    cloud.nova.clean_cache()
    server.read_next()
    cloud.delete_servers()
    disk.assert_lazy()
    cloud.nova.clean_cache()
    assert not os.path.lexists(disk.lazy.base)
    cloud.wait_removed(disk.image)
    cloud.host.wait_offered(disk.image)
    boot(cloud, disk)
    disk.finish()


def test_p5_guests_wait_while_the_link_is_cut(cloud, disk):
    servers = kept, deleted = boot(cloud, disk), boot(cloud, disk)
    cloud.lab.isolate('paris')
    for server in servers:
        cloud.nova.press_key(server.id)
    until(lambda: 'Guests are waiting' in cloud.host.log.read_text())
    cloud.delete(deleted.id)  # Its QEMU is blocked in a read.
    kept.assert_read(1)
    cloud.lab.heal()
    kept.assert_read(2)
    disk.finish()


def test_a_killed_watcher_stops_neither_guests_nor_nova(cloud, disk, tmp_path):
    server = boot(cloud, disk)
    (small := tmp_path / 'small.raw').write_bytes(bytes(1 << 20))
    other = cloud.offer(small)
    cloud.host.watcher.kill()
    cloud.host.watcher.wait()
    server.read_next()
    assert cloud.state(cloud.nova.create(other)) == 'active'
    assert cloud.host.lazy(other).is_complete
    cloud.host.start()
    disk.finish()
    server.read_next()
    cloud.delete_servers()
    cloud.wait_removed(disk.image)


def test_a_hard_reboot_recovers_from_a_killed_front(cloud, disk):
    server = boot(cloud, disk)
    for pid in processes.running(cloud.host.directory):
        if str(disk.lazy.front) in Path(f'/proc/{pid}/cmdline').read_text():
            os.kill(pid, signal.SIGKILL)
    cloud.nova.press_key(server.id)
    until(lambda: server.labels()[1:])
    assert server.labels()[1:] == [b'error']
    until(lambda: os.path.exists(disk.lazy.base))
    server.hard_reboot()
    server.read_next()
    disk.finish()


def test_a_guest_waits_while_its_image_is_deactivated(cloud, disk):
    server, actions = boot(cloud, disk), f'/v2/images/{disk.image}/actions'
    cloud.paris.http.post(f'{actions}/deactivate').raise_for_status()
    until(lambda: cloud.rennes.show(disk.image)['status'] == 'deactivated')
    with pytest.raises(Fault, match='ImageNotActive'):
        cloud.nova.create(disk.image)
    cloud.nova.press_key(server.id)
    until(lambda: 'Guests are waiting' in cloud.host.log.read_text())
    server.assert_read(1)
    cloud.paris.http.post(f'{actions}/reactivate').raise_for_status()
    server.assert_read(2)
    disk.finish()


@pytest.mark.parametrize('defect', ['L1 table', 'nested backing file'])
def test_a_malformed_qcow2_never_becomes_a_base(cloud, tmp_path, defect):
    """Both files pass the safety check of Glance's upload."""
    path, inner = tmp_path / 'malformed.qcow2', tmp_path / 'inner'
    create = ['qemu-img', 'create', '-f', 'qcow2']
    if defect == 'L1 table':
        processes.check([*create, path, '8M'])
        with open(path, 'r+b') as file:
            os.pwrite(file.fileno(), struct.pack('>Q', 1), 40)  # Its offset
    else:  # As a base, the decoded disk would expose the host's credentials.
        processes.check([*create, '-Fraw', '-b', cloud.host.conf, inner, '8M'])
        os.truncate(inner, 8 << 20)
        processes.check(
            ['qemu-img', 'convert', '-fraw', '-Oqcow2', inner, path]
        )
    image = cloud.offer(path)
    assert cloud.state(cloud.nova.create(image)) == 'error'
    assert f'Nova downloads image {image}' in cloud.host.log.read_text()
    assert not os.path.lexists(cloud.host.lazy(image).base)
    cloud.wait_removed(image)


def test_an_overlay_reads_the_same_on_a_base_from_nova(cloud, disk):
    """As after a migration to a host without the service."""
    server = boot(cloud, disk)
    cloud.host.stop()
    disk.assert_lazy()  # The link dangles.
    cloud.limit(FAST)
    server.hard_reboot()
    assert disk.lazy.is_complete
    server.read_next()
    assert same_disk(server.directory / 'disk', disk.written())
