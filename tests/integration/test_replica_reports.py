# SPDX-License-Identifier: Apache-2.0
"""P8, P9: replica reports describe verified data. A lost replica is withdrawn
immediately, and a required replica is downloaded again.
"""

import shutil
import tempfile
import threading
from pathlib import Path

import pytest

from glance_geo.core import errors
from glance_geo.core.topology import node_name
from glance_geo.operations import referenced_data
from glance_geo.replication.replicas import leases
from glance_geo.store.chunks import check
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    data_of,
    has_complete_replica,
    read,
    wait,
)
from tests.support.lease_requests import grant_lease
from tests.support.packs import flip
from tests.support.report_helpers import reported_chunk_counts

pytestmark = pytest.mark.system

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture


def restart(site, peers, *, empty='', older=None):
    """Stop a site's agent and store, damage the directory, and restart."""
    directory, port = site.store.path, site.port
    site.stop()
    # Rename atomically: a thread of the old agent may still open the index,
    # which creates files.
    lost = Path(tempfile.mkdtemp(dir=site.folder))
    if empty == 'folder' or older:
        directory.rename(lost)
    if older:
        shutil.copytree(older, directory)
    elif empty == 'packs':
        (directory / 'packs').rename(lost)
    site.store = ChunkStore(directory)
    site.connect(peers)
    site.serve(port)
    site.run()


def copied(sites, **properties):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(1_500_000), **properties)
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    wait(
        lambda: (
            reported_chunk_counts(nantes, 'rennes')[-1:]
            == [rennes.store.view([IMAGE], manifest).chunk_counts()[1]]
        )
    )
    return manifest


@pytest.mark.parametrize('empty', ['folder', 'packs'])
def test_p9_a_lost_replica_is_withdrawn_at_the_next_start(sites, empty):
    paris, rennes, nantes = sites
    copied(sites)
    restart(rennes, [paris, nantes], empty=empty)
    for site in sites:
        wait(lambda s=site: reported_chunk_counts(s, 'rennes') == [0])


@pytest.mark.parametrize('empty', ['folder', 'packs'])
def test_p9_a_required_replica_is_downloaded_again(sites, empty):
    paris, rennes, nantes = sites
    manifest = copied(sites, geo_policy='everywhere')
    restart(rennes, [paris, nantes], empty=empty)
    wait(lambda: has_complete_replica(rennes, manifest))
    assert read(rennes, manifest) == data_of(1_500_000)


def test_p9_a_store_older_than_the_metadata_withdraws_its_reports(
    sites, tmp_path
):
    paris, rennes, nantes = sites
    shutil.copytree(rennes.store.path, tmp_path / 'backup')
    copied(sites)
    restart(rennes, [paris, nantes], older=tmp_path / 'backup')
    wait(lambda: reported_chunk_counts(paris, 'rennes') == [0])


@pytest.mark.parametrize('wanted', [True, False])
def test_p9_gc_detects_data_lost_while_the_agent_runs(sites, wanted):
    paris, rennes, _ = sites
    manifest = copied(
        sites, **({'geo_policy': 'everywhere'} if wanted else {})
    )
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    for path in rennes.store.pack_files():
        path.unlink()
    rennes.agent.chunks.collector.collect(always=False)
    assert reported_chunk_counts(rennes, 'rennes') == [0]
    if wanted:
        wait(lambda: has_complete_replica(rennes, manifest))
    else:
        wait(lambda: reported_chunk_counts(paris, 'rennes') == [0])
    assert read(rennes, manifest) == data_of(1_500_000)


def test_p9_status_lists_damaged_images_that_only_this_site_had(sites):
    paris = sites[0]
    paris.create(data_of(1_500_000))
    wait(lambda: reported_chunk_counts(paris, 'paris'))
    for path in paris.store.pack_files():
        path.unlink()
    paris.agent.chunks.collector.collect()
    assert IMAGE in paris.agent.status().store.damaged
    # The status also reports the error that stops garbage collection.
    with paris.store.index.transaction() as connection:
        connection.execute('DELETE FROM packs')
        connection.execute('DELETE FROM chunks')
    (paris.store.directory.packs / 'x.pack').write_bytes(b'GGPACK2\n')
    paris.create(data_of(1_000))
    with paris.store.index.transaction() as connection:
        connection.execute('DELETE FROM packs')
    with pytest.raises(errors.StoreUnusable):
        paris.agent.chunks.collector.collect()
    assert 'rebuild-index' in paris.agent.status().store.error


@pytest.mark.parametrize('part', ['chunk', 'segment'])
def test_p8_no_lease_is_granted_on_index_rows_alone(sites, part):
    paris, rennes, _ = sites
    manifest = copied(sites)
    view = paris.store.view([IMAGE], manifest)
    names = [name for names, _ in view.walk() for name in names]
    name = names[1 if part == 'segment' else 9]
    position = view.locate([name])[name]
    file = paris.store.index.pack_file(position.pack)
    flip(
        paris.store.directory.packs / f'{file}.pack',
        position.offset + position.stored // 2,
    )
    if part == 'chunk':
        assert view.chunk_counts()[0] == view.chunk_counts()[1], (
            'the rows say nothing'
        )
    assert 'no complete replica' in grant_lease(
        paris.agent, 'rennes', IMAGE, manifest
    )
    assert not paris.store.refs.leases()


def test_p8_a_lease_is_granted_after_a_slow_verification(sites, monkeypatch):
    paris = sites[0]
    manifest = copied(sites)
    monkeypatch.setattr(leases, 'WAIT_SECONDS', 0)
    manager, resume = paris.agent.storage.leases, threading.Event()
    reads_well = manager._is_intact
    monkeypatch.setattr(
        manager,
        '_is_intact',
        lambda *arguments: resume.wait(20) and reads_well(*arguments),
    )
    assert grant_lease(paris.agent, 'rennes', IMAGE, manifest) is False
    assert not paris.store.refs.leases()
    resume.set()
    wait(lambda: grant_lease(paris.agent, 'rennes', IMAGE, manifest) is True)
    assert paris.store.refs.leases()


def test_p8_a_damaged_replica_is_dropped_to_unblock_gc(sites):
    _, rennes, _ = sites
    manifest = copied(sites)
    view = rennes.store.view([IMAGE], manifest)
    name = view.manifest().segments[0].name
    position = view.locate([name])[name]
    flip(
        rennes.store.directory.packs
        / f'{rennes.store.index.pack_file(position.pack)}.pack',
        position.offset + position.stored // 2,
    )
    assert rennes.agent.chunks.collector.collect().blocked == [IMAGE]
    assert not rennes.store.refs.all(), 'another site keeps its own'
    assert not rennes.agent.chunks.collector.collect().blocked
    assert read(rennes, manifest) == data_of(1_500_000)


def test_p8_chunks_reused_by_a_transfer_are_protected_from_gc(
    sites, monkeypatch
):
    """The chunks belong to another image that was just deleted."""
    paris, rennes, _ = sites
    manifest = copied(sites)
    other = IMAGE[:-1] + '6'
    rennes.store.add_replica(other, manifest, '')
    from glance_geo.store.chunks import gc

    start = gc._begin
    view = rennes.store.view([IMAGE], manifest)
    names = [name for names, _ in view.walk() for name in names]
    for image in (IMAGE, other):
        rennes.store.drop_replica(image, manifest)

    def begun(store):
        state = start(store)
        # The transfer restarts and finds all chunks locally.
        store.add_replica(IMAGE, manifest, '')
        rennes.agent.transfers.fetcher.ensure(IMAGE, manifest, names)
        return state

    monkeypatch.setattr(gc, '_begin', begun)
    rennes.store.collect()
    monkeypatch.undo()
    assert has_complete_replica(rennes, manifest)


def test_p9_store_check_takes_expected_replicas_from_metadata(sites):
    """The check reports the replicas and uploads missing from an emptied
    store.
    """
    paris, rennes, _ = sites
    manifest = copied(sites)
    for site in (paris, rennes):

        def expected(site=site):
            return referenced_data.list_expected_replicas(
                site.records, site.name, node_name(site.name)
            )

        assert list(check.check(site.store, expected=expected())) == []
        empty = ChunkStore(site.folder / 'empty')
        (problem,) = check.check(empty, expected=expected())
        assert (problem.kind, problem.subject, problem.manifest) == (
            'image',
            IMAGE,
            manifest,
        )
        empty.close()
