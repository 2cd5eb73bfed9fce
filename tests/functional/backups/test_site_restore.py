# SPDX-License-Identifier: Apache-2.0
"""P4, P5: restoring a site from its backup while the other sites keep
running.
"""

import pytest

from tests.support.cloud.images import RequestFailed
from tests.support.records.deletions import DELETED
from tests.support.records.stored_records import digest_of

CASES = [
    DELETED[name]
    for name in ('an image', 'a namespace', 'a task', 'a resource type')
]


@pytest.mark.parametrize('is_collected', [False, True])
def test_p4_records_deleted_after_the_backup_stay_deleted(
    make_cloud, tmp_path, is_collected
):
    cloud = make_cloud('paris', 'rennes', geo_trash_days=0)
    paris, rennes = cloud
    for _, create, _ in CASES:
        create(paris.api.db)
    cloud.sync()
    paris.run('backup', 'create', tmp_path)
    for _, _, delete in CASES:
        delete(rennes.api.db)
    cloud.sync()
    if is_collected:
        cloud.wait_for(lambda: rennes.status().tombstones.collected >= 3, 300)
    paris.lose_disk()
    paris.run('backup', 'restore', tmp_path)
    with pytest.raises(RequestFailed, match='HTTP 503'):
        paris.images.create()
    paris.start()
    cloud.wait_for(lambda: not paris.status().stale_reason)
    image = paris.images.create()
    cloud.sync()
    for records in (paris.records, rennes.records):
        assert [
            record.id
            for kind, *_ in CASES
            for record in records.list(kind)
            if not records.gc.is_deleted_or_expired(record)
        ] == [image, 'OS::Nova::Flavor']  # The namespace created this type.


def test_p4_only_unreplicated_records_are_sent_after_a_restore(
    cloud, tmp_path
):
    paris, rennes, nantes = cloud
    replicated = rennes.images.create()
    cloud.sync()
    paris.stop()
    unreplicated = paris.images.create()
    paris.run('backup', 'create', tmp_path)
    paris.lose_disk()
    paris.run('backup', 'restore', tmp_path)
    vector = paris.records.replication.vector()
    assert not list(rennes.records.replication.newer(vector))
    cloud.start()
    cloud.sleep(15)
    assert nantes.images.list().keys() == {replicated, unreplicated}
    assert len({digest_of(node.records) for node in cloud}) == 1


def test_a_backup_cannot_be_restored_to_another_site(cloud, tmp_path):
    paris, rennes, _ = cloud
    paris.run('backup', 'create', tmp_path)
    rennes.lose_disk()
    result = rennes.attempt('backup', 'restore', tmp_path)
    assert 'paris/paris, but this node is rennes/rennes' in result.messages
