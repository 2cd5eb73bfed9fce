# SPDX-License-Identifier: Apache-2.0
"""P4: audits find and repair what a damaged database hides from gossip."""

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records.record import includes
from tests.support.records.damage import damage


def audit(node):
    """Run ``glance-geo audit``; return (merged, removed) for all peers."""
    rows = [row for row in node.run('audit') if row['site'] != node.site]
    return sum(r['merged'] for r in rows), sum(r['removed'] for r in rows)


def test_p4_an_audit_fetches_only_lost_and_damaged_records(cloud):
    paris, rennes, _ = cloud
    images = [paris.images.create() for _ in range(20)]
    cloud.sync()
    assert audit(rennes) == (0, 0)
    assert not any('/v1/states' in node.requests for node in cloud)
    rennes.records.backend.delete(f'image/{images[3]}')
    damage(rennes.records, f'image/{images[7]}', 'cut short')
    cloud.sleep(15)
    assert images[3] not in rennes.images.list()
    assert audit(paris) == (0, 0)
    assert audit(rennes) == (2, 0)
    assert rennes.images.list().keys() == {*images}
    assert not paris.status().rejected_requests


def test_p4_an_audit_does_not_take_an_unsynced_record_for_a_deletion(cloud):
    paris, rennes, nantes = cloud
    for node in (paris, nantes):
        cloud.cut(node, rennes, both_ways=False)
    image = rennes.images.create()
    assert audit(rennes) == (0, 0)
    assert image in rennes.images.list() and not paris.images.list()


def test_p4_a_damaged_record_is_reported_and_repaired_from_a_peer(cloud):
    paris, rennes, nantes = cloud
    nantes.stop()
    image = paris.images.create()
    cloud.sync()
    rennes.stop()
    key, intact = f'image/{image}', paris.records.get('image', image)
    damage(paris.records, key, 'cut short')
    nantes.start()
    cloud.sleep(5)
    assert list(paris.status().unreadable) == [key]
    assert not includes(nantes.status().vector, intact.seen)
    cloud.start()
    assert audit(rennes)[1] == audit(paris)[1] == 0
    assert all(node.records.get('image', image) == intact for node in cloud)
    status = paris.status()
    assert not status.unreadable
    assert [(e.kind, e.key) for e in status.quarantined] == [('damaged', key)]


def test_p4_a_damaged_site_record_is_repaired_from_that_site(make_cloud):
    """With two sites, no other site could restore the record."""
    paris, _ = make_cloud('paris', 'rennes')
    damage(paris.records, 'site/rennes', 'cut short')
    assert audit(paris) == (1, 0)
    assert paris.status().roles['rennes'] == 'core'


def test_p9_an_audit_repairs_the_index_and_reports_lost_records(make_cloud):
    (paris,) = make_cloud('paris/a')
    intact, hidden, lost, damaged = (paris.images.create(id=i) for i in 'abcd')
    backend = paris.records.backend
    for positions in backend._indexes.values():
        positions[:] = [p for p in positions if p[1] != f'image/{hidden}']
    del backend._entries[f'image/{lost}']
    backend._entries[f'image/{damaged}'] = Entry((b'x',), 1, 1)
    assert paris.images.list().keys() == {intact}
    (row,) = paris.run('audit')
    assert (row['merged'], row['unreadable']) == (1, 1)
    assert paris.images.list().keys() == {intact, hidden}
    status = paris.status()
    assert status.index.missing_entries == [f'image/{hidden}']
    assert status.index.repaired == 1
    assert list(status.unreadable) == [f'image/{damaged}']
    # The lost record stays in the status until it exists again.
    paris.run('audit')
    assert paris.status().index.lost_records == [f'image/{lost}']
    paris.images.create(id=lost)
    paris.run('audit')
    index = paris.status().index
    assert index.lost_records == index.missing_entries == []
