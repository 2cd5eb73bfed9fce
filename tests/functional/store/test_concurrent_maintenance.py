# SPDX-License-Identifier: Apache-2.0
"""Backups and store checks do not mistake concurrent work for damage.

Neither takes the store's maintenance lock, so packs can appear and disappear
between any two of their steps.
"""

import itertools

import pytest

from glance_geo.store.chunks import check, compact, consistency, gc, packs
from tests.support.image_data.backups import Paris
from tests.support.image_data.chunks import IMAGE, OTHER, data_of, release


@pytest.fixture
def paris(tmp_path):
    node = Paris(tmp_path / 'data', tmp_path / 'backup')
    node.create(IMAGE, data_of(1_200_000, holes=False))
    yield node
    node.close()


def rewrite_all_packs(store):
    store.open_packs.close()
    store.index.query('UPDATE packs SET live = 1')
    assert store.compact().packs


@pytest.mark.parametrize('remover', [gc, compact], ids=['gc', 'compaction'])
def test_p1_a_pack_that_is_being_removed_is_not_lost(
    paris, monkeypatch, remover
):
    """A pack's file is deleted before its index row."""
    paris.create(OTHER, data_of(1_200_000, 2, holes=False))
    paris.delete(OTHER)
    release(paris.store, OTHER)
    with monkeypatch.context() as patch:
        patch.setattr(remover, 'unregister_packs', lambda *_: None)
        paris.store.collect()
        if remover is compact:
            rewrite_all_packs(paris.store)
    assert len(paris.store.index.packs()) > len(paris.store.pack_files())
    assert not list(check.check(paris.store, 1.0))
    assert not paris.save().lost_packs
    paris.lose()
    paris.restore()
    assert paris.read() == paris.expected


def test_p1_a_missing_pack_with_quarantined_chunks_is_lost(paris):
    (pack,) = paris.store.pack_files()
    pack.unlink()
    assert list(check.check(paris.store)) and paris.store.damaged.all()
    assert paris.save().lost_packs == [pack.stem]


def interleave(patch, owner, name, position, work):
    """Run ``work`` just before one call of a function.

    :param position: the number of that call, counted from 0
    :returns: a list that is empty until ``work`` has run
    """
    function, calls, results = getattr(owner, name), itertools.count(), []

    def wrapper(*arguments, **options):
        if next(calls) == position:
            results.append(work())
        return function(*arguments, **options)

    patch.setattr(owner, name, wrapper)
    return results


@pytest.mark.parametrize('activity', ['upload', 'compaction', 'deletion'])
def test_p2_a_check_finds_no_damage_in_a_changing_store(
    paris, monkeypatch, activity
):
    """The store changes before each index query of the check in turn."""
    store = paris.store

    def upload():
        store.open_packs.close()  # The upload must create a pack.
        paris.create(image, data_of(100_000, 2, holes=False))

    def delete():
        paris.delete(image)
        release(store, image)
        store.collect()

    work = {
        'upload': upload,
        'compaction': lambda: rewrite_all_packs(store),
        'deletion': delete,
    }[activity]
    for position in itertools.count():
        image = f'{OTHER[:-4]}{position:04}'
        if activity == 'deletion':
            upload()
        with monkeypatch.context() as patch:
            has_run = interleave(patch, store.index, 'query', position, work)
            assert not list(check.check(store, 1.0))
        assert not store.damaged.all()
        if not has_run:
            break
        if activity == 'upload':
            delete()
    assert position > 5


def test_the_search_for_lost_references_survives_a_compaction(
    paris, monkeypatch
):
    store = paris.store
    store.index.query('DELETE FROM refs')
    has_run = interleave(
        monkeypatch, packs, 'entries', 0, lambda: rewrite_all_packs(store)
    )
    consistency.lost_references(store)
    assert has_run
    assert len(consistency.lost_references(store)) == 1
