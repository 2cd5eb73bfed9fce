# SPDX-License-Identifier: Apache-2.0
"""P4: on every backend per site, an audit finds the records that a site
lost.
"""

import pytest

from glance_geo.db.backends import open_backend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync.digest_cache import DigestCache
from tests.support.records import audits
from tests.support.records.stored_records import digest_of, memory_store
from tests.support.records.sync import Peer, pull
from tests.support.servers import metadata_backends

# Sites that share one of the other backends have nothing to compare.
PER_SITE = (
    'memory',
    'sqlite',
    'redis',
    'redis-sentinel',
    'redis-cluster',
    'mariadb',
    'postgresql',
)


@pytest.mark.parametrize('name', metadata_backends.variants(PER_SITE))
def test_p4_an_audit_finds_records_that_a_backend_lost(name, tmp_path):
    paris = RecordStore(
        open_backend(metadata_backends.url(name, tmp_path)), 'paris'
    )
    digest_cache = DigestCache(paris)
    for number in range(30):
        paris.create('image', f'{number}', lambda present: {'name': 'x'})
    rennes = memory_store('rennes')
    pull(rennes, paris)
    maintenance = audits.maintenance(paris, Peer(rennes), digests=digest_cache)
    assert not maintenance.audit() and maintenance.last.compared == 30
    for number in (3, 7):
        paris.backend.delete(f'image/{number}')
    paris.create('image', 'new', lambda present: {'name': 'x'})
    assert maintenance.audit() and maintenance.last.merged == 2
    assert all(paris.get('image', f'{number}') for number in range(30))
    pull(rennes, paris)
    assert digest_of(rennes) == digest_of(paris)
    assert not maintenance.audit() and maintenance.last.compared == 31
