# SPDX-License-Identifier: Apache-2.0
"""P1: a command that replaces, or gives up, what is here has first what takes
its place, or knows what that is.

``site bootstrap``: whatever goes wrong at the other site or on the way, the
metadata of this one is as it was, and may be tried again.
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
from glance_geo.replication.sync import bootstrap
from tests.support import manual_sync
from tests.support.damage import damage
from tests.support.manual_sync import client, create, sync_sites
from tests.support.rebootstrap import Nantes
from tests.support.retirement import readmit

sites = manual_sync.sites  # a fixture


def answers(paris, change):
    """Let a site answer something else to those who ask for records."""
    server = paris.agent.peer_server

    def application(environ, start_response):
        answer = webob.Request(environ).get_response(server)
        if environ['PATH_INFO'] == '/v1/records':
            change(answer)
        return answer(environ, start_response)

    paris.agent.peer_server = application

    def mend():
        paris.agent.peer_server = server

    return mend


def is_behind(paris):
    """It must sync in itself, and refuses."""
    paris.records._writer.renew('a test')
    return paris.records.mark_caught_up


def is_cut(paris):
    """The link breaks before the last bytes."""

    def cut(answer):
        answer.app_iter = [answer.body[:-20]]

    return answers(paris, cut)


def sends_what_nobody_reads(paris):
    def spoil(answer):
        answer.app_iter = [
            b''.join(framing.frames([b'\1broken', b'\1too'], framing.pack({})))
        ]

    return answers(paris, spoil)


def ends_with_no_vector(paris):
    def spoil(answer):
        answer.app_iter = [b''.join(framing.frames([], b'\1'))]

    return answers(paris, spoil)


def refuses(paris):
    def spoil(answer):
        answer.status = 403

    return answers(paris, spoil)


@pytest.mark.parametrize(
    'fault',
    [is_behind, is_cut, sends_what_nobody_reads, ends_with_no_vector, refuses],
)
def test_p1_nothing_goes_before_what_takes_its_place_is_here(
    sites, fault, tmp_path
):
    nantes, paris = sites['nantes'].records, sites['paris']
    create(paris, 'i', name='x')
    sync_sites(sites)
    create(sites['nantes'], 'alone', name='mine')
    retirement.retire(paris.records, 'nantes', 'paris', True)
    readmit(sites)
    before = list(nantes.everything()), nantes.vector()
    begun = []

    def begin(seen):
        begun.append([one.id for one in bootstrap.unseen(nantes, seen)])
        quarantine.reset_metadata(nantes)

    mend = fault(paris)
    with pytest.raises(errors.GeoError):
        bootstrap.run(nantes, client(sites, 'nantes', 'paris'), begin)
    assert not begun
    assert (list(nantes.everything()), nantes.vector()) == before
    # It has what it had, and so takes no part yet.
    assert membership.retired(paris.records.get('site', 'nantes'))
    mend()
    bootstrap.run(nantes, client(sites, 'nantes', 'paris'), begin)
    assert begun == [['alone']]
    assert not membership.retired(paris.records.get('site', 'nantes'))
    assert nantes.get('image', 'alone') is None
    assert nantes.digests() == paris.records.digests()


def test_p1_a_link_that_is_cut_after_that_leaves_all_of_it(sites):
    """The second exchange fails: nothing is lacking, the rest is said."""
    nantes, paris = sites['nantes'].records, sites['paris']
    create(paris, 'i', name='x')
    sync_sites(sites)
    retirement.retire(paris.records, 'nantes', 'paris', True)
    readmit(sites)
    asked = []

    def cut(answer):
        asked.append(answer)
        if len(asked) > 1:
            answer.app_iter = [answer.body[:3]]

    mend = answers(paris, cut)
    run = (
        nantes,
        client(sites, 'nantes', 'paris'),
        lambda seen: quarantine.reset_metadata(nantes),
    )
    with pytest.raises(errors.Unreachable, match='Run the command again'):
        bootstrap.run(*run)
    assert resolved_values(nantes.get('image', 'i'))['name'] == 'x'
    mend()
    bootstrap.run(*run)
    assert nantes.digests() == paris.records.digests()


# -- other commands -----------------------------------------------------------
def test_p8_a_site_is_not_retired_by_what_can_not_be_read(sites):
    """A record that can't be read may be of an image that it alone holds."""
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


def test_p1_a_whole_export_is_not_replaced_by_a_part(tmp_path):
    made = RecordStore(MemoryBackend(), 'paris')
    for id in 'ik':
        made.create('image', id, lambda present: {'name': 'x'})
    path, lacks = str(tmp_path / 'all.geo'), {}

    def export():
        return record_files.write(path, made.everything(), 2, lacks)

    def there(name):
        return [record.id for record in record_files.read(name)[1]]

    assert export() == path and there(path) == ['i', 'k']
    damage(made, 'image/i', 'cut short')
    lacks['image/i'] = 'a test'
    assert export() == f'{path}.incomplete'
    assert there(path) == ['i', 'k']
    assert there(f'{path}.incomplete') == ['k']
    lacks.clear()
    assert export() == path and there(path) == ['k']


def test_p1_the_command_keeps_what_it_can_not_put_aside(sites, tmp_path):
    """Nor does it write over what an earlier one put aside."""
    here = tmp_path / 'here'
    here.mkdir()
    nantes = Nantes(sites, here)
    before, there = nantes.holds(), nantes.file
    there.write_text('precious')
    assert 'move it away' in nantes.bootstrap(ok=False)
    assert there.read_text() == 'precious'
    assert nantes.holds() == before
    there.unlink()
    done = json.loads(nantes.bootstrap())
    assert done['differing'] == 0 and done['set_aside'] == 1
    made = nantes.open()
    assert resolved_values(made.get('image', 'i'))['name'] == 'x'
    assert made.get('image', 'alone') is None
    assert [one.key for one in quarantine.list_entries(made)] == ['image/z']
    (kept,) = record_files.read(str(there))[1]
    assert kept.id == 'alone'
    made.backend.close()
