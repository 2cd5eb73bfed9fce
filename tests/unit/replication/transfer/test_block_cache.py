# SPDX-License-Identifier: Apache-2.0
"""The cache of encoded blocks is bounded, and may be lost at any time."""

import shutil
from pathlib import Path

import pytest

from glance_geo.core.transfer.blocks import ImageData
from glance_geo.replication.transfer.block_cache import BlockCache
from tests.support.image_data import chunks

store = chunks.store  # a fixture

BLOCK = bytes(100_000)
LIMIT = 350_000
FIRST = ImageData('a', bytes(32)), None
SECOND = ImageData('b', bytes(32)), None
THIRD = ImageData('c', bytes(32)), None
FOURTH = ImageData('d', bytes(32)), None


@pytest.fixture
def cache(store):
    return BlockCache(store, LIMIT)


def files(store):
    return [p for p in Path(store.cache_directory).rglob('*') if p.is_file()]


def test_the_least_recently_used_image_is_evicted(store, cache):
    assert all(cache.put(key, 1, BLOCK) for key in (FIRST, SECOND, THIRD))
    assert cache.get(FIRST, 1) == BLOCK
    assert cache.put(FOURTH, 1, BLOCK)
    assert cache.get(SECOND, 1) is None and cache.get(FIRST, 1) == BLOCK
    assert len(files(store)) == 3


def test_an_image_that_exceeds_the_limit_keeps_its_first_blocks(cache):
    results = [cache.put(FIRST, number, BLOCK) for number in range(5)]
    assert results == [True, True, True, False, False]
    assert sorted(cache.numbers(FIRST)) == [0, 1, 2]


def test_blocks_and_the_limit_survive_a_restart(store, cache):
    assert all(cache.put(key, 1, BLOCK) for key in (FIRST, SECOND, THIRD))
    restarted = BlockCache(store, LIMIT)
    assert restarted.get(FIRST, 1) == BLOCK
    assert restarted.put(FOURTH, 1, BLOCK) and len(files(store)) == 3
    BlockCache(store, 0).trim()
    assert not files(store)


def test_the_cache_yields_to_image_data(store, cache, rng):
    store.limit = 1_000_000
    assert cache.put(FIRST, 1, BLOCK)
    chunks.put(store, rng.randbytes(800_000))
    cache.trim()
    assert not files(store) and not cache.put(FIRST, 1, BLOCK)


@pytest.mark.parametrize(
    'damage',
    [
        pytest.param(Path.unlink, id='deleted'),
        pytest.param(lambda p: shutil.rmtree(p.parents[1]), id='all deleted'),
        pytest.param(lambda p: p.write_bytes(b''), id='empty'),
        pytest.param(lambda p: p.write_bytes(p.read_bytes()[:-1]), id='short'),
    ],
)
def test_p2_a_damaged_block_is_a_miss(store, cache, damage):
    cache.put(FIRST, 1, BLOCK)
    damage(*files(store))
    assert cache.get(FIRST, 1) is None and not cache.numbers(FIRST)
    assert cache.put(FIRST, 1, BLOCK) and cache.get(FIRST, 1) == BLOCK


def test_an_unusable_directory_is_no_error(store):
    Path(store.cache_directory).write_text('not a directory')
    cache = BlockCache(store, LIMIT)
    assert not cache.put(FIRST, 1, BLOCK) and cache.get(FIRST, 1) is None
    cache.remove_obsolete()


def test_p7_blocks_belong_to_one_image_and_base(cache):
    cache.put(FIRST, 1, BLOCK)
    assert cache.get(SECOND, 1) is None
    assert cache.get((FIRST[0], SECOND[0]), 1) is None
