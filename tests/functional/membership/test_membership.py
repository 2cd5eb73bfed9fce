# SPDX-License-Identifier: Apache-2.0
"""Tombstone collection waits for every member, and for members only (P4)."""

import pytest
from prometheus_client import CollectorRegistry

from glance_geo.core.records import codec
from glance_geo.db.records import index_terms
from glance_geo.replication.monitoring.metrics import StatusCollector
from tests.support.agents.membership import bootstrap, list_peer
from tests.support.cloud.images import RequestFailed
from tests.support.records.damage import damage
from tests.support.records.markers import ID
from tests.support.records.stored_records import digest_of


@pytest.fixture
def cloud(make_cloud):
    """Three sites without a trash period, and with the image ``ID``."""
    cloud = make_cloud(geo_trash_days=0)
    next(iter(cloud)).images.create(id=ID, name='first')
    cloud.sync()
    return cloud


def is_collected(*nodes, image=ID):
    return not any(node.records.get('image', image) for node in nodes)


def assert_taken(*nodes, image=ID):
    """Assert that an ID is neither shown nor available (OSSN-0075)."""
    for node in nodes:
        assert image not in node.images.list()
        with pytest.raises(RequestFailed, match='HTTP 404'):
            node.images.show(image)
        with pytest.raises(RequestFailed, match='HTTP 409'):
            node.images.of('another project').create(id=image)


def assert_audits_change_nothing(cloud):
    rows = [row for node in cloud for row in node.run('audit')]
    assert not any(row['merged'] or row['removed'] for row in rows)
    assert len({digest_of(node.records) for node in cloud}) == 1


@pytest.mark.parametrize('returns', [True, False], ids=['returns', 'retired'])
def test_p4_a_tombstone_waits_for_an_absent_site(cloud, returns):
    paris, rennes, nantes = cloud
    nantes.stop()
    paris.images.delete(ID)
    cloud.sleep(150)
    tombstones = paris.status().tombstones
    assert (tombstones.waiting, tombstones.collected) == (1, 0)
    assert tombstones.blocked_by == {'nantes': 1}
    registry = CollectorRegistry()
    registry.register(StatusCollector(paris.status))
    labels = {'site': 'paris', 'blocked_by': 'nantes'}
    assert registry.get_sample_value('glance_geo_tombstones_blocked', labels)
    if returns:
        nantes.start()
    else:
        paris.run('site', 'retire', 'nantes', '--force')
        cloud.remove(nantes)
    cloud.wait_for(lambda: is_collected(*cloud), 300)
    assert rennes.status().tombstones.collected == 1
    assert_taken(*cloud)


def test_p4_a_tombstone_waits_for_a_site_whose_record_is_damaged(cloud):
    paris, rennes, nantes = cloud
    nantes.stop()
    paris.images.delete(ID)
    cloud.sync()
    rennes.stop()
    for site in ('nantes', 'rennes'):
        damage(paris.records, f'site/{site}', 'empty')
    paris.restart(peers='')
    cloud.sleep(150)
    assert not is_collected(paris)
    assert any(
        'nantes' in (task.error or '') for task in paris.status().workers
    )


def test_p7_a_deleted_id_stays_taken_at_old_and_new_sites(cloud):
    paris, rennes, nantes = cloud
    nantes.restart(geo_trash_days=7)
    rennes.images.delete(ID)
    cloud.sync()
    assert_taken(*cloud)
    cloud.wait_for(lambda: is_collected(paris, rennes), 300)
    assert not is_collected(nantes)
    assert_taken(*cloud)
    nantes.restart(geo_trash_days=0)
    cloud.wait_for(lambda: is_collected(nantes), 300)
    # One new site copies the metadata, and the other one only gossips.
    lyon = cloud.add('lyon')
    list_peer(paris, lyon)
    assert bootstrap(lyon, paris).status == 0
    list_peer(paris, cloud.add('lille'))
    cloud.start()
    assert_taken(*cloud)


def test_p7_a_new_site_that_reuses_a_deleted_id_loses_it(cloud):
    """Users of the old image must not receive different data."""
    paris, *_ = cloud
    paris.images.delete(ID)
    cloud.wait_for(lambda: is_collected(*cloud), 300)
    lyon = cloud.add('lyon')
    lyon.run('store', 'accept')  # It has no peer that confirms it.
    lyon.images.of('another project', is_admin=True).create(
        id=ID, visibility='public'
    )
    list_peer(paris, lyon)
    cloud.start()
    cloud.sync()
    assert_taken(*cloud)
    for node in cloud:
        (moved,) = node.images.list().values()
        assert (moved.visibility, moved.owner) == (
            'private',
            'another project',
        )


def test_p4_both_images_of_a_collision_and_expired_tasks_are_collected(cloud):
    """No vector covers the writes of a displacement: no site made them."""
    paris, rennes, nantes = cloud
    cloud.isolate(rennes)
    rennes.images.create(id=paris.images.create())
    for task, at in (('old', 1), ('new', 1 << 57)):
        fields = {'expires_at': at, 'deleted': False}
        paris.records.create('task', task, lambda _, f=fields: f)
    cloud.heal()
    images = cloud.wait_for(
        lambda: len(listed := nantes.images.list()) == 3 and listed
    )
    for image in images:
        nantes.images.delete(image)
    cloud.wait_for(
        lambda: all(is_collected(*cloud, image=i) for i in images), 300
    )
    for image in images:
        assert_taken(*cloud, image=image)
    assert [task.id for task in rennes.records.list('task')] == ['new']
    assert_audits_change_nothing(cloud)


def test_p4_an_audit_removes_a_stale_copy_of_a_collected_image(cloud):
    """This holds even if the copy was changed later. It is quarantined."""
    paris, rennes, nantes = cloud
    stale, backend = rennes.records.get('image', ID), rennes.records.backend
    nantes.images.delete(ID)
    cloud.wait_for(lambda: is_collected(*cloud), 300)
    backend.put(
        stale.key,
        codec.encode(stale),
        backend.get(stale.key).token,
        index_terms.of(stale),
    )
    rennes.images.update(ID, name='changed')
    cloud.sync()
    assert_taken(paris, nantes)
    # A record that the other sites merely lack stays.
    cloud.cut(paris, rennes, both_ways=False)
    cloud.cut(nantes, rennes, both_ways=False)
    other = rennes.images.create()
    for node in (paris, nantes):
        node.records.replication.advance(
            rennes.records.get('image', other).seen
        )
    result = rennes.attempt('audit')
    assert result.status == 1 and other in result.text
    assert rennes.images.list().keys() == {other}
    (entry,) = rennes.status().quarantined
    assert (entry.kind, entry.key) == ('dropped', stale.key)
