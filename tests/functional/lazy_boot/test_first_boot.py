# SPDX-License-Identifier: Apache-2.0
"""The first lazy boot of an image publishes a profile for later boots."""

import os

import pytest
from geolab import compute, processes

from glance_geo_boot.glance import PROFILE
from glance_geo_boot.profile import Profile
from tests.support.harness.requirements import needs_fuse
from tests.support.sites.labs import Client, serve, wait

pytestmark = [pytest.mark.real_servers, needs_fuse('qemu-storage-daemon')]
MIB = 1024 * 1024
BOOT = [(12 * MIB, 2 * MIB), (6 * MIB, MIB)]


@pytest.fixture
def lab(tmp_path):
    # Only a core site may change a protected image of another site.
    yield from serve(tmp_path / 'lab', ('paris', 'rennes'), cores=['rennes'])


@pytest.fixture
def host(lab, tmp_path):
    host = compute.ComputeHost(tmp_path / 'h', lab.sites['rennes']['endpoint'])
    yield host
    host.stop()
    print(host.log.read_text())


@pytest.mark.long
def test_a_first_boot_publishes_a_profile_unless_one_exists(lab, host, rng):
    admin, site = (
        Client(lab, 'paris', 'root:demo:admin'),
        Client(lab, 'rennes'),
    )
    raw, packed = host.directory / 'raw', host.directory / 'qcow2'
    raw.write_bytes(disk := rng.randbytes(16 * MIB))
    processes.check(['qemu-img', 'convert', '-O', 'qcow2', raw, packed])
    images = new, recorded = [
        admin.create(data=data, disk_format=kind, **compute.OFFERED)
        for kind, data in (('qcow2', packed.read_bytes()), ('raw', disk))
    ]
    for image in images:
        site.wait_active(image)
    host.start()
    guests = []
    for image in images:
        host.wait_offered(image)
        guests.append(os.open(host.ask_for_base(image), os.O_RDONLY))
        if image == recorded:  # An operator is faster than the guest.
            Client(lab, 'rennes', 'root:demo:admin').set(
                image, **{PROFILE: 'x'}
            )
        for offset, length in BOOT:
            data = os.pread(guests[-1], length, offset)
            assert data == disk[offset : offset + length]
    for image in images:
        wait(lambda i=image: not host.lazy(i).is_running('loader'), 300)
    for guest in guests:
        os.close(guest)

    assert site.show(recorded)[PROFILE] == 'x'
    made = Profile.decode(wait(lambda: admin.show(new).get(PROFILE), 120))
    assert made.hash_value == admin.show(new)['os_hash_value']
    file = packed.read_bytes()
    prefetched = b''.join(file[start:][:size] for start, size in made.file)
    assert len(prefetched) < 4 * MIB  # The source's read-ahead is left out.
    for offset, length in BOOT:
        for start in range(offset, offset + length, 65536):
            assert disk[start : start + 4096] in prefetched
