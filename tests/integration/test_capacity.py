# SPDX-License-Identifier: Apache-2.0
"""Capacity checks (P8, P9).

A pull that cannot fit is not started, replicas leave free space for uploads,
and the size of the disk counts as a limit.
"""

import math
from types import SimpleNamespace

import pytest

from glance_geo.cmd import store as commands
from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.core.images.manifest import name_of
from glance_geo.core.replicas.model import ReplicaState
from glance_geo.replication.replicas import (
    chunk_backend,
    eviction,
    maintenance,
    watcher,
)
from glance_geo.replication.transfer import writer
from glance_geo.store.chunks.chunkstore import ChunkStore
from tests.support import agents
from tests.support.agents import wait
from tests.support.commands import App
from tests.support.packs import flip
from tests.support.small_stores import BIG, MB, OTHER, SMALL, create, fetch

pytestmark = pytest.mark.system

authority = agents.authority  # fixtures
sites = agents.sites


@pytest.fixture(autouse=True)
def _impatient(monkeypatch):
    monkeypatch.setattr(maintenance, '_PRESSURE_SECONDS', 0.1)
    monkeypatch.setattr(watcher, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(chunk_backend, '_POLL_SECONDS', 0.1)
    monkeypatch.setattr(eviction, '_CHECK_SECONDS', 0.1)


def is_complete(site, image, manifest):
    here, total, _ = site.store.view([image], manifest).chunk_counts()
    return bool(total) and here == total


def test_p8_a_pull_that_cannot_fit_is_not_started_and_evicts_nothing(
    sites, rng
):
    paris, rennes, _ = sites
    cached_manifest = create(paris, SMALL, rng.randbytes(3 * MB))
    fetch(rennes, SMALL, cached_manifest)
    rennes.store.limit = 10 * MB
    big = create(paris, BIG, rng.randbytes(20 * MB), geo_policy='everywhere')
    wait(lambda: agents.fetch_state(rennes, BIG) is ReplicaState.DOES_NOT_FIT)
    rennes.agent.chunks.collector.collect()
    assert rennes.store.used_bytes() < 4 * MB, 'it was not begun'
    assert is_complete(rennes, SMALL, cached_manifest)
    create(rennes, OTHER, rng.randbytes(5 * MB))
    text = agents.fetches_of(rennes).status(BIG).error
    assert '19.1 MiB more' in text and '9.5 MiB' in text
    assert rennes.agent.status().pulls['does not fit'] == 1
    # The pull starts when there is enough free space.
    rennes.store.limit = 60 * MB
    wait(lambda: is_complete(rennes, BIG, big))
    wait(lambda: agents.fetch_state(rennes, BIG) is None)


def test_p8_a_pull_evicts_only_as_much_as_it_needs(sites, rng):
    """Both replicas can have been read in the same second, so either may be
    evicted. ``test_simulated_capacity.py`` checks the order.
    """
    paris, rennes, _ = sites
    manifests = {}
    for image in (SMALL, OTHER):
        manifests[image] = create(paris, image, rng.randbytes(4 * MB))
        fetch(rennes, image, manifests[image])
    rennes.store.limit = 14 * MB
    big = create(paris, BIG, rng.randbytes(7 * MB), geo_policy='everywhere')
    wait(lambda: is_complete(rennes, BIG, big))
    assert sum(is_complete(rennes, *entry) for entry in manifests.items()) == 1
    assert rennes.agent.chunks.evictor.stats.replicas == 1


def test_p8_a_replica_that_was_just_read_is_evicted_for_an_upload(
    sites, rng, monkeypatch
):
    """The write session of the transfer is still open."""
    monkeypatch.setattr(writer, '_IDLE_SECONDS', math.inf)
    monkeypatch.setattr(writer, '_SESSION_SECONDS', math.inf)
    paris, rennes, _ = sites
    manifest = create(paris, SMALL, rng.randbytes(3 * MB))
    wait(lambda: rennes.records.get('image', SMALL))
    rennes.agent.transfers.fetcher.pull(SMALL, manifest)
    rennes.agent.chunks.collector.update_evictable(SMALL)
    rennes.store.limit = 3 * MB
    assert rennes.agent.chunks.maintenance.free_space()
    create(rennes, OTHER, rng.randbytes(2 * MB))


@pytest.mark.parametrize('writers', [1, 5])
@pytest.mark.parametrize('before', [0, 3], ids=['at first', 'meanwhile'])
def test_p8_replicas_respect_even_a_small_reserve(
    tmp_path, rng, writers, before
):
    """The reserve is small if other files fill the disk, possibly during the
    transfer.
    """
    store, size = ChunkStore(tmp_path, upload_share=0.4), 20_000
    sessions = [store.session(f'project{n}', True) for n in range(writers)]

    def put(session):
        data = rng.randbytes(size)
        session.put(name_of(data), *compression.compress(data), size)

    for session in sessions * before:
        put(session)
        session.flush()
    store.limit = 2 * MB
    with pytest.raises(errors.StoreFull, match='reserved for uploads'):
        for session in sessions * 200:
            put(session)
    for session in sessions:
        session.commit()
    assert store.capacity().free_for_replicas > -2 * size * writers
    store.close()


def test_a_pull_stops_when_an_upload_uses_the_free_space(
    sites, rng, monkeypatch
):
    paris, rennes, _ = sites
    rennes.store.limit = 20 * MB
    rennes.store._upload_share = 0.25
    check = rennes.agent.chunks.capacity.check
    uploads = []

    def late(image_info, manifest, part):
        check(image_info, manifest, part)
        if rennes.store.view([BIG], manifest).coverage().size and not uploads:
            uploads.append(create(rennes, OTHER, rng.randbytes(12 * MB)))

    monkeypatch.setattr(rennes.agent.chunks.capacity, 'check', late)
    create(paris, BIG, rng.randbytes(11 * MB), geo_policy='everywhere')
    wait(lambda: agents.fetch_state(rennes, BIG) is ReplicaState.DOES_NOT_FIT)
    assert rennes.store.capacity().free_for_uploads > 2 * MB
    # The partial replica is useless, and is evicted to free space for uploads.
    wait(lambda: rennes.store.capacity().free_for_uploads > 7 * MB)
    assert is_complete(rennes, OTHER, uploads[0])


def test_p8_the_disk_size_is_a_limit(sites, rng, monkeypatch):
    paris, rennes, _ = sites
    size = 10 * MB
    monkeypatch.setattr(
        rennes.store.directory,
        'free_bytes',
        lambda: size - sum(rennes.store.directory.pack_sizes().values()),
    )
    cached_manifest = create(paris, SMALL, rng.randbytes(6 * MB))
    fetch(rennes, SMALL, cached_manifest)
    rennes.store.request_space = rennes.agent.chunks.maintenance.free_space
    uploaded = create(rennes, OTHER, rng.randbytes(8 * MB))
    assert is_complete(rennes, OTHER, uploaded)
    assert not rennes.store.find_image_id([SMALL], cached_manifest), (
        'it made room'
    )
    with pytest.raises(errors.StoreFull):
        create(rennes, BIG, rng.randbytes(8 * MB))
    assert is_complete(rennes, OTHER, uploaded)


def collect(site, monkeypatch):
    """Run ``store gc`` at a site; return (exit status, stdout, stderr)."""
    monkeypatch.setattr(
        commands.local,
        'local_agent',
        lambda conf: SimpleNamespace(call=site.agent.local_server._dispatch),
    )
    app = App()
    command = commands.StoreGC(app, None)
    code = command.run(command.get_parser('x').parse_args([]))
    return code, app.stdout.getvalue(), app.stderr.getvalue()


def test_gc_reports_why_it_is_blocked(sites, rng, monkeypatch):
    paris, rennes, nantes = sites
    cached_manifest = create(paris, SMALL, rng.randbytes(3 * MB))
    fetch(rennes, SMALL, cached_manifest)
    assert collect(rennes, monkeypatch)[::2] == (0, '')
    # A replica should be evicted, but no site can grant a lease.
    rennes.store.limit = 2 * MB
    for site in (paris, nantes):
        site.serving.stop()
        site.serving = None
    code, _, text = collect(rennes, monkeypatch)
    assert code == 1 and SMALL in text and 'granted a lease' in text
    # A manifest that can't be read.
    view = paris.store.view([SMALL], cached_manifest)
    name = view.manifest().segments[0].name
    position = view.locate([name])[name]
    flip(
        paris.store.directory.packs
        / f'{paris.store.index.pack_file(position.pack)}.pack',
        position.offset + position.stored // 2,
    )
    code, table, text = collect(paris, monkeypatch)
    assert code == 1 and SMALL in text and SMALL in table
    assert '--repair' in text
