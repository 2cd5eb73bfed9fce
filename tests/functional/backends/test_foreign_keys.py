# SPDX-License-Identifier: Apache-2.0
"""Keys that other programs left in a database are not treated as records."""

import contextlib

import pytest

from glance_geo.core import errors
from glance_geo.db.backends import open_backend
from glance_geo.db.migration.read_only import BackendReader
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import backups, metadata, quarantine
from tests.support.servers import cockroach, metadata_backends

FOREIGN = {'probe/0123': b'1', 'test': b'{"a": 1}', 'empty': b'', 'b': b'\1'}


@contextlib.contextmanager
def site(name, directory):
    """Yield a record store that has one image."""
    backend = open_backend(metadata_backends.url(name, directory))
    with contextlib.closing(backend):
        store = RecordStore(backend, 'paris')
        store.update('image', 'one', lambda present: {'name': 'x'})
        yield store


@pytest.mark.parametrize('name', ['riak', 'redis', cockroach.NAME])
def test_foreign_keys_are_ignored_and_kept(name, tmp_path, caplog):
    with site(name, tmp_path) as store:
        for key, value in FOREIGN.items():
            store.backend.put(key, value, None, ())
        reader = BackendReader(store.backend, 'paris')
        assert metadata.export(reader, str(tmp_path / 'export')) == 1
        backups.create(tmp_path / 'backup', 'paris', 'node', reader, None)
        assert caplog.text.count('Ignoring 4 keys') == 1
        store.audit.check_index()
        assert not store.unreadable
        assert not list(quarantine.list_entries(store))
        assert store.backend.get_many(list(FOREIGN)).keys() == FOREIGN.keys()


@pytest.mark.parametrize(
    'name, key', [('riak', 'image/two'), ('sqlite', 'imagf/two')]
)
def test_corrupt_record_still_fails_an_export(name, key, tmp_path):
    with site(name, tmp_path) as store:
        store.backend.put(key, b'1', None, ())
        with pytest.raises(errors.MigrationIncomplete, match=key):
            metadata.export(store, str(tmp_path / 'export'))
