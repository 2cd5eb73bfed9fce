# SPDX-License-Identifier: Apache-2.0
"""Agents of several sites in one process, over real mutual TLS."""

import gc
import ssl
import threading
import weakref

import httpx
import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.backend import Entry
from glance_geo.core.records.resolution import resolved_values
from glance_geo.replication.pki import ca
from glance_geo.replication.pki.tls import create_context
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.local_messages import LOCAL_ROUTES
from glance_geo.replication.rpc.messages import PEER_ROUTES
from glance_geo.replication.rpc.peer_client import direct_client
from glance_geo.store.chunks.view import LocalChunkView
from tests.support import agents
from tests.support.agents import (
    IMAGE,
    Site,
    data_of,
    has_complete_replica,
    post,
    read,
    wait,
)

authority = agents.authority  # a fixture
sites = agents.sites  # a fixture


def test_a_remote_image_is_read_and_cached(sites):
    paris, rennes, _ = sites
    data = data_of(9_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    assert read(rennes, manifest) == data
    sent = paris.agent.chunk_handlers.sent
    assert read(rennes, manifest) == data
    assert paris.agent.chunk_handlers.sent == sent
    wait(
        lambda: any(
            resolved_values(r)['holding']['site'] == 'rennes'
            and resolved_values(r)['holding']['here']
            == resolved_values(r)['holding']['total']
            for r in paris.records.list('holding')
        )
    )


def test_p5_a_range_read_fetches_only_its_chunks(sites):
    paris, rennes, _ = sites
    data = data_of(30_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    assert (
        read(rennes, manifest, start=20_000_000, length=100_000)
        == data[20_000_000:20_100_000]
    )
    assert paris.agent.chunk_handlers.sent < 12


def test_p5_many_readers_cause_one_transfer(sites):
    paris, rennes, _ = sites
    data = data_of(12_000_000)
    manifest = paris.create(data)
    wait(lambda: rennes.records.get('image', IMAGE))
    results = []
    threads = [
        threading.Thread(
            target=lambda: results.append(read(rennes, manifest) == data)
        )
        for _ in range(6)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert results == [True] * 6
    total = paris.store.view([IMAGE], manifest).chunk_counts()[1]
    assert paris.agent.chunk_handlers.sent == total


def test_a_replica_serves_other_sites_when_the_home_is_down(sites):
    paris, rennes, nantes = sites
    data = data_of(2_000_000)
    manifest = paris.create(data)
    wait(
        lambda: (
            rennes.records.get('image', IMAGE)
            and nantes.records.get('image', IMAGE)
        )
    )
    read(rennes, manifest)
    paris.serving.stop()
    paris.serving = None
    assert read(nantes, manifest) == data


def test_placement_everywhere_is_pulled_without_a_reader(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(data_of(3_000_000), geo_policy='everywhere')
    for site in (rennes, nantes):
        wait(lambda s=site: has_complete_replica(s, manifest))


def test_placement_sites_reaches_only_the_listed_sites(sites):
    paris, rennes, nantes = sites
    manifest = paris.create(
        data_of(1_000_000), geo_policy='sites', geo_sites='rennes'
    )
    wait(lambda: has_complete_replica(rennes, manifest))
    wait(lambda: nantes.records.get('image', IMAGE))
    with pytest.raises(errors.PlacementForbidden, match='rennes'):
        read(nantes, manifest)


@pytest.mark.parametrize('policy', ['local', 'misspelt'])
def test_p7_the_source_also_enforces_local_placement(sites, policy):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000), geo_policy=policy)
    wait(lambda: rennes.records.get('image', IMAGE))
    with pytest.raises(errors.PlacementForbidden, match='paris'):
        read(rennes, manifest)
    # The serving site also rejects a peer that ignores the policy.
    peer = rennes.agent.peers['paris']
    with pytest.raises(errors.PeerRefused, match='paris'):
        with peer.chunks(IMAGE, manifest, [manifest]) as frames:
            list(frames)


def test_p7_knowing_a_name_grants_nothing(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000))
    session = paris.store.session()
    secret = session.put_blob(b'a chunk of another image')
    session.commit((IMAGE, secret, 'x'))
    wait(lambda: rennes.records.get('image', IMAGE))
    peer = rennes.agent.peers['paris']
    with peer.chunks(IMAGE, manifest, [secret]) as frames:
        assert list(frames) == [b'']
    with pytest.raises(errors.PeerRefused):
        with peer.chunks(IMAGE, secret, [secret]) as frames:
            list(frames)


def test_p7_a_response_is_freed_without_garbage_collection(sites):
    """The decompressor uses megabytes that Python's garbage collector does not
    count.
    """
    paris, rennes, _ = sites
    manifest = paris.create(data_of(100_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    gc.disable()
    try:
        peer = rennes.agent.peers['paris']
        with peer.chunks(IMAGE, manifest, [manifest]) as frames:
            assert list(frames)
        reference = weakref.ref(frames)
        del frames
        assert reference() is None
    finally:
        gc.enable()


def test_p7_a_node_without_our_certificate_gets_nothing(sites, tmp_path):
    paris = sites[0]
    ca.create_authority(tmp_path / 'other-ca')
    stranger = tmp_path / 'stranger'
    ca.create_node(
        tmp_path / 'other-ca', stranger, 'rennes', 'rennes', ['127.0.0.1']
    )
    (stranger / 'ca.crt').unlink()
    (stranger / 'ca.crt').write_bytes((paris.keys / 'ca.crt').read_bytes())
    tls = create_context(
        ssl.Purpose.SERVER_AUTH,
        *(str(stranger / f) for f in ('ca.crt', 'site.crt', 'site.key')),
    )
    with pytest.raises(errors.Unreachable):
        direct_client('paris', '127.0.0.1', paris.port, tls, 5).notify()
    plain = ssl.create_default_context(cafile=str(paris.keys / 'ca.crt'))
    with pytest.raises(httpx.TransportError):
        httpx.post(
            f'https://127.0.0.1:{paris.port}/v1/hint',
            verify=plain,
            trust_env=False,
        )


def test_p7_a_peer_with_an_unexpected_site_name_is_rejected(sites):
    paris, rennes, _ = sites
    tls = rennes.context(ssl.Purpose.SERVER_AUTH)
    with pytest.raises(errors.PeerRefused, match='is site paris'):
        direct_client('nantes', '127.0.0.1', paris.port, tls, 5).notify()


@pytest.mark.parametrize(
    'path, body',
    [
        ('/v1/chunks', framing.pack({})),
        ('/v1/chunks', b'\xc1'),
        (
            '/v1/chunks',
            framing.pack({'image': 'x' * 99, 'manifest': b'', 'names': []}),
        ),
        (
            '/v1/chunks',
            framing.pack(
                {
                    'image': '../../etc',
                    'manifest': bytes(32),
                    'names': [b'short'],
                }
            ),
        ),
        ('/v1/records', framing.pack({'vector': [1]})),
        ('/v1/nothing', b'\x80'),
        ('/v1/hint', framing.pack([1, 2])),
        ('/v1/hint', bytes(framing.REQUEST_MAXIMUM + 1)),
    ],
)
def test_p7_malformed_requests_are_refused(sites, path, body):
    paris, rennes, _ = sites
    response = post(rennes.agent.peers['paris'], path, body)
    assert 400 <= response.status_code < 500, response.text
    assert 'Traceback' not in response.text


def test_every_declared_route_has_a_handler(sites):
    agent = sites[0].agent
    assert agent.peer_server._calls.keys() == PEER_ROUTES.keys()
    assert agent.local_server._endpoints.keys() == LOCAL_ROUTES.keys()


def test_p2_wrong_bytes_from_a_peer_are_never_stored(sites, monkeypatch):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(500_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    honest = LocalChunkView.load

    def lying(view, names):
        chunks, missing = honest(view, names)
        return {
            name: data[:-1] + b'!' for name, data in chunks.items()
        }, missing

    # The reader's store is empty, so the patch affects only the peer.
    monkeypatch.setattr(LocalChunkView, 'load', lying)
    with pytest.raises(
        errors.ImageDataUnavailable, match='does not match the hash'
    ):
        read(rennes, manifest)
    assert rennes.store.index.totals()[0] == 0


def test_deleting_an_image_frees_its_data_at_every_site(sites):
    paris, rennes, _ = sites
    manifest = paris.create(data_of(1_000_000))
    wait(lambda: rennes.records.get('image', IMAGE))
    read(rennes, manifest)
    rennes.agent.transfers.fetcher.close_idle_sessions(force=True)
    rennes.records.update(
        'image',
        IMAGE,
        lambda present: {'deletion': {'status': 'deleted', 'deleted': True}},
    )
    rennes.agent.sync_service.written()
    for site in (paris, rennes):
        wait(lambda s=site: not s.store.refs.all())
        site.agent.chunks.collector.collect()
        assert site.store.index.totals()[0] == 0


def test_p8_metadata_that_is_older_than_the_store_frees_nothing(sites):
    paris = sites[0]
    data = data_of(500_000)
    manifest = paris.create(data)
    paris.records.backend.reset()  # as if restored from an older backup
    for _ in range(3):
        paris.agent.chunks.collector.collect()
    assert has_complete_replica(paris, manifest)


def test_home_moves_only_while_queued(sites):
    paris, rennes, nantes = sites
    paris.records.create(
        'image',
        IMAGE,
        lambda present: {
            'home': 'paris',
            'data': {'status': 'queued', 'bound': False},
        },
    )
    paris.agent.sync_service.written()
    wait(
        lambda: (
            rennes.records.get('image', IMAGE)
            and nantes.records.get('image', IMAGE)
        )
    )
    rennes.agent.claim_home(IMAGE)
    assert (
        resolved_values(rennes.records.get('image', IMAGE))['home'] == 'rennes'
    )
    wait(
        lambda: (
            resolved_values(nantes.records.get('image', IMAGE))['home']
            == 'rennes'
        )
    )
    rennes.records.update(
        'image',
        IMAGE,
        lambda present: {'data': {'status': 'saving', 'bound': False}},
    )
    with pytest.raises(errors.PeerRefused, match='saving'):
        nantes.agent.claim_home(IMAGE)
    rennes.serving.stop()
    rennes.serving = None
    with pytest.raises(errors.HomeUnreachable):
        nantes.agent.claim_home(IMAGE)


def test_restored_data_takes_a_new_incarnation(sites):
    paris, rennes, _ = sites
    paris.records.create('image', IMAGE, lambda present: {'name': 'x'})
    paris.agent.sync_service.written()
    wait(lambda: rennes.records.get('image', IMAGE))
    before = paris.records.replication.incarnation
    paris.records.backend.reset()
    paris.records.backend.put('local/identity', before.encode(), None, ())
    wait(lambda: paris.records.replication.incarnation != before)
    wait(lambda: paris.records.get('image', IMAGE))


def test_p9_an_audit_repairs_the_index_and_status_reports_it(
    tmp_path, authority
):
    paris = Site('paris', tmp_path, authority)
    paris.connect([])
    for id in 'abcd':
        paris.records.create('image', id, lambda present: {'name': 'x'})
    backend = paris.records.backend
    for positions in backend._indexes.values():
        positions[:] = [
            position for position in positions if position[1] != 'image/b'
        ]
    del backend._entries['image/c']
    backend._entries['image/d'] = Entry((b'x',), 1, 1)
    assert [r.id for r in paris.records.list('image')] == ['a']
    result = paris.agent.local_server._dispatch('/audit', {})['paris']
    assert (result['merged'], result['unreadable']) == (1, 1)
    assert [r.id for r in paris.records.list('image')] == ['a', 'b']
    status = paris.agent.status()
    assert status.index.missing_entries == ['image/b']
    assert status.index.repaired == 1
    assert list(status.unreadable) == ['image/d']
    # The lost record stays in the status until it is recreated.
    paris.agent.local_server._dispatch('/audit', {})
    assert paris.agent.status().index.lost_records == ['image/c']
    paris.records.create('image', 'c', lambda present: {'name': 'x'})
    paris.agent.local_server._dispatch('/audit', {})
    assert paris.agent.status().index.lost_records == []
    assert paris.agent.status().index.missing_entries == []
    paris.store.close()
