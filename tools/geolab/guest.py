# SPDX-License-Identifier: Apache-2.0
"""A small Linux guest, built from this machine's Debian packages.

The guest boots by BIOS from a virtio disk, and prints ``login:`` on its first
serial port. ``root`` has no password. The boot reads a third of the disk's
data, and does not read the files in ``/srv``. Building it needs no root.
"""

import fcntl
import hashlib
import os
import platform
import re
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

PROMPT = 'login:'
_CACHE = Path(__file__).resolve().parents[2] / '.cache/guest'
_GRUB = Path('/usr/lib/grub/i386-pc')
_PATH = os.pathsep.join((os.environ['PATH'], '/usr/sbin'))
_PROGRAMS = {
    'grub-mkimage': 'grub-common',
    'mke2fs': 'e2fsprogs',
    'qemu-img': 'qemu-utils',
    'qemu-system-x86_64': 'qemu-system-x86',
}
# Bytes per sector.
_SECTOR = 512
# The offset of the partition in bytes.
_START = 1 << 20
# The size of the disk in bytes.
_SIZE = 64 << 20
# In the order of their dependencies.
_MODULES = (
    'virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev '
    'virtio_pci virtio_blk'
)
# The timer check fails on a busy host, and the self-tests take seconds.
_MENU = """\
set root=(hd0,msdos1)
linux /boot/vmlinuz console=ttyS0 quiet no_timer_check cryptomgr.notests \
mitigations=off nokaslr
initrd /boot/initrd
boot
"""
_INIT = f"""\
#!/bin/busybox sh
for name in {_MODULES}; do insmod /$name.ko; done
mkdir -p /dev /disk
mount -t devtmpfs dev /dev
until mount -t ext4 -o noatime /dev/vda1 /disk; do sleep 1; done
mount -o move /dev /disk/dev
exec switch_root /disk /bin/init
"""
_FILES = {
    'etc/inittab': '::sysinit:/bin/mount -t proc proc /proc\n'
    '::sysinit:/bin/hostname guest\n'
    '::respawn:/bin/getty -L 115200 ttyS0\n',
    'etc/passwd': 'root::0:0:root:/:/bin/sh\n',
    'etc/group': 'root:x:0:\n',
}


class GuestError(Exception):
    """The guest cannot be built. The message says why."""


def missing():
    """Return what this machine lacks to build and run the guest, or None."""
    if platform.machine() != 'x86_64' or not shutil.which('apt-get'):
        return 'the guest needs Debian on x86-64'
    names = [
        package
        for program, package in _PROGRAMS.items()
        if not shutil.which(program, path=_PATH)
    ] + ([] if _GRUB.exists() else ['grub-pc-bin'])
    return f'run: apt-get install {" ".join(names)}' if names else None


def image(disk_format='qcow2'):
    """Return the path of the disk image, which is built on the first call.

    :param disk_format: ``raw`` (64 MiB) or ``qcow2`` (compressed, 40 MiB)
    :raises GuestError: a program is missing, or a download failed
    """
    if problem := missing():
        raise GuestError(problem)
    recipe = hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:12]
    _CACHE.mkdir(parents=True, exist_ok=True)
    with open(_CACHE / 'lock', 'w') as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Test workers share the cache.
        if not (_CACHE / recipe).exists():
            with tempfile.TemporaryDirectory(dir=_CACHE) as work:
                _build(Path(work)).rename(_CACHE / recipe)
    return _CACHE / recipe / f'guest.{disk_format}'


def _run(directory, command, stdin=b''):
    """Run a command whose words contain no spaces, and return its output."""
    result = subprocess.run(
        command.split(),
        cwd=directory,
        input=stdin,
        capture_output=True,
        env={**os.environ, 'PATH': _PATH, 'LC_ALL': 'C'},
    )
    if result.returncode:
        raise GuestError(f'{command}: {result.stderr.decode().strip()}')
    return result.stdout


def _unpack_packages(work):
    """Download the packages to ``root/srv``, and unpack them in ``debs``."""
    needs = _run(work, 'apt-cache search -n ^linux-image-cloud-amd64$')
    if not needs:
        raise GuestError("apt does not know Debian's kernel: apt-get update")
    needs = _run(work, 'apt-cache depends linux-image-cloud-amd64').decode()
    kernel = re.findall(r'Depends: (linux-image-\S+)', needs)[0]
    _run(work / 'root/srv', f'apt-get download {kernel} busybox-static')
    for package in (work / 'root/srv').iterdir():
        _run(work, f'dpkg-deb -x root/srv/{package.name} debs')


def _fill_root(work):
    root, initrd, debs = work / 'root', work / 'initrd', work / 'debs'
    busybox = next(debs.rglob('bin/busybox'))
    shutil.copy(busybox, root / 'bin')
    for name in _run(root, 'bin/busybox --list').decode().split():
        if name != 'busybox':
            (root / 'bin' / name).symlink_to('busybox')
    for name, text in _FILES.items():
        (root / name).write_text(text)
    shutil.copy(next(debs.rglob('vmlinuz-*')), root / 'boot/vmlinuz')

    shutil.copytree(root / 'bin', initrd / 'bin', symlinks=True)
    for name in _MODULES.split():
        # Later kernels compress their modules, or have some built in.
        for module in debs.rglob(f'{name}.ko*'):
            shutil.copy(module, initrd / f'{name}.ko')
    (initrd / 'init').write_text(_INIT)
    (initrd / 'init').chmod(0o755)
    names = _run(initrd, 'find .')
    archive = _run(initrd, 'bin/busybox cpio -o -H newc -R 0:0', names)
    (root / 'boot/initrd').write_bytes(archive)


def _boot_sectors(work):
    """Return a master boot record with one partition, followed by GRUB."""
    (work / 'menu').write_text(_MENU)
    modules = 'biosdisk part_msdos ext2 linux boot'
    # By default, the first stage loads the core image from the next sector.
    _run(work, f'grub-mkimage -O i386-pc -p / -c menu -o core {modules}')
    core = (work / 'core').read_bytes()
    first, count = _START // _SECTOR, (_SIZE - _START) // _SECTOR
    table = struct.pack('<B3xB3xII48x', 0x80, 0x83, first, count)
    code = (_GRUB / 'boot.img').read_bytes()[:440]
    return code + bytes(6) + table + b'\x55\xaa' + core


def _build(work):
    """Return a new directory in ``work`` with the image in both formats."""
    for name in ('bin', 'boot', 'dev', 'etc', 'proc', 'srv'):
        (work / 'root' / name).mkdir(parents=True)
    _unpack_packages(work)
    _fill_root(work)
    (result := work / 'result').mkdir()
    (result / 'guest.raw').write_bytes(_boot_sectors(work))
    _run(
        result,
        f'mke2fs -qF -t ext4 -b 4096 -E offset={_START},nodiscard -d ../root '
        f'guest.raw {(_SIZE - _START) >> 10}k',
    )
    _run(result, 'qemu-img convert -c -f raw -O qcow2 guest.raw guest.qcow2')
    return result
