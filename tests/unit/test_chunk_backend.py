# SPDX-License-Identifier: Apache-2.0
"""The chunk backend's handling of events, without a chunk store."""

from unittest import mock

import pytest
from geolab import uploads

from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.replicas.plan import StartFetch
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.replication.replicas.chunk_backend import (
    ChunkBackend,
    ReplicaSettings,
)

IMAGE = '11111111-2222-3333-4444-555555555555'
MANIFEST = b'\1' * 32
NODE = 'rennes/first'


@pytest.fixture
def records():
    records = RecordStore(MemoryBackend(), 'rennes')
    uploads.record(records, 'paris', IMAGE, MANIFEST, 1000)
    return records


@pytest.fixture
def changes():
    return mock.MagicMock()


@pytest.fixture
def backend(runtime, records, changes):
    return ChunkBackend(
        runtime,
        'rennes',
        NODE,
        records,
        store=mock.MagicMock(),
        fetcher=mock.Mock(),
        changes=changes,
        leases=mock.Mock(),
        grantors=mock.Mock(),
        settings=ReplicaSettings(),
        ipfs=mock.Mock(),
        sources=mock.Mock(),
        traffic=mock.Mock(),
        default_fill='never',
    )


def test_a_fill_that_replaces_a_pull_requests_no_eviction(backend, records):
    backend.capacity.space_needed[IMAGE] = 1000
    image_info = read_image_info(records.get('image', IMAGE))
    backend.prepare(image_info, StartFetch(MANIFEST, 1000, fill='always'))
    assert not backend.capacity.space_needed
