# SPDX-License-Identifier: Apache-2.0
"""Pass-through reads, whose chunks cannot be stored locally.

A read succeeds even if the store is at its limit, or the disk is full or
read-only.
"""

import io

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import ReadPosition
from glance_geo.replication.api.listeners import serve_local
from glance_geo.replication.rpc.local_client import LocalAgent
from glance_geo.store.chunks import packs
from glance_geo.store.chunks.view import LocalChunkView
from glance_geo.store.download import ImageReader
from glance_geo.store.upload import upload
from tests.support import agents
from tests.support.agents import IMAGE, data_of, read, wait

authority = agents.authority  # fixtures
sites = agents.sites
OTHER = '22222222-2222-3333-4444-555555555555'


def _at_its_limit(site, monkeypatch):
    upload(
        site.store, OTHER, '0' * 16, io.BytesIO(b'x' * 5000), 5000, 'sha512'
    )
    site.store.limit = 1


def _disk_full(site, monkeypatch):
    monkeypatch.setattr(site.store.directory, 'free_bytes', lambda: -1)


def _disk_fills_up(site, monkeypatch):
    """Make the disk fill up during the fetch."""
    append, count = packs.PackWriter.append, [0]

    def full(self, *arguments):
        count[0] += 1
        if count[0] > 30:
            raise OSError(28, 'No space left on device')
        return append(self, *arguments)

    monkeypatch.setattr(packs.PackWriter, 'append', full)


def _read_only(site, monkeypatch):
    def refuse(*arguments):
        raise errors.StoreUnusable('the disk is read-only')

    monkeypatch.setattr(site.store, 'session', refuse)
    monkeypatch.setattr(site.store, 'add_replica', refuse)


def _index_full(site, monkeypatch):
    def refuse(*arguments):
        raise errors.StoreFull('disk full')

    monkeypatch.setattr(site.store, 'add_replica', refuse)


STORAGE_FAULTS = {
    'at its limit': _at_its_limit,
    'disk full': _disk_full,
    'disk fills up': _disk_fills_up,
    'read-only': _read_only,
    'index full': _index_full,
}


@pytest.fixture
def pair(sites):
    """Return a site with an image, and a site with only its metadata."""
    paris, rennes, _ = sites
    data = data_of(9_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    return paris, rennes, manifest, data


@pytest.fixture
def through(pair, tmp_path):
    """Return the client through which glance-api calls the agent of rennes."""
    rennes = pair[1]
    path = str(tmp_path / 'agent.sock')
    serving = serve_local(rennes.agent.local_server, path)
    yield LocalAgent(path)
    serving.stop()


@pytest.mark.parametrize('unable', STORAGE_FAULTS.values(), ids=STORAGE_FAULTS)
def test_p3_a_read_succeeds_if_chunks_cannot_be_stored(
    pair, through, unable, monkeypatch
):
    paris, rennes, manifest, data = pair
    unable(rennes, monkeypatch)
    for start, length in ((0, None), (5_000_000, 100_000), (0, None)):
        reader = ImageReader(rennes.store, IMAGE, manifest, through)
        stop = None if length is None else start + length
        assert b''.join(reader.read(start, length)[0]) == data[start:stop]
    assert rennes.agent.status().chunks_passed_through > 100
    # The chunks are stored as soon as that is possible again.
    monkeypatch.undo()
    rennes.store.limit = 0
    assert read(rennes, manifest) == data
    paris.serving.stop()
    paris.serving = None
    assert read(rennes, manifest) == data


def test_p7_pass_through_obeys_placement(pair, monkeypatch):
    paris, rennes, manifest, _ = pair
    _disk_full(rennes, monkeypatch)
    paris.records.update(
        'image',
        IMAGE,
        lambda present: {
            'prop:geo_policy': {'value': 'local', 'removed': False}
        },
    )
    paris.agent.sync_service.written()
    wait(
        lambda: 'prop:geo_policy' in rennes.records.get('image', IMAGE).fields
    )
    with pytest.raises(errors.PlacementForbidden):
        read(rennes, manifest)


def test_p2_pass_through_rejects_corrupt_chunks(pair, monkeypatch):
    _, rennes, manifest, _ = pair
    _disk_full(rennes, monkeypatch)
    load = LocalChunkView.load_unverified

    def flipped(view, places):
        return {
            name: chunk._replace(stored=chunk.stored[::-1])
            for name, chunk in load(view, places).items()
        }

    monkeypatch.setattr(LocalChunkView, 'load_unverified', flipped)
    with pytest.raises(
        errors.ImageDataUnavailable, match='does not match the hash'
    ):
        read(rennes, manifest)


def test_p2_pass_through_bypasses_a_corrupt_local_chunk(pair, monkeypatch):
    """The store is full or read-only, and contains an unreadable chunk."""
    paris, rennes, manifest, data = pair
    assert read(rennes, manifest) == data
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    for path in rennes.store.pack_files():
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)

    def refuse(*arguments):
        raise errors.StoreFull('disk full')

    monkeypatch.setattr(rennes.store.damaged, 'quarantine', refuse)
    monkeypatch.setattr(rennes.store, 'session', refuse)
    assert read(rennes, manifest) == data
    assert rennes.agent.transfers.writer.chunks_passed_through


@pytest.mark.agent_settings(read_stall_timeout=0.0)
def test_pass_through_fails_without_a_source(pair, monkeypatch):
    paris, rennes, manifest, _ = pair
    _disk_full(rennes, monkeypatch)
    paris.serving.stop()
    paris.serving = None
    with pytest.raises(errors.ImageDataUnavailable, match='site paris'):
        read(rennes, manifest)


def test_p3_a_read_does_not_fail_for_chunks_that_it_needs_only_later(
    pair, through, monkeypatch
):
    _, rennes, manifest, _ = pair
    _read_only(rennes, monkeypatch)
    names = [manifest, bytes(32)]  # No site has the second chunk.
    reading = ReadPosition('reader', 0, 9, 1, False)
    assert [*through.ensure(IMAGE, manifest, names, reading=reading)] == [
        manifest
    ]
    with pytest.raises(errors.ImageDataUnavailable):
        through.ensure(IMAGE, manifest, names[::-1], reading=reading)
