# SPDX-License-Identifier: Apache-2.0
"""The inputs of ``tools/bench boot``: a Debian disk, and one recorded boot."""

import json
import shutil
import struct
import subprocess
import tempfile
from pathlib import Path

from benchlib import Unavailable, storeinputs
from glance_geo_boot import record

_FIRST_STAGE = Path('/usr/lib/grub/i386-pc/boot.img')
# Bytes per sector.
_SECTOR = 512
# The first sector of the partition. GRUB is stored before it.
_START = 2048
_MENU = """\
set root=(hd0,msdos1)
linux /vmlinuz root=/dev/vda1 console=ttyS0 quiet no_timer_check \
cryptomgr.notests
initrd /initrd.img
boot
"""
_GRUB = (
    'grub-mkimage -O i386-pc -p / -c menu -o core '
    'biosdisk part_msdos ext2 linux boot'
)


def make(directory: Path) -> tuple[Path, list[list[int]]]:
    """Return a compressed qcow2 file, and the (offset, length) of each read
    from power-on to the login prompt. Both are kept in ``directory``.

    :raises Unavailable: a program is missing, or the guest does not boot
    """
    image, trace = directory / 'boot.qcow2', directory / 'boot.json'
    if not trace.exists():
        if not (_FIRST_STAGE.exists() and shutil.which('qemu-system-x86_64')):
            raise Unavailable('apt-get install grub-pc-bin qemu-system-x86')
        [root] = storeinputs.make(directory, ['bookworm-cloud'])
        with tempfile.TemporaryDirectory(dir=directory) as name:
            work = Path(name)
            _make_bootable(root, work)
            convert = 'qemu-img convert -c -f raw -O qcow2 disk'
            subprocess.run([*convert.split(), image], cwd=work, check=True)
        reads, has_prompt = record.boot(image, 'qcow2', 1800, ['-m', '1024'])
        if not has_prompt:
            raise Unavailable('Debian did not reach its login prompt')
        trace.write_text(json.dumps(reads))
    return image, json.loads(trace.read_text())


def _make_bootable(root: Path, work: Path) -> None:
    """Write ``disk``: a partition table, GRUB and the root file system."""
    (work / 'menu').write_text(_MENU)
    subprocess.run(_GRUB.split(), cwd=work, check=True)
    sectors = root.stat().st_size // _SECTOR
    table = struct.pack('<6xB3xB3xII48xH', 0x80, 0x83, _START, sectors, 0xAA55)
    with open(work / 'disk', 'wb') as disk, open(root, 'rb') as source:
        disk.write(_FIRST_STAGE.read_bytes()[:440] + table)
        disk.write((work / 'core').read_bytes())
        disk.seek(_START * _SECTOR)
        shutil.copyfileobj(source, disk)
