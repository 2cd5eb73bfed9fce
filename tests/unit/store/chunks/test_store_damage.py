# SPDX-License-Identifier: Apache-2.0
"""Damage to a chunk store is detected, reported and never served (P1, P2)."""

import dataclasses
import os
import sqlite3

import pytest
from geolab import uploads

from glance_geo.core import errors
from glance_geo.core.images.image_info import report_id
from glance_geo.core.images.manifest import Extent, ManifestBuilder, name_of
from glance_geo.core.records import replica_index
from glance_geo.core.records.record import Record
from glance_geo.operations import referenced_data
from glance_geo.store.chunks import check, packs, rebuild, references, scrub
from glance_geo.store.chunks.chunkstore import ChunkStore
from glance_geo.store.chunks.references import COPY
from tests.support.agents.report_helpers import compact_reports
from tests.support.image_data import chunks
from tests.support.image_data.chunks import (
    IMAGE,
    OTHER,
    data_of,
    get,
    put,
    release,
)
from tests.support.image_data.packs import (
    THIRD,
    copied,
    entry_at,
    flip,
    problems,
    upload_as,
)
from tests.support.records.stored_records import memory_store

store = chunks.store  # a fixture


def lose_index(store):
    store.close()
    store.directory.index.unlink()


def test_p2_check_finds_every_flipped_bit_of_the_data(store, rng):
    stored = put(store, data_of(1_000_000, holes=False))
    path, entry = entry_at(store, rng.randrange(10))
    flip(path, entry.offset + rng.randrange(entry.stored))
    reported = problems(store, sample_fraction=1.0)
    assert [kind for kind, _ in reported] == ['chunk', 'image']
    assert 'was quarantined' in reported[0][1] and '1 of' in reported[1][1]
    with pytest.raises(errors.ImageDataUnavailable):
        get(store, stored)


def test_p2_missing_and_truncated_packs_are_reported(store):
    first = put(store, data_of(500_000, holes=False))
    (path,) = store.pack_files()
    os.truncate(path, 200_000)
    reported = problems(store)
    assert reported[0][0] == 'pack' and 'is truncated' in reported[0][1]
    with pytest.raises(errors.ImageDataUnavailable):
        get(store, first)
    second = put(store, data_of(100_000, 2, holes=False), OTHER)
    for item in store.pack_files():
        item.unlink()
    assert [kind for kind, _ in problems(store)].count('pack') == 2
    store.close()
    with pytest.raises(errors.ImageDataUnavailable):
        get(ChunkStore(store.path), second, image=OTHER)


@pytest.mark.parametrize('column', ['offset', 'stored', 'raw'])
@pytest.mark.parametrize('value', [-(2**63), -1, 0, 7, 2**40, 2**63 - 1])
def test_p1_invalid_index_number_loses_only_its_chunk(store, column, value):
    intact = put(store, data_of(300_000, 2, holes=False), OTHER)
    put(store, data_of(300_000, holes=False))
    (entry,) = (
        blob
        for blob, image in store.index.query('SELECT blob, image FROM refs')
        if image == IMAGE
    )
    *_, (data,) = store.index.query(
        'SELECT name FROM chunks WHERE raw > 10000 ORDER BY pack, offset'
    )
    with store.index.transaction() as connection:
        connection.execute(
            f'UPDATE chunks SET {column} = ? WHERE name IN (?, ?)',
            (value, entry, data),
        )
    for _ in range(2):
        store.collect()
        store.compact()
    assert get(store, intact, image=OTHER) == data_of(300_000, 2, holes=False)
    assert problems(store, sample_fraction=1.0)
    store.collect()


def test_check_distinguishes_a_torn_tail_from_damage(store):
    """An unsynced tail is harmless, but a damaged header before it is not."""
    put(store, data_of(500_000, holes=False))
    path, entry = entry_at(store, 3)
    with open(path, 'ab') as file:
        file.write(bytes(5000))
    assert problems(store, sample_fraction=1.0) == []
    flip(path, entry.offset - 10)
    assert [kind for kind, _ in problems(store)] == ['pack']


def test_sampled_check_reads_only_the_sample(store, monkeypatch):
    put(store, data_of(3_000_000, holes=False))
    read = []
    monkeypatch.setattr(
        scrub, 'verify', lambda *arguments: read.append(arguments) and None
    )
    list(check.check(store, sample_fraction=0.3, seed=5))
    total = store.index.totals()[0]
    assert 0.1 * total < len(read) < 0.6 * total


@pytest.mark.parametrize('lost', ['index', 'garbage'])
def test_p1_index_is_rebuilt_from_the_packs(store, lost, tmp_path, rng):
    data = data_of(800_000)
    first = upload_as(store, data, IMAGE, 'red')
    upload_as(store, data, OTHER, 'blue')
    public = upload_as(store, data[:300_000], THIRD, '')
    # A downloaded replica is known only from the metadata.
    other = ChunkStore(tmp_path / 'other')
    copy = put(other, data_of(250_000, 4, False))
    copied(other, store, copy.manifest)
    store.close()
    if lost == 'index':
        store.directory.index.unlink()
    else:
        for path in store.path.glob('index.db-*'):
            path.unlink()
        store.directory.index.write_bytes(rng.randbytes(50_000))
        with pytest.raises(errors.StoreUnusable, match='rebuild-index'):
            ChunkStore(store.path)
    result = rebuild.rebuild(
        store.path,
        '',
        [
            rebuild.ListedLocation(THIRD, copy.manifest, COPY, 'red'),
            rebuild.ListedLocation(OTHER, bytes(32), COPY, 'red'),
        ],
    )
    assert (result.images, result.unknown, result.damaged) == (3, 2, 0)
    again = ChunkStore(store.path)
    assert {
        (r.image, again.index.project(r.domain), r.nonce)
        for r in again.refs.all()
    } == {
        (IMAGE, 'red', '0' * 16),
        (OTHER, 'blue', '0' * 16),
        (THIRD, 'red', COPY),
        (THIRD, 'red', '0' * 16),
    }
    again.collect()
    assert not problems(again, sample_fraction=1.0)
    for image in (IMAGE, OTHER):
        assert get(again, first, image=image) == data
    assert get(again, public, image=THIRD) == data[:300_000]
    assert get(again, copy, image=THIRD) == data_of(250_000, 4, False)
    again.compact()
    assert get(again, first) == data
    again.close()


@pytest.fixture
def records():
    return memory_store('paris')


def record_image(records, image, manifest, owner, home='paris'):
    """Write the record of an image and the replica report of paris."""
    fields = uploads.fields(home, image, manifest, 1) | {'owner': owner}
    records.create('image', image, lambda present: fields)
    name = report_id(image, 'paris/paris')
    records.create(
        'holding',
        name,
        lambda present: {
            'holding': {
                'image': image,
                'site': 'paris',
                'node': 'paris/paris',
                'manifest': manifest.hex(),
                'here': 1,
                'total': 1,
                'stored': 1,
            }
        },
    )


def rebuild_from(store, records):
    """Rebuild the index with the help of the site's metadata."""
    return rebuild.rebuild(
        store.path,
        '',
        referenced_data.list_locations(records, 'paris', 'paris/paris', False),
        has_metadata=lambda image: referenced_data.has_image_record(
            records, image
        ),
    )


LOST = {
    'nothing': lambda records, key: None,
    'it is damaged': lambda records, key: records.backend._entries.update(
        {key: dataclasses.replace(records.backend.get(key), values=(b'x',))}
    ),
    'it is lost': lambda records, key: records.backend.delete(key),
    'its index is lost': lambda records, key: [
        positions.__setitem__(
            slice(None), [each for each in positions if each[1] != key]
        )
        for positions in records.backend._indexes.values()
    ],
}


@pytest.mark.parametrize('gathered', [False, True])
@pytest.mark.parametrize('what', LOST)
def test_p8_rebuild_keeps_data_whose_metadata_is_unreadable(
    store, records, tmp_path, what, gathered
):
    """A rebuild keeps a partly damaged upload and a replica, even if their
    records are unreadable.
    """
    data = data_of(900_000, holes=False)
    uploaded = upload_as(store, data, IMAGE, 'red')
    path, entry = entry_at(store, 5)
    flip(path, entry.offset - packs.HEADER_BYTES + 39)  # the stored length
    other = ChunkStore(tmp_path / 'other')
    copy = put(other, data_of(250_000, 4, False), image=OTHER)
    copied(other, store, copy.manifest, OTHER, OTHER)
    record_image(records, IMAGE, uploaded.manifest, 'red')
    record_image(records, OTHER, copy.manifest, 'blue', 'rennes')
    if gathered:
        compact_reports(records, 'paris/paris')
        assert all(
            replica_index.is_page(item.id) for item in records.list('holding')
        )
    lose_index(store)
    for image in (IMAGE, OTHER):
        LOST[what](records, f'image/{image}')
    result = rebuild_from(store, records)
    again = ChunkStore(store.path)
    again.collect()
    assert get(again, copy, image=OTHER) == data_of(250_000, 4, False)
    here, total, _ = again.view([IMAGE], uploaded.manifest).chunk_counts()
    assert (result.damaged, here) == (1, total - 1)
    assert ('image', f'1 of {total} chunks are missing') in problems(again)
    # The replica moves to the scope of its project once that is known.
    again.share(OTHER, 'blue')
    assert [
        again.index.project(ref.domain) for ref in again.refs.all(OTHER)
    ] == ['blue']
    again.close()


def test_p8_rebuild_releases_deleted_images(store, records):
    stored = upload_as(store, data_of(900_000, holes=False), IMAGE, 'red')
    record_image(records, IMAGE, stored.manifest, 'red')
    records.update(
        'image',
        IMAGE,
        lambda present: {
            'deletion': {
                'deleted': True,
                'deleted_at': 1,
                'status': 'deleted',
            },
            'purged': True,
        },
    )
    path, entry = entry_at(store, 5)
    flip(path, entry.offset - packs.HEADER_BYTES + 39)
    lose_index(store)
    for end in ('a tombstone', 'a marker'):
        rebuild_from(store, records)
        again = ChunkStore(store.path)
        assert again.refs.all() == [], end
        again.close()
        store.directory.index.unlink()
        records.gc.compact_tombstone(
            records.get('image', IMAGE) or Record('image', IMAGE),
            records.backend.get(f'image/{IMAGE}').token,
        )


def test_rebuild_is_refused_while_a_writer_is_active(store):
    session = store.session()
    with pytest.raises(errors.StoreUnusable, match='in use'):
        rebuild.rebuild(store.path, '', [])
    session.abort()


def test_p7_reference_blob_inside_image_data_is_ignored(store):
    forged = references.blob(OTHER, bytes(32), '0' * 16, 'red')
    put(store, forged)
    lose_index(store)
    rebuild.rebuild(store.path, '', [])
    assert [r.image for r in ChunkStore(store.path).refs.all()] == [IMAGE]


# -- bad input ---------------------------------------------------------------
def crafted(store, root, *parts):
    """Store a manifest with exactly the given bytes."""
    session = store.session()
    for part in parts:
        session.put_blob(part)
    name = session.put_blob(root)
    session.commit((IMAGE, name, '0' * 16))

    class Stored:
        manifest = name

    return Stored


def test_p2_inconsistent_manifests_are_rejected(store, rng):
    chunk = rng.randbytes(1000)
    builder = ManifestBuilder()
    (segment,) = [
        *builder.add(Extent(1000, name_of(chunk))),
        *builder.finish(),
    ]
    honest = builder.root()
    for root, text in (
        # claims 2000 bytes, but its segment covers 1000
        (
            honest[:4] + (2000).to_bytes(8, 'little') + honest[12:],
            'image size in the manifest differs',
        ),
        # names the chunk as its segment
        (
            honest.replace(name_of(segment), name_of(chunk)),
            'segment has the wrong size',
        ),
        # lists the segment twice, but counts its size once
        (
            honest[:12] + (2).to_bytes(4, 'little') + honest[16:] * 2,
            'image size in the manifest differs',
        ),
    ):
        stored = crafted(store, root, segment, chunk)
        with pytest.raises(errors.ManifestInvalid, match=text):
            get(store, stored)
    # A manifest cannot contain its own hash, and another root is never
    # returned as a segment.
    inner = honest
    outer = honest[:16] + honest[16:].replace(
        name_of(segment), name_of(inner)
    ).replace(
        len(segment).to_bytes(4, 'little'), len(inner).to_bytes(4, 'little')
    )
    with pytest.raises(errors.ImageDataUnavailable, match='not stored'):
        get(store, crafted(store, outer, inner, segment, chunk))


def test_p2_a_chunk_longer_than_its_manifest_entry_is_refused(store):
    big = bytes(range(256)) * 400
    builder = ManifestBuilder()
    parts = [*builder.add(Extent(1000, name_of(big))), *builder.finish()]
    stored = crafted(store, builder.root(), big, *parts)
    with pytest.raises(errors.ManifestInvalid, match='102400'):
        get(store, stored)


def test_full_index_raises_store_full(tmp_path):
    store = ChunkStore(tmp_path / 'c')
    error = sqlite3.OperationalError('database or disk is full')
    error.sqlite_errorname = 'SQLITE_FULL'
    assert isinstance(store.index._translate(error), errors.StoreFull)


def test_p4_release_after_a_rebuild_is_permanent(store):
    """Its old pack entry is not mistaken for one that the index has lost."""
    put(store, data_of(250_000))
    lose_index(store)
    rebuild.rebuild(store.path, '', [])
    again = ChunkStore(store.path)
    assert release(again, IMAGE)
    again.collect()
    assert not again.refs.all()
    again.close()
