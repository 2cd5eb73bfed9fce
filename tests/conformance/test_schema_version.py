# SPDX-License-Identifier: Apache-2.0
"""Every persistent metadata backend rejects an unknown schema version."""

import contextlib
import sqlite3
from concurrent import futures

import pytest

from glance_geo.core import errors
from glance_geo.db.api import NoAgent
from glance_geo.db.backends import open_backend
from glance_geo.db.site_records import open_records
from tests.support.servers import metadata_backends

KEY = 'local/*/schema'


@pytest.mark.parametrize('name', metadata_backends.NAMES[1:])
def test_the_version_is_recorded_and_an_unknown_one_rejected(name, tmp_path):
    url = metadata_backends.url(name, tmp_path)

    def start(site):
        records = open_records(url, site, 'a', NoAgent(), None, True, None)
        records.backend.close()

    with contextlib.closing(open_backend(url)) as backend:
        if name == 'sqlite':
            with contextlib.closing(sqlite3.connect(backend.file)) as file:
                file.execute('PRAGMA user_version=99')
        else:
            open_backend(url, read_only=True).close()
            assert backend.get(KEY) is None
            with futures.ThreadPoolExecutor() as pool:
                list(pool.map(start, ['paris', 'rennes', 'nantes']))
            assert backend.get(KEY).values == (b'1',)
            backend.put(KEY, b'99', backend.get(KEY).token, ())
    message = "schema version '?99.*Install the release"
    with pytest.raises(errors.ConfigurationInvalid, match=message):
        start('paris')
    with pytest.raises(errors.ConfigurationInvalid, match=message):
        open_backend(url, read_only=True)
