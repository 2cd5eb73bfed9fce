# SPDX-License-Identifier: Apache-2.0
"""P1: a command deletes local data only after it has the replacement, or knows
which data will be lost.

If ``site bootstrap`` fails because of the peer or the network, the local
metadata is unchanged and the command can be run again.
"""

import json

import pytest
import webob

from glance_geo.core import errors
from glance_geo.core.records.resolution import resolved_values
from glance_geo.db.backends.memory import MemoryBackend
from glance_geo.db.records.record_store import RecordStore
from glance_geo.operations import quarantine, record_files
from glance_geo.replication.cluster import membership, retirement
from glance_geo.replication.rpc import framing
from glance_geo.replication.runtime.clock import SystemClock
from glance_geo.replication.sync import bootstrap
from tests.support import manual_sync
from tests.support.damage import damage
from tests.support.manual_sync import client, create, sync_sites
from tests.support.rebootstrap import Nantes
from tests.support.retirement import readmit
from tests.support.stored_records import digest_of

sites = manual_sync.sites  # a fixture


def modify_responses(paris, change):
    """Modify a site's responses to record requests; return an undo
    function.
    """
    server = paris.agent.peer_server

    def application(environ, start_response):
        response = webob.Request(environ).get_response(server)
        if environ['PATH_INFO'] == '/v1/records':
            change(response)
        return response(environ, start_response)

    paris.agent.peer_server = application

    def mend():
        paris.agent.peer_server = server

    return mend


def is_behind(paris):
    """Make the site stale, so that it rejects requests."""
    paris.records.replication.writer.renew('a test')
    return paris.records.rollbacks.mark_caught_up


def is_cut(paris):
    """Break the connection before the last bytes of the response."""

    def cut(response):
        response.app_iter = [response.body[:-20]]

    return modify_responses(paris, cut)


def sends_what_nobody_reads(paris):
    def spoil(response):
        response.app_iter = [
            b''.join(framing.frames([b'\1broken', b'\1too'], framing.pack({})))
        ]

    return modify_responses(paris, spoil)


def ends_with_no_vector(paris):
    def spoil(response):
        response.app_iter = [b''.join(framing.frames([], b'\1'))]

    return modify_responses(paris, spoil)


def refuses(paris):
    def spoil(response):
        response.status = 403

    return modify_responses(paris, spoil)


@pytest.mark.parametrize(
    'fault',
    [is_behind, is_cut, sends_what_nobody_reads, ends_with_no_vector, refuses],
)
def test_p1_metadata_is_reset_only_after_the_download_succeeds(
    sites, fault, tmp_path
):
    nantes, paris = sites['nantes'].records, sites['paris']
    create(paris, 'i', name='x')
    sync_sites(sites)
    create(sites['nantes'], 'alone', name='mine')
    retirement.retire(paris.records, 'nantes', 'paris', True)
    readmit(sites)
    before = list(nantes.everything()), nantes.replication.vector()
    begun = []

    def begin(seen):
        begun.append([record.id for record in bootstrap.unseen(nantes, seen)])
        quarantine.reset_metadata(nantes)

    undo = fault(paris)
    with pytest.raises(errors.GeoError):
        bootstrap.run(
            SystemClock(), nantes, client(sites, 'nantes', 'paris'), begin
        )
    assert not begun
    assert (list(nantes.everything()), nantes.replication.vector()) == before
    # The site still has its old metadata, so it is not a member yet.
    assert membership.retired(paris.records.get('site', 'nantes'))
    undo()
    bootstrap.run(
        SystemClock(), nantes, client(sites, 'nantes', 'paris'), begin
    )
    assert begun == [['alone']]
    assert not membership.retired(paris.records.get('site', 'nantes'))
    assert nantes.get('image', 'alone') is None
    assert digest_of(nantes) == digest_of(paris.records)


def test_p1_a_link_failure_after_the_download_loses_nothing(sites):
    """The second request fails: no record is missing, and the error is
    reported.
    """
    nantes, paris = sites['nantes'].records, sites['paris']
    create(paris, 'i', name='x')
    sync_sites(sites)
    retirement.retire(paris.records, 'nantes', 'paris', True)
    readmit(sites)
    responses = []

    def cut(response):
        responses.append(response)
        if len(responses) > 1:
            response.app_iter = [response.body[:3]]

    undo = modify_responses(paris, cut)
    run = (
        nantes,
        client(sites, 'nantes', 'paris'),
        lambda seen: quarantine.reset_metadata(nantes),
    )
    with pytest.raises(errors.Unreachable, match='Run the command again'):
        bootstrap.run(SystemClock(), *run)
    assert resolved_values(nantes.get('image', 'i'))['name'] == 'x'
    undo()
    bootstrap.run(SystemClock(), *run)
    assert digest_of(nantes) == digest_of(paris.records)


# -- other commands -----------------------------------------------------------
def test_p8_an_unreadable_record_blocks_retirement(sites):
    """An unreadable record may describe an image that only this site
    stores.
    """
    sync_sites(sites)
    create(
        sites['nantes'],
        'k',
        name='x',
        home='nantes',
        data={'status': 'active', 'bound': True, 'size': 5},
    )
    sync_sites(sites)
    paris = sites['paris'].records
    damage(paris, 'image/k', 'cut short')
    with pytest.raises(errors.PeerRefused, match='image k.*--force'):
        retirement.retire(paris, 'nantes', 'paris', False)
    assert not membership.retired(paris.get('site', 'nantes'))
    retirement.retire(paris, 'nantes', 'paris', True)
    assert membership.retired(paris.get('site', 'nantes'))


def test_p1_a_partial_export_does_not_replace_a_complete_one(tmp_path):
    records = RecordStore(MemoryBackend(), 'paris')
    for id in 'ik':
        records.create('image', id, lambda present: {'name': 'x'})
    path, unreadable = str(tmp_path / 'all.geo'), {}

    def export():
        return record_files.write(path, records.everything(), 2, unreadable)

    def there(name):
        return [record.id for record in record_files.read(name)[1]]

    assert export() == path and there(path) == ['i', 'k']
    damage(records, 'image/i', 'cut short')
    unreadable['image/i'] = 'a test'
    assert export() == f'{path}.incomplete'
    assert there(path) == ['i', 'k']
    assert there(f'{path}.incomplete') == ['k']
    unreadable.clear()
    assert export() == path and there(path) == ['k']


def test_p1_bootstrap_keeps_records_that_it_cannot_export(sites, tmp_path):
    """The command also does not overwrite the export of an earlier run."""
    directory = tmp_path / 'here'
    directory.mkdir()
    nantes = Nantes(sites, directory)
    before, export_file = nantes.holds(), nantes.file
    export_file.write_text('precious')
    assert 'move it away' in nantes.bootstrap(ok=False)
    assert export_file.read_text() == 'precious'
    assert nantes.holds() == before
    export_file.unlink()
    result = json.loads(nantes.bootstrap())
    assert result['differing'] == 0 and result['exported'] == 1
    records = nantes.open()
    assert resolved_values(records.get('image', 'i'))['name'] == 'x'
    assert records.get('image', 'alone') is None
    assert [entry.key for entry in quarantine.list_entries(records)] == [
        'image/z'
    ]
    (exported,) = record_files.read(str(export_file))[1]
    assert exported.id == 'alone'
    records.backend.close()
