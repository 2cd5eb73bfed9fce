# SPDX-License-Identifier: Apache-2.0
"""``glance-geo-boot record``, with QEMU and a real site, and without Nova."""

import os
import shutil
import struct
import subprocess
import sys
import tempfile

import pytest
from geolab import compute, processes

from glance_geo_boot import record
from glance_geo_boot.glance import PROFILE
from glance_geo_boot.profile import HEADER, Profile
from tests.support.sites.labs import serve

pytestmark = [
    pytest.mark.real_servers,
    pytest.mark.skipif(
        not os.access('/dev/fuse', os.W_OK)
        or not all(map(shutil.which, ('fusermount3', 'qemu-system-x86_64'))),
        reason='needs /dev/fuse, fuse3 and qemu-system-x86',
    ),
]
# The offset in bytes of the range that the guest reads.
START = 2 << 20
LENGTH = 1 << 20
# A boot sector is a far quicker guest than Linux.
CODE = bytes.fromhex(
    '31c0 8ed8 b92000'  # Repeat 32 times:
    'be407c b442 cd13'  # let the BIOS read the sectors described at 0x40,
    '668306487c40 e2f1'  # and advance by 32 KiB.
    'baf803 be507c b90600 f36e'  # Send the text at 0x50 to the serial port.
    'f4 ebfd'  # Halt.
)


def disk(rng, text=b'login:', gap=0):
    """Return a guest that reads LENGTH bytes at START, and prints a text."""
    request = struct.pack('<HHHHQ', 16, 64, 0, 0x1000, START // 512)
    table = struct.pack('<B3xB3xII48xH', 0x80, 0x83, 2048, 2048, 0xAA55)
    sector = (CODE.ljust(0x40) + request + text).ljust(446) + table
    return sector + bytes(gap) + rng.randbytes((4 << 20) - 512 - gap)


def qcow2(directory, data):
    (directory / 'raw').write_bytes(data)
    command = ['qemu-img', 'convert', '-O', 'qcow2', 'raw', 'qcow2']
    subprocess.run(command, cwd=directory, check=True)
    return (directory / 'qcow2').read_bytes()


@pytest.fixture(scope='module')
def lab(tmp_path_factory):
    yield from serve(tmp_path_factory.mktemp('lab'), ('paris',))


@pytest.fixture
def run(lab, tmp_path):
    """Run the command with OS_* variables; check that it leaves no file."""
    (scratch := tmp_path / 'a,b c').mkdir()

    def run(*arguments, **variables):
        program = sys.executable, '-m', 'glance_geo_boot.cli', 'record'
        argv, environment = lab.command('paris', [*program, *arguments])
        environment |= {'TMPDIR': str(scratch), **variables}
        done = processes.run(argv, {k: v for k, v in environment.items() if v})
        assert not [*scratch.iterdir()] and 'Traceback' not in done.stderr
        return done

    return run


def test_a_boot_is_recorded_and_its_successor_derived(
    admin, run, tmp_path, rng
):
    old = admin.create('os:1 & more', disk(rng), os_hidden=True)
    done = run('os:1 & more')
    assert done.returncode == 0, done.stderr
    assert 'does not boot lazily yet: geo_lazy_boot' in done.stderr
    recorded = Profile.decode(admin.show(old)[PROFILE])
    assert recorded.disk == recorded.file == [HEADER, (START, LENGTH)]

    # The file omits the zeros, so the guest's data is at other offsets.
    data = disk(rng, gap=START - 512)
    file = qcow2(tmp_path, data)
    new = admin.create('2', file, disk_format='qcow2', **compute.OFFERED)
    host = compute.ComputeHost(tmp_path, admin.http.base_url)
    done = run(new, '--from', old, '--config-file', str(host.conf))
    assert (done.returncode, done.stderr) == (0, '')
    derived = Profile.decode(value := admin.show(new)[PROFILE])
    fetched = b''.join(file[start:][:size] for start, size in derived.file)
    assert data[START:][:LENGTH] in fetched
    assert data[START + LENGTH :][:4096] not in fetched

    admin.set(new, **{PROFILE: 'stale'})
    assert run(new).returncode == 0
    assert admin.show(new)[PROFILE] == value


def test_a_failure_is_explained_and_publishes_nothing(
    admin, run, tmp_path, rng
):
    def fails(message, *arguments, **variables):
        done = run(*arguments, **variables)
        assert done.returncode == 1 and message in done.stderr, done.stderr

    good, blank = (admin.create('twin', d) for d in (disk(rng), bytes(4096)))
    unsafe = admin.create('not raw', qcow2(tmp_path, disk(rng)))
    fails('the content is qcow2, not raw', unsafe)
    fails('loaded no kernel', blank, '--timeout', '0.5')
    fails('no profile to derive from', good, '--from', blank)
    fails('ambiguous; use an ID', 'twin')
    fails('no image has the name', 'absent')
    fails('no credentials', good, OS_AUTH_TYPE='')
    admin.set(good, visibility='public')
    user = {'OS_AUTH_TYPE': 'admin_token', 'OS_TOKEN': 'bob:other:member'}
    fails('may not change', good, **user)
    assert not any(PROFILE in admin.show(i) for i in (good, blank, unsafe))


def test_a_guest_without_a_prompt_is_stopped_and_changes_nothing(
    tmp_path, rng, monkeypatch
):
    (file := tmp_path / 'disk').write_bytes(data := disk(rng, b'hello!'))
    monkeypatch.setattr(tempfile, 'tempdir', str(tmp_path))

    def clock():  # One second for each read in QEMU's trace
        return sum(f.read_text().count('\n') for f in tmp_path.glob('tmp*'))

    reads, has_prompt = record.boot(file, 'raw', 33, [], clock)
    assert not has_prompt and file.read_bytes() == data
    assert reads[-1] == (START + LENGTH - 32768, 32768)
