# SPDX-License-Identifier: Apache-2.0
"""P4: audits find and repair what a damaged database hides from gossip."""

from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records import codec, deletion_markers
from glance_geo.core.records.record import (
    Creation,
    Record,
    Sibling,
    includes,
    write,
)
from tests.support.records.damage import damage
from tests.support.records.signed_sites import location


def audit(node, differing=()):
    """Run ``glance-geo audit``; return (merged, removed) for all peers.

    :param differing: the IDs of the images that the audit cannot repair
    """
    result = node.attempt('audit')
    rows = [row for row in result.output if row['site'] != node.site]
    errors = ' '.join(row['error'] or '' for row in rows)
    assert result.status == bool(differing), errors
    assert all(image in errors for image in differing)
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
    audit(rennes)
    # The agent can fetch the damaged record before the audit reaches it.
    assert sum(peer.audit_repaired for peer in rennes.status().peers) == 2
    assert rennes.images.list().keys() == {*images}
    assert not paris.status().rejected_requests


def test_p4_an_audit_does_not_take_an_unsynced_record_for_a_deletion(cloud):
    paris, rennes, nantes = cloud
    for node in (paris, nantes):
        cloud.cut(node, rennes, both_ways=False)
    image = rennes.images.create()
    assert audit(rennes, [image]) == (0, 0)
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
    assert audit(paris)[1] == audit(rennes)[1] == 0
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


def test_p4_an_audit_keeps_two_values_of_one_write_as_a_conflict(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    image = paris.images.create()
    cloud.sync()
    records = rennes.records
    record = records.get('image', image).copy()
    (dot,) = record.fields['name']
    record.fields['name'][dot] = Sibling(1, 'diverged')
    token = records.backend.get(record.key).token
    records.backend.put(
        record.key, codec.encode(record), token, records.terms(record)
    )
    assert audit(rennes) == (1, 0)
    for node in cloud:
        siblings = node.records.get('image', image).fields['name'].values()
        assert len(siblings) == 2 and Sibling(1, 'diverged') in siblings


def test_p9_both_sites_report_a_record_that_one_rejects(make_cloud):
    cloud = make_cloud('paris', 'rennes', edge=['rennes'])
    paris, rennes = cloud
    forbidden = {'loc:1': location('file:///etc/shadow')}
    new = Record('image', 'rejected', Creation(1, 'rennes', 'n'))
    writer = rennes.records.replication.incarnation
    rennes.records.merge(write(new, writer, 1, forbidden, 1))
    # Only a site's own scan finds a change on its disk.
    for node in (rennes, paris):
        audit(node, ['rejected'])


def test_an_audit_waits_for_a_write_that_is_being_replicated(cloud):
    paris, *_ = cloud
    paris.images.create(b'data')
    assert audit(paris) == (0, 0)


def test_the_progress_of_garbage_collection_is_no_difference(make_cloud):
    cloud = make_cloud('paris', 'rennes')
    paris, rennes = cloud
    image = paris.images.create(b'data', geo_policy='everywhere')
    cloud.wait_for(lambda: rennes.has(image))
    paris.images.delete(image)
    cloud.sleep(30)
    # The trash period has ended only at paris.
    deleted = paris.records.get('image', image)
    paris.records.merge(deletion_markers.make_marker(deleted))
    for record in list(paris.records.everything()):
        paris.records.gc.drop(record.key)
    assert audit(rennes) == audit(paris) == (0, 0)
