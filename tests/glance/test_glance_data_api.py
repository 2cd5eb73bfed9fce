# SPDX-License-Identifier: Apache-2.0
"""Glance's own data API tests, unmodified, on the metadata backends.

Every class of ``glance.tests.functional.db`` except ``DBPurgeTests`` (SQL
only) is subclassed once per backend. No test is overridden; only the functions
that select and reset the data API are replaced.

All backends share the code of the data API. Therefore every run has all tests
on SQLite, and the image tests on Redis and Riak. The others are marked long.
"""

import tempfile
from pathlib import Path
from unittest import mock

import glance.tests.functional.db as db_tests
import pytest
from glance.context import RequestContext
from glance.tests.functional.db import base, base_metadef, test_sqlalchemy

from glance_geo.db import api
from glance_geo.db.migration import metadef_files
from tests.support.servers import metadata_backends

pytestmark = pytest.mark.usefixtures('in_glance_work_directory')


def address(test, name):
    directory = tempfile.TemporaryDirectory()
    test.addCleanup(directory.cleanup)
    return metadata_backends.url(name, directory.name)


BACKENDS = {
    'Memory': 'memory',
    'SQLite': 'sqlite',
    'Redis': 'redis',
    'RedisSentinel': 'redis-sentinel',
    'RedisCluster': 'redis-cluster',
    'Riak': 'riak',
    'MariaDB': 'mariadb',
    'PostgreSQL': 'postgresql',
    'Galera': 'galera',
}


CLASSES = {
    'Driver': (base.TestDriver, base.DriverTests),
    'Visibility': (base.TestVisibility, base.VisibilityTests),
    'MembershipVisibility': (
        base.TestMembershipVisibility,
        base.MembershipVisibilityTests,
    ),
    'Task': (base.TaskTests,),
    'Quota': (base.DriverQuotaTests,),
    'Metadef': (
        base_metadef.TestMetadefDriver,
        base_metadef.MetadefDriverTests,
    ),
    # Glance defines these only beside its SQL tests.
    'CacheOps': (test_sqlalchemy.TestImageCacheOperations,),
    'AtomicOps': (test_sqlalchemy.TestImageAtomicOps,),
    'StorageUsage': (test_sqlalchemy.TestImageStorageUsage,),
}


EACH_RUN = {'sqlite': CLASSES, 'redis': ['Driver'], 'riak': ['Driver']}


class MetadefFiles:
    @classmethod
    def db_load_metadefs(cls, data_api):
        metadef_files.load(data_api, metadef_files.read(Path('etc/metadefs')))

    @classmethod
    def db_unload_metadefs(cls, data_api):
        metadef_files.unload(data_api, RequestContext(is_admin=True))


def reset(data_api):
    data_api.reset()


def subclass(name, bases, backend):
    def setUp(self):
        def get_db(config):
            config(debug=False)
            data_api = api.load(address(self, backend))
            self.addCleanup(data_api.close)
            return data_api

        for function, replacement in (('get_db', get_db), ('reset_db', reset)):
            patch = mock.patch.object(test_sqlalchemy, function, replacement)
            patch.start()
            self.addCleanup(patch.stop)
        # The one test that loads metadefs passes an SQL engine to Glance's
        # loader. Substitute the package's loader, which operators also use.
        patch = mock.patch.object(base_metadef, 'metadata', MetadefFiles)
        patch.start()
        self.addCleanup(patch.stop)
        db_tests.load(get_db, reset)
        self.addCleanup(db_tests.reset)
        super(test_class, self).setUp()

    test_class = type(name, bases, {'setUp': setUp, '__module__': __name__})
    return test_class


for _title, _engine in BACKENDS.items():
    for _class, _bases in CLASSES.items():
        _made = subclass(f'Test{_class}On{_title}', _bases, _engine)
        _is_regular = _class in EACH_RUN.get(_engine, ())
        globals()[_made.__name__] = (
            _made if _is_regular else pytest.mark.long(_made)
        )
del _made  # pytest would collect it as another class


def test_all_of_glances_tests_run():
    """Detects a Glance release that has fewer tests."""
    counts = {
        name: sum(
            attribute.startswith('test_')
            for attribute in dir(globals()[f'Test{name}OnMemory'])
        )
        for name in CLASSES
    }
    assert sum(counts.values()) >= 242, counts
