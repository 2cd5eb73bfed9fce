# SPDX-License-Identifier: Apache-2.0
"""Chunks cross a fast link in the form in which they are stored."""

import dataclasses
from unittest import mock

import msgspec
import pytest
import zstandard
from glance_geo.core.transfer.encoding import EncodingMode

from glance_geo.core import errors
from glance_geo.core.images import compression
from glance_geo.replication.rpc import framing, messages
from tests.support import agents, packs
from tests.support.agents import IMAGE, read, wait

pytestmark = [
    pytest.mark.agent_settings(
        transfer_encoding=EncodingMode.STORED, read_stall_timeout=0.0
    )
]

authority = agents.authority  # fixtures
sites = agents.sites


@pytest.fixture
def data(rng):
    """Image data with compressible chunks, a hole and incompressible ones."""
    text = rng.randbytes(1_000_000).hex().encode()
    return text + bytes(300_000) + rng.randbytes(1_000_000)


@pytest.fixture
def manifest(sites, data):
    paris, rennes, _ = sites
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    return manifest


def spy(target, name):
    return mock.patch.object(target, name, wraps=getattr(target, name))


def test_p5_chunks_are_not_compressed_again(sites, data, manifest):
    paris, rennes, _ = sites
    with spy(compression, 'compress') as compress:
        assert read(rennes, manifest) == data
    # The first response has the manifest's two blocks and one chunk.
    assert compress.call_count <= 3
    origin, replica = (
        site.store.view([IMAGE], manifest) for site in (paris, rennes)
    )
    names = packs.names_of(origin)
    assert len(names) > 50
    assert replica.load_stored(names) == origin.load_stored(names)


def test_a_provider_may_lack_the_encoding(sites, data, manifest, monkeypatch):
    paris, rennes, _ = sites
    handlers, path = paris.agent.peer_server._calls, messages.PARTS.path
    serve = handlers[path]

    def ignore_the_field(caller, request):
        return serve(caller, msgspec.structs.replace(request, stored=False))

    monkeypatch.setitem(handlers, path, ignore_the_field)
    with spy(framing, 'stored_frames') as stored_frames:
        assert read(rennes, manifest) == data
    assert not stored_frames.called


def test_p2_a_provider_quarantines_a_corrupt_chunk(sites, manifest):
    paris, rennes, _ = sites
    path, entry = packs.entry_at(paris.store, 20)
    packs.flip(path, entry.offset + entry.stored // 2)
    with pytest.raises(errors.ImageDataUnavailable, match='paris does not'):
        read(rennes, manifest)
    assert paris.store.view([IMAGE], manifest).missing([entry.name])


FORGERIES = {
    'other data': lambda chunk: {
        'stored': zstandard.compress(bytes(chunk.raw))
    },
    'inflates further': lambda chunk: {
        'stored': zstandard.compress(bytes(16 << 20))
    },
    'padded': lambda chunk: {'stored': chunk.stored + bytes(chunk.raw)},
    'trailing data': lambda chunk: {'stored': chunk.stored + b'GGCE'},
    'truncated': lambda chunk: {'stored': chunk.stored[:-1]},
    'empty': lambda chunk: {'stored': b'', 'raw': 0},
    'huge': lambda chunk: {'raw': 2**32 - 1},
    'unknown codec': lambda chunk: {'codec': 9},
}


@pytest.mark.parametrize('forge', FORGERIES.values(), ids=FORGERIES)
def test_p2_a_forged_chunk_is_not_stored(sites, manifest, monkeypatch, forge):
    _, rennes, _ = sites
    encode = framing.stored_frame
    monkeypatch.setattr(
        framing,
        'stored_frame',
        lambda chunk: encode(dataclasses.replace(chunk, **forge(chunk))),
    )
    with pytest.raises(
        errors.ImageDataUnavailable, match='match the hash|invalid size'
    ):
        read(rennes, manifest)
    assert rennes.store.view([IMAGE], manifest).chunk_counts()[0] == 3
