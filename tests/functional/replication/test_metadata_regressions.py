# SPDX-License-Identifier: Apache-2.0
"""P4: rare orders of writes, pulls and restores that once lost metadata.

The sites are disconnected, so that records travel only when a test says so.
"""

import contextlib
import itertools

import pytest

from glance_geo.core import errors
from glance_geo.replication.sync.pull import pull
from tests.support.agents.membership import bootstrap, readmit
from tests.support.attacks.members import frames, frames_in
from tests.support.cloud.images import RequestFailed
from tests.support.records.audits import audit
from tests.support.records.markers import ID
from tests.support.records.stored_records import digest_of


@pytest.fixture
def cloud(make_cloud):
    """Three disconnected sites without a trash period."""
    cloud = make_cloud(geo_trash_days=0)
    disconnect(cloud)
    return cloud


def disconnect(cloud):
    for node in cloud:
        cloud.isolate(node)


def call(node, function, *arguments):
    """Call a function of a node's data API."""
    return node.api.program.run(
        getattr(node.api.db, function), node.images.context, *arguments
    )


def deliver(cloud, source, target, method=pull):
    """Let a site receive records by one pull or audit, and by nothing else."""
    target.stop()
    cloud.cuts.remove((target.site, source.site))
    target.api.program.run(method, target.records, target.client(source))
    disconnect(cloud)
    target.start()


def interrupted_pull(source):
    """Return a method for ``deliver`` that loses the source's vector."""

    def method(records, peer):
        source.tamper['/v1/records'] = lambda body: frames(frames_in(body)[0])
        with pytest.raises(errors.GeoError):
            pull(records, peer)
        source.tamper.clear()

    return method


def back_up(node):
    """Return a function that restores the node's current metadata."""
    node.stop()
    saved = (node.data / 'metadata.db').read_bytes()
    node.start()

    def restore():
        node.stop()
        (node.data / 'metadata.db').write_bytes(saved)
        node.start()

    return restore


def rejoin(cloud, node, source):
    """Bootstrap a retired site again."""
    cloud.cuts -= set(itertools.permutations((node.site, source.site)))
    readmit(cloud, node, source)
    assert bootstrap(node, source).status == 0
    node.start()


def resends_records(cloud):
    """Return True if a pull between any two sites carries a record."""
    sent = []

    def observe(body):
        sent.extend(frames_in(body)[0])
        return body

    for source, target in itertools.permutations(cloud, 2):
        source.tamper['/v1/records'] = observe
        with contextlib.suppress(errors.GeoError):
            target.api.program.run(pull, target.records, target.client(source))
        source.tamper.clear()
    return bool(sent)


def converge(cloud):
    """Repair the links, and wait until the sites are equal and quiet."""
    cloud.heal()
    cloud.wait_for(
        lambda: (
            len({digest_of(node.records) for node in cloud}) == 1
            and not any(n.records.replication.stale_reason for n in cloud)
            and not resends_records(cloud)
        ),
        600,
    )


def wait_for_collection(cloud, *nodes):
    cloud.wait_for(
        lambda: not any(node.records.get('image', ID) for node in nodes), 600
    )


# -- concurrent changes -----------------------------------------------------
def test_p4_an_upload_keeps_the_changes_that_its_site_has_not_seen(cloud):
    paris, rennes, _ = cloud
    paris.images.create(id=ID)
    deliver(cloud, paris, rennes)
    paris.images.update(ID, color='red', visibility='private', tags={'new'})
    # Only the handover of the home site can tell rennes about the changes.
    rennes.tamper['/v1/records'] = paris.tamper['/v1/records'] = lambda _: b''
    cloud.heal()
    with pytest.raises(
        RequestFailed, match=r'HTTP 409.*changed at site paris'
    ):
        rennes.images.upload(ID, b'data')
    rennes.images.upload(ID, b'data')
    rennes.tamper.clear()
    paris.tamper.clear()
    converge(cloud)
    image = paris.images.show(ID)
    assert (image.status, image.visibility) == ('active', 'private')
    assert (image.tags, image.extra_properties['color']) == ({'new'}, 'red')


def test_p4_a_deactivation_wins_over_a_later_reactivation(cloud):
    paris, rennes, _ = cloud
    paris.images.create(b'data', id=ID)
    deliver(cloud, paris, rennes)
    call(paris, 'image_update', ID, {'status': 'deactivated'})
    cloud.sleep(1)
    for status in ('deactivated', 'active'):
        call(rennes, 'image_update', ID, {'status': status})
    converge(cloud)
    assert rennes.images.show(ID).status == 'deactivated'


def test_p4_an_answer_does_not_apply_to_a_later_membership(cloud):
    paris, rennes, _ = cloud
    values = {'image_id': paris.images.create(id=ID), 'member': 'guest'}
    first = call(paris, 'image_member_create', values)['id']
    deliver(cloud, paris, rennes)
    call(paris, 'image_member_delete', first)
    call(paris, 'image_member_create', values)
    cloud.sleep(1)
    call(rennes, 'image_member_update', first, {'status': 'accepted'})
    converge(cloud)
    (member,) = call(rennes, 'image_member_find', ID)
    assert member['status'] == 'pending'


# -- namespaces -------------------------------------------------------------
def create_namespace(node, label):
    values = {'namespace': 'N', 'display_name': label, 'owner': 'demo'}
    call(node, 'metadef_namespace_create', values)


def test_p4_the_same_tag_from_two_sites_is_no_conflict(cloud):
    paris, rennes, _ = cloud
    create_namespace(paris, 'first')
    deliver(cloud, paris, rennes)
    for node in (paris, rennes):
        call(node, 'metadef_tag_create', 'N', {'name': 'tag'})
        cloud.sleep(1)
    converge(cloud)
    assert len(call(paris, 'metadef_tag_get_all', 'N')) == 1
    assert not paris.run('conflicts', 'list')


@pytest.mark.parametrize(
    'steps, survivors',
    [
        pytest.param(
            'paris +a, rennes +b, paris -, paris <rennes, paris +c',
            'bc',
            id='recreated beside a displaced one',
        ),
        pytest.param(
            'paris +a, rennes <paris, paris -, nantes +b, paris +c',
            'bc',
            id='a third site has the replaced one',
        ),
        pytest.param(
            'paris +a, paris -, rennes +b, nantes <rennes, rennes -, '
            'rennes <paris, rennes +c',
            'c',
            id='two deleted ones are replaced',
        ),
        pytest.param(
            'nantes +a, paris +b, nantes -, rennes <nantes, rennes +c, '
            'rennes <paris, nantes <paris',
            'bc',
            id='displaced by two different ones',
        ),
    ],
)
def test_p4_each_namespace_exists_once_until_it_is_deleted(
    cloud, steps, survivors
):
    """A site creates (+) or deletes (-) a namespace, or pulls (<)."""
    nodes = {node.site: node for node in cloud}
    for site, step in map(str.split, steps.split(',')):
        if step[0] == '+':
            create_namespace(nodes[site], step[1:])
        elif step[0] == '<':
            deliver(cloud, nodes[step[1:]], nodes[site])
        else:
            call(nodes[site], 'metadef_namespace_delete', 'N')
        cloud.sleep(1)
    converge(cloud)
    for node in cloud:
        rows = call(node, 'metadef_namespace_get_all')
        assert sorted(row['display_name'] for row in rows) == [*survivors]


# -- IDs of deleted images --------------------------------------------------
def test_p7_a_deleted_id_stays_taken_at_a_site_that_rejoined(cloud):
    paris, _, nantes = cloud
    cloud.heal()
    paris.images.delete(paris.images.create(id=ID))
    cloud.sync()
    wait_for_collection(cloud, *cloud)
    paris.run('site', 'retire', 'nantes', '--force')
    rejoin(cloud, nantes, paris)
    with pytest.raises(RequestFailed, match='HTTP 409'):
        nantes.images.of('another project').create(id=ID)


def test_p7_an_id_stays_taken_at_a_site_that_has_only_the_displaced_image(
    cloud,
):
    paris, rennes, nantes = cloud
    restore = back_up(nantes)
    rennes.images.delete(rennes.images.create(id=ID))
    cloud.sleep(1)
    paris.images.create(id=ID)
    converge(cloud)
    wait_for_collection(cloud, *cloud)
    restore()
    cloud.wait_for(
        lambda: (
            nantes.images.list()
            and not nantes.records.replication.stale_reason
        )
    )
    with pytest.raises(RequestFailed, match='HTTP 409'):
        nantes.images.create(id=ID)


# -- writes that no version vector covers -----------------------------------
@pytest.mark.parametrize('is_audit', [True, False], ids=['audit', 'pull'])
def test_p4_a_restored_site_gets_back_a_write_that_no_vector_covers(
    cloud, is_audit
):
    paris, rennes, _ = cloud
    restore = back_up(paris)
    paris.images.create(id=ID)
    deliver(
        cloud, paris, rennes, audit if is_audit else interrupted_pull(paris)
    )
    assert ID in rennes.images.list()
    restore()
    converge(cloud)
    assert ID in paris.images.list()


@pytest.mark.parametrize('is_deleted', [False, True], ids=['live', 'deleted'])
def test_p4_an_audited_write_outlives_its_retired_site(cloud, is_deleted):
    paris, rennes, nantes = cloud
    paris.images.create(id=ID)
    if is_deleted:
        paris.images.delete(ID)
    deliver(cloud, paris, nantes, audit)
    assert nantes.records.get('image', ID)
    rennes.run('site', 'retire', 'paris', '--force')
    cloud.remove(paris)
    converge(cloud)
    if is_deleted:
        wait_for_collection(cloud, *cloud)
    else:
        assert ID in rennes.images.list()


def test_p4_a_restored_site_gets_back_a_write_despite_a_retirement(cloud):
    """The retired site has a later write of the same incarnation."""
    paris, rennes, nantes = cloud
    restore = back_up(paris)
    paris.images.create(id=ID)
    deliver(cloud, paris, rennes, audit)
    paris.images.create()
    deliver(cloud, paris, nantes, audit)
    restore()
    rennes.run('site', 'retire', 'nantes', '--force')
    cloud.remove(nantes)
    converge(cloud)
    assert [*paris.images.list()] == [ID]


def test_p4_a_site_that_rejoined_gets_back_its_audited_writes(cloud):
    paris, rennes, nantes = cloud
    nantes.images.create(id=ID, color='red')
    paris.run('site', 'retire', 'nantes', '--force')
    deliver(cloud, nantes, rennes, audit)
    rennes.images.update(ID, color=None)
    rejoin(cloud, nantes, paris)
    converge(cloud)
    assert 'color' not in nantes.images.show(ID).extra_properties


def test_p4_an_audit_ends_the_resending_of_a_collected_tombstone(cloud):
    """Only nantes has the last write that the retired site made to it."""
    paris, rennes, nantes = cloud
    paris.images.create(id=ID)
    converge(cloud)
    disconnect(cloud)
    rennes.images.update(ID, name='renamed')
    deliver(cloud, rennes, nantes, interrupted_pull(rennes))
    assert nantes.images.show(ID).name == 'renamed'
    paris.run('site', 'retire', 'rennes', '--force')
    cloud.remove(rennes)
    paris.images.delete(ID)
    cloud.heal()
    wait_for_collection(cloud, paris)
    for node in cloud:
        node.run('audit')
    converge(cloud)
    assert not nantes.images.list()
