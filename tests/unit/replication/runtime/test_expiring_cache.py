# SPDX-License-Identifier: Apache-2.0
"""A shared cache is bounded, and an idle agent empties it."""

import weakref

from glance_geo.replication.runtime.cache import ExpiringCache


class Value:
    """An object to which a weak reference can point."""


def test_an_unused_entry_is_freed_without_another_access(runtime, simulation):
    cache = ExpiringCache(runtime, 10, 60.0)
    cache.put('used', Value())
    cache.put('unused', Value())
    used, unused = (weakref.ref(cache.get(key)) for key in ('used', 'unused'))
    for _ in range(3):
        simulation.run(50)
        assert cache.get('used')
    assert unused() is None
    simulation.run(121)
    assert used() is None


def test_the_least_recently_used_entries_are_evicted(runtime):
    cache = ExpiringCache(runtime, 4, 60.0, len)
    cache.put('first', b'12')
    cache.put('second', b'34')
    cache.get('first')
    with cache.locked('third', lambda: b'5') as value:
        assert value == b'5'
    assert 'first' in cache and 'third' in cache and 'second' not in cache


def test_update_receives_the_cached_value(runtime):
    cache = ExpiringCache(runtime, 1, 60.0)
    assert cache.update('key', lambda value: [value]) == [None]
    assert cache.update('key', lambda value: [value]) == [[None]]
    cache.discard('key')
    with cache.locked_if_cached('key') as value:
        assert value is None
