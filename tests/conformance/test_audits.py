# SPDX-License-Identifier: Apache-2.0
"""P4: on every engine a site finds out by audits what it lost."""

import pytest

from glance_geo.db.backends import open_backend
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.sync.digest_cache import DigestCache
from glance_geo.replication.sync.peer_maintenance import PeerMaintenance
from tests.property.sync import Peer, pull
from tests.support import metadata_backends


@pytest.mark.parametrize('name', metadata_backends.NAMES)
def test_p4_an_audit_finds_what_an_engine_lost(name, tmp_path):
    paris = RecordStore(
        open_backend(metadata_backends.url(name, tmp_path)), 'paris'
    )
    own = DigestCache(paris)
    for number in range(30):
        paris.create('image', f'{number}', lambda present: {'name': 'x'})
    if paris.replicates:
        # Its changes are shown to one follower, which audits leave alone.
        upkeep = PeerMaintenance(paris, Peer(paris), 60, 3600, digests=own)
        assert not upkeep.audit() and upkeep.last.compared == 30
        assert len({found.key for found in paris.newer({})}) == 30
        return
    rennes = RecordStore(MemoryBackend(), 'rennes')
    pull(rennes, paris)
    upkeep = PeerMaintenance(paris, Peer(rennes), 60, 3600, digests=own)
    assert not upkeep.audit() and upkeep.last.compared == 30
    for number in (3, 7):
        paris.backend.delete(f'image/{number}')
    paris.create('image', 'new', lambda present: {'name': 'x'})
    assert upkeep.audit() and upkeep.last.merged == 2
    assert all(paris.get('image', f'{number}') for number in range(30))
    pull(rennes, paris)
    assert rennes.digests() == paris.digests()
    assert not upkeep.audit() and upkeep.last.compared == 31
