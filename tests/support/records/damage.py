# SPDX-License-Identifier: Apache-2.0
"""Ways to corrupt stored records."""

from glance_geo.core.records import codec
from glance_geo.core.records.record import Creation, Record
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.replication.rpc import framing
from tests.support.attacks.mutations import sealed

_EMPTY = {'k': 'image', 'i': 'i', 'b': [1, 'x', 'y'], 'c': [['x', 1]], 'f': {}}


def other_record(value):
    return codec.encode(Record('image', 'other', Creation(1, 'x', 'y')))


DAMAGES = {
    'empty': lambda value: b'',
    'cut short': lambda value: value[: len(value) // 2],
    'one bit': lambda value: (
        value[: len(value) // 2]
        + bytes([value[len(value) // 2] ^ 4])
        + value[len(value) // 2 + 1 :]
    ),
    'one letter of a value': lambda value: value.replace(b'stays', b'Stays'),
    'zeros': lambda value: bytes(len(value)),
    'an early version': lambda value: b'\0' + value[1:],
    'a later version': lambda value: b'\7' + value[1:40],
    'another record': other_record,
    'no map': lambda value: b'\1' + framing.pack([1, 2, 3]),
    'no checksum': lambda value: b'\1' + framing.pack(_EMPTY),
    'wrong types': lambda value: sealed(_EMPTY | {'c': [['x', 'y']]}),
    'a field of no shape': lambda value: sealed(_EMPTY | {'f': {'name': 7}}),
    'a creation of no shape': lambda value: sealed(_EMPTY | {'b': [1, 2, 3]}),
}


def damage(store, key, how):
    """Corrupt a row's value directly, leaving its index terms unchanged."""
    entry = store.backend.get(key)
    value = DAMAGES[how](
        codec.encode(codec.decode(entry.values[0], entry.stamp))
    )
    if isinstance(store.backend, MemoryBackend):
        store.backend._entries[key] = type(entry)(
            (value,), entry.stamp, entry.token
        )
    else:
        store.backend._query(
            'UPDATE entries SET value = ? WHERE key = ?', (value, key)
        )
