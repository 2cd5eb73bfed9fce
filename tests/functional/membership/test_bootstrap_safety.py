# SPDX-License-Identifier: Apache-2.0
"""P1: a command deletes local data only after it has the replacement, or knows
which data will be lost.
"""

import itertools

import pytest

from glance_geo.operations import record_files, sites
from glance_geo.replication.rpc import framing
from tests.support.agents.membership import bootstrap, list_peer, readmit
from tests.support.golden import samples
from tests.support.records.markers import ID
from tests.support.records.stored_records import digest_of

UNSEEN = '22222222-2222-3333-4444-555555555555'


@pytest.fixture
def cloud(make_cloud):
    """Nantes was retired with the unreplicated image ``UNSEEN``, and is ready
    for its bootstrap from paris.
    """
    cloud = make_cloud('paris', 'nantes')
    paris, nantes = cloud
    paris.images.create(id=ID)
    cloud.sync()
    nantes.stop()
    nantes.images.create(id=UNSEEN)
    paris.run('site', 'retire', 'nantes', '--force')
    readmit(cloud, nantes, paris)
    return cloud


def test_p1_a_failed_download_changes_nothing(cloud):
    paris, nantes = cloud
    before = digest_of(nantes.records)
    for rewrite in (
        lambda body: body[:-20],
        lambda body: b''.join(framing.frames([b'\1broken'], framing.pack({}))),
        lambda body: b''.join(framing.frames([], b'\1')),
    ):
        paris.tamper['/v1/records'] = rewrite
        assert bootstrap(nantes, paris).status == 1
    paris.tamper.clear()
    paris.records.replication.writer.renew('a test')
    assert 'is outdated' in bootstrap(nantes, paris).messages
    paris.records.rollbacks.mark_caught_up()
    (nantes.data / 'unseen.geo').write_text('precious')
    assert 'move it away' in bootstrap(nantes, paris).messages
    assert (nantes.data / 'unseen.geo').read_text() == 'precious'
    assert digest_of(nantes.records) == before
    assert paris.status().retired == ['nantes']


def test_p1_unreplicated_records_are_exported_and_can_be_imported(cloud):
    paris, nantes = cloud
    nantes.records.quarantine.add('damaged', 'image/z', 'a test', b'\1z')
    result = bootstrap(nantes, paris).output
    assert (result['differing'], result['exported']) == (0, 1)
    nantes.restart()
    assert nantes.images.list().keys() == {ID}
    assert [entry.key for entry in nantes.status().quarantined] == ['image/z']
    # The import replicates even if all vectors cover its writes, as they do
    # once the sites have pruned the incarnation that made them.
    export = nantes.data / 'unseen.geo'
    (record,) = record_files.read(str(export))[1]
    for node in cloud:
        node.records.replication.advance(record.seen)
    merge = 'backup', 'restore', export, '--merge'
    assert nantes.run(*merge)['changed'] == 1
    cloud.sync()
    assert paris.images.list().keys() == {ID, UNSEEN}
    vector = nantes.status().vector
    assert nantes.run(*merge)['changed'] == 0
    assert nantes.status().vector == vector


def test_p1_a_link_failure_after_the_download_loses_nothing(cloud):
    paris, nantes = cloud
    is_cut = itertools.count()
    paris.tamper['/v1/records'] = lambda body: (
        body[:3] if next(is_cut) else body
    )
    assert 'Run the command again' in bootstrap(nantes, paris).messages
    assert nantes.records.get('image', ID)
    paris.tamper.clear()
    assert bootstrap(nantes, paris).status == 0
    assert digest_of(nantes.records) == digest_of(paris.records)


def test_a_new_site_is_admitted_and_copies_the_records_in_one_page(
    make_cloud, tmp_path
):
    cloud = make_cloud('paris')
    (paris,) = cloud
    lyon, steps = cloud.add('lyon'), []
    for number in range(300):
        paris.records.create('image', f'{number}', lambda _: {'name': 'x'})
    assert 'list lyon@HOST:PORT in' in bootstrap(lyon, paris).messages
    list_peer(paris, lyon)
    cloud.sleep(5)
    paris.requests.clear()
    sites.bootstrap_from(
        lyon.records,
        lyon.client(paris),
        str(tmp_path / 'unseen'),
        lambda *step: steps.append(step),
    )
    assert digest_of(lyon.records) == digest_of(paris.records)
    assert paris.requests.count('/v1/records') == 2, 'one page, and a check'
    for phase in ('fetch', 'load'):
        first, *_, last = (step for step in steps if step[0] == phase)
        assert first[1] in (0, 1) and last[1] == last[2] > 0


def test_p1_a_file_is_only_merged_on_request(cloud, tmp_path):
    paris, nantes = cloud
    nantes.run('backup', 'create', tmp_path / 'backup', '--data', 'none')
    (file,) = tmp_path.glob('backup/metadata-*.geo')
    restore = 'backup', 'restore', file
    for options in (
        [],
        ['--merge', '--image', ID],
        ['--merge', '--no-metadata'],
    ):
        assert 'give --merge' in paris.attempt(*restore, *options).messages
    assert paris.run(*restore, '--merge', '--dry-run')['records'] > 2
    assert UNSEEN not in paris.images.list()
    paris.run(*restore, '--merge')
    assert UNSEEN in paris.images.list()
    paris.images.create()  # Unlike a restored node, the site accepts writes.


def test_the_metadata_export_of_0_10_0_is_merged(make_cloud):
    (lille,) = make_cloud('lille')
    export = samples.ROOT / '0.10.0' / 'export.geo'
    result = lille.run('backup', 'restore', export, '--merge')
    assert result['changed'] == result['records'] > 0
    assert lille.images.show(samples.IMAGE).name == 'golden'
