# SPDX-License-Identifier: Apache-2.0
"""P2: the scrubber finds disk corruption before the data is needed."""

import pytest

from glance_geo.replication.replicas import maintenance
from glance_geo.replication.replicas.maintenance import BackgroundScrubber
from glance_geo.store.chunks import packs, scrub
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support.image_data import chunks
from tests.support.image_data.chunks import IMAGE, OTHER, data_of, put
from tests.support.image_data.packs import flip

store = chunks.store  # a fixture
ALL = 1 << 40


@pytest.fixture
def two(store):
    """A store with two images in separate packs."""
    put(store, data_of(900_000, 1, False))
    store.open_packs.close()
    put(store, data_of(900_000, 2, False), OTHER)
    assert len(store.pack_files()) == 2
    return store


def damaged(store):
    return len(store.damaged.all())


def first_chunks(store):
    """Yield each pack file with its first large entry."""
    for path in store.pack_files():
        yield (
            path,
            next(
                candidate
                for candidate in packs.entries(path)
                if candidate.stored > 99
            ),
        )


def test_p2_damage_is_found_and_quarantined(two):
    assert not two.scrub(ALL).damaged
    for path, entry in first_chunks(two):
        flip(path, entry.offset + 20)
    # A pass has just finished, and the next one is due in a week.
    assert two.scrub(ALL).is_over and not damaged(two)
    two._scrub = None
    two.index.set_meta('scrub', None)
    done = two.scrub(ALL)
    assert done.damaged == damaged(two) == 2
    assert done.is_over and done.ended


def test_p2_scrub_resumes_after_a_restart(two, monkeypatch):
    monkeypatch.setattr(scrub, '_CHECKPOINT_SECONDS', 0)
    monkeypatch.setattr(scrub, '_BATCH', 2)
    first = two.scrub(1)
    assert 0 < first.bytes < two.index.totals()[2] and not first.is_over
    again = ChunkStore(two.path)
    assert again.scrub(0) == first
    while not (done := again.scrub(1)).is_over:
        assert done.bytes > first.bytes
    again.close()
    # Every chunk was read exactly once.
    assert done.bytes == two.index.totals()[2]


def test_p2_chunks_behind_damaged_headers_are_scrubbed(two):
    path, entry = next(first_chunks(two))
    flip(path, entry.offset - packs.HEADER_BYTES + 5)
    flip(path, entry.offset + 20)
    assert two.scrub(ALL).damaged == damaged(two) == 1


@pytest.mark.parametrize('noted', ['x', [1], {'pack': 'x'}, {'bits': 1}, 7])
def test_damaged_checkpoint_restarts_the_scrub(two, noted):
    two.index.set_meta('scrub', noted)
    assert two.scrub(ALL).bytes == two.index.totals()[2]


def test_a_pack_that_is_compacted_meanwhile_is_no_damage(two, monkeypatch):
    monkeypatch.setattr(scrub, '_BATCH', 2)
    two.scrub(1)
    two.refs.drop(IMAGE, two.refs.all(IMAGE)[0].manifest, '0' * 16)
    two.collect()
    two.compact()
    assert two.scrub(ALL).is_over
    assert not damaged(two)


def test_p2_damage_is_reported_and_the_rate_limit_is_kept(
    two, runtime, simulation, monkeypatch
):
    monkeypatch.setattr(maintenance, '_SCRUB_STEP_BYTES', 1)
    path, entry = next(first_chunks(two))
    flip(path, entry.offset + 20)
    notifications = []
    repair = runtime.task('repair', lambda: notifications.append(damaged(two)))
    repair.start()
    simulation.run(1)
    notifications.clear()
    background = BackgroundScrubber(runtime, two, 4_000_000, repair)
    assert background.status() is None
    # A pack has some 900 kB.
    assert 0.2 < background._run() < 0.3
    (task,) = background.tasks
    task.start()
    simulation.run(60)
    assert background.status().finished
    assert notifications == [1]
    assert background.status().damaged_chunks == 1
    assert not BackgroundScrubber(runtime, two, 0, repair).tasks
