# SPDX-License-Identifier: Apache-2.0
"""Boot profiles: their format, the prefetch, and what counts as a boot."""

import base64
import tempfile
import zlib

import pytest

from glance_geo_boot import first_boot, profile
from glance_geo_boot.cache import Cache
from glance_geo_boot.front import Front
from glance_geo_boot.glance import Image
from glance_geo_boot.profile import BLOCK, HEADER, Profile

MIB = 1024 * 1024
BOOT = [(0, 512), (20 * MIB, 3 * MIB), (9 * MIB, 4096)]


def plan(value, disk_format='qcow2'):
    return profile.plan(Image('', MIB, disk_format, 'sha512', 'hash', value))


def packed(text):
    return '1:' + base64.b64encode(zlib.compress(text.encode())).decode()


def test_a_long_boot_keeps_its_start_within_the_size_limit(rng):
    extents = [(rng.randrange(2**30) * BLOCK, BLOCK) for _ in range(1500)]
    value = Profile('hash', extents, extents[::-1]).encode()
    assert 15000 < len(value) <= profile.MAX_CHARACTERS
    kept = Profile.decode(value).disk
    assert kept == extents[: len(kept)]


@pytest.mark.parametrize(
    'value',
    [
        *('', '1:', '2:AAAA', '1:\N{SNOWMAN}', '1:' + 'A' * 20000),
        *(
            pytest.param(packed(f'hash\n\n{line}'), id=line[:20])
            for line in (
                *('1', 'x 1', '-1 1', '1 -1', '1 0', '1 1\n', f'{2**70} 1'),
                *(f'0 {2**40}', '9' * 5000 + ' 1', '0 1 ' * 1_000_000),
            )
        ),
    ],
    ids=lambda value: ascii(value[:8]),
)
def test_an_invalid_profile_is_ignored(value):
    assert plan(value) == Profile('hash', [], [HEADER])


def test_only_the_disk_extents_of_another_image_are_used():
    disk, file = [(MIB, BLOCK)], [(2 * MIB, BLOCK)]
    own, other = (Profile(h, disk, file).encode() for h in ('hash', 'other'))
    assert plan(own) == Profile('hash', [], [HEADER, *file])
    assert plan(other) == Profile('hash', disk, [HEADER])
    assert plan(other, 'raw') == Profile('hash', [], [HEADER, *disk])


def test_the_cache_fetches_its_plan_once_and_serves_other_reads(rng):
    data, requests = rng.randbytes(8 * MIB + 5), []

    def fetch(start, stop):
        requests.append((start, stop))
        return data[start:stop]

    extents = [(5 * MIB, BLOCK), (0, BLOCK), (0, BLOCK), (8 * MIB, 9 * MIB)]
    with tempfile.TemporaryFile() as file:
        cache = Cache(len(data), fetch, file, extents)
        cache.prefetch()
        assert cache.read(7, 100) == data[7:107]
        assert requests[0] == (5 * MIB, 5 * MIB + BLOCK)
        assert sorted(requests[1:]) == [(0, BLOCK), (8 * MIB, len(data))]
        assert cache.read(3 * MIB + 1, 9) == data[3 * MIB + 1 :][:9]
        assert cache.read(0, len(data)) == data


def test_the_front_continues_a_read_without_the_view(tmp_path, rng):
    (view := tmp_path / 'view').write_bytes(data := rng.randbytes(100_000))
    front = Front(tmp_path / 'base', view, tmp_path / 'log')
    for offset, length in ((9, 9), (18, 70_000), (99_000, 1000), (5, 7)):
        assert front.read(offset, length) == data[offset : offset + length]
    view.write_bytes(bytes(len(data)))
    assert front.read(12, 500) == data[12:512]


@pytest.mark.parametrize(
    ('reads', 'expected'),
    [
        pytest.param(BOOT, True, id='boot'),
        pytest.param([], False, id='nothing'),
        pytest.param([(0, MIB), (63 * MIB, 512)] * 9, False, id='inspection'),
        pytest.param([*BOOT, (MIB, 62 * MIB)], False, id='snapshot'),
        pytest.param([(0, 9 * MIB)], False, id='cancelled snapshot'),
    ],
)
def test_only_a_boot_is_recorded(reads, expected):
    assert first_boot.is_boot(reads, 64 * MIB) is expected
