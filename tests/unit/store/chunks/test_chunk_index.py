# SPDX-License-Identifier: Apache-2.0
"""Batched inserts and lookups in the chunk index."""

import pytest

from glance_geo.core import errors
from glance_geo.store.chunks.packs import DATA, ChunkLocation, PackEntry
from glance_geo.store.chunks.schema import SHARED
from tests.support.image_data import chunks

store = chunks.store  # a fixture


def test_chunks_are_inserted_in_batches(store, rng):
    names = [rng.randbytes(32) for _ in range(650)]
    entries = [
        PackEntry(name, DATA, 1, number, 20, 30)
        for number, name in enumerate(names)
    ]
    statements = []
    with store.index.transaction() as connection:
        connection.set_trace_callback(statements.append)
        store.index.insert_chunks(connection, 1, SHARED, 'pack', entries)
        connection.set_trace_callback(None)
    assert sum('INTO chunks' in sql for sql in statements) <= 21
    assert store.index.locate([bytes(32), *names], [SHARED]) == {
        name: ChunkLocation(1, number, 20, 30, 1)
        for number, name in enumerate(names)
    }


@pytest.mark.parametrize('column', ChunkLocation._fields)
@pytest.mark.parametrize('value', [1.5, '', '1 2,3', b'12'])
def test_location_of_another_type_is_reported_as_damage(store, column, value):
    name = bytes(32)
    store.index.add(1, SHARED, 'pack', [PackEntry(name, DATA, 1, 8, 20, 30)])
    with store.index.transaction() as connection:
        connection.execute(f'UPDATE chunks SET {column} = ?', (value,))
    with pytest.raises(errors.StoreUnusable, match='invalid location'):
        store.index.locate([name], [SHARED])
