# SPDX-License-Identifier: Apache-2.0
"""Fuzzing of every field of every peer call by a member site (P4, P7).

Honest messages are recorded, and each part in turn is replaced by an invalid
value. Afterwards the victim must sync with the honest site, reopen its
database, serve listings, and name the attacker in its status.
"""

import contextlib

import msgpack
import pytest
import webob
from msgspec.structs import replace

from glance_geo.core import errors
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec
from glance_geo.core.transfer import blocks
from glance_geo.operations.images import list_replicas
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement import home
from glance_geo.replication.replicas.leases import LeaseClient, LeaseNeed
from glance_geo.replication.replicas.remote_progress import request_reports
from glance_geo.replication.rpc import messages
from glance_geo.replication.sync import anti_entropy, gc
from glance_geo.replication.sync.pull import pull
from tests.support.attacks import members, mutations, ordinary
from tests.support.attacks.members import (
    PULL_SECONDS,
    assert_healthy,
    sync_error,
)
from tests.support.cloud.images import RequestFailed
from tests.support.records import audits

pytestmark = pytest.mark.hostile

SOME = pytest.param(0.01, id='some')
ALL = pytest.param(1, id='all', marks=pytest.mark.long)
_AT_ONCE = 2000
# Each part runs on new sites. The forged versions of an honest site's record
# accumulate, and a merge compares all pairs of versions from core sites.
_PARTS = 20


def sample(rng, cases, share):
    """Return a random fraction of the cases."""
    cases = list(cases)
    return rng.sample(cases, min(len(cases), int(len(cases) * share)))


@contextlib.contextmanager
def recorded_calls(cloud, node):
    """Yield a dictionary that is filled with the calls that a node serves.

    It maps (path, *request keys) to the last request and its response.
    """
    server, calls = cloud.environment.network.servers[node.address], {}
    application = server.application

    def serve(environ, start_response):
        request = webob.Request(environ)
        document = msgpack.unpackb(request.body, strict_map_key=False)
        response = request.get_response(application)
        if response.status_code < 300:
            key = request.path_info, *sorted(document)
            calls[key] = document, response.body
        return response(environ, start_response)

    server.application = serve
    yield calls
    server.application = application


def make_all_calls(node, other, image, queued):
    """Call every route that members use, and ignore the expected errors.

    :param image: an active image of the other node
    :param queued: a queued image of the other node
    """
    agent, records = node.agent, node.records
    peer = agent.peers[other.site]
    (manifest,) = read_image_info(records.get('image', image)).manifests
    leases = LeaseClient(agent.runtime, node.site)
    shards = ReplicaSet((other.site,), 'a reason', 1, 0, 1)

    block = messages.BlockRequest(
        image,
        manifest,
        blocks.number_of(blocks.FIRST_CHUNK_LIST, 0),
        messages.pack_mask(1),
        max_bytes=100_000,
        encoding=blocks.EncodingMode.AUTO,
        bases=[(image, manifest)],
        is_direct=False,
        relays=1,
    )

    for call in (
        lambda: pull(records, peer),
        lambda: gc.exchange_round(records, peer),
        lambda: home.forward(
            records, agent.peers, messages.PlacementRequest(queued, {})
        ),
        lambda: agent.claim_home(queued),
        lambda: node.images.download(image),
        lambda: peer.block(block),
        lambda: peer.block(replace(block, offset=1)),
        lambda: peer.block(replace(block, verify=True)),
        lambda: audits.audit(records, peer),
        lambda: anti_entropy.total(peer, ['kind/image']),
        lambda: peer.digest(messages.DigestRequest()),
        lambda: leases.acquire(LeaseNeed(image, manifest), [peer]),
        lambda: leases.acquire(
            LeaseNeed.for_shards(image, manifest, shards, node.site), [peer]
        ),
        lambda: membership.learn(records, peer.get_site_status(), other.site),
        lambda: agent.sync_service.liveness._confirm(['metz']),
        lambda: list_replicas(
            records,
            records.get('image', image),
            agent.peers,
            request_reports(peer, image),
        ),
    ):
        with contextlib.suppress(errors.GeoError, RequestFailed):
            node.agent_program.run(call)


def record_all_calls(cloud, client, server, rng):
    """Return the honest calls between two nodes, and a way to repeat them."""
    data = rng.randbytes(100_000)
    image, queued = server.images.create(data), server.images.create()
    lost = server.images.create()
    ordinary.write_all_kinds(server.api.db, server.site)
    cloud.sleep(2 * PULL_SECONDS)
    client.records.backend.delete(f'image/{lost}')  # An audit fetches it.
    with recorded_calls(cloud, server) as calls:
        server.images.create()
        make_all_calls(client, server, image, queued)
        cloud.sleep(PULL_SECONDS)
    return calls, lambda: make_all_calls(client, server, image, queued)


def assert_healthy_after_a_restart(cloud):
    paris, *_ = cloud
    assert_healthy(cloud)
    before = members.incarnation(paris)
    paris.restart()
    assert_healthy(cloud)
    assert members.incarnation(paris) == before
    paris.run('prefetch', 'list')


# -- as a client --------------------------------------------------------------
def mutated_requests(exchanges):
    """Yield (path, description, document factory) for every endpoint.

    An endpoint without a recorded request gets the fields of all other
    requests.
    """
    every = {
        name: part
        for asked, _ in exchanges.values()
        for name, part in asked.items()
    }
    for path in messages.PEER_ROUTES:
        asked = [
            document
            for (its, *_), (document, _) in exchanges.items()
            if its == path
        ] or [every]
        for document in asked:
            for description, make in mutations.mutations(document):
                yield path, description, make


@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_malformed_requests_do_no_harm(byzantine, share, rng):
    paris, _, nantes = byzantine
    calls, _ = record_all_calls(byzantine, nantes, paris, rng)
    for path, description, make in sample(
        rng, mutated_requests(calls), share * 4
    ):
        status, body = nantes.post(paris, path, mutations.packed(make()))
        assert status < 500, (path, description, body)
        # A mutated version vector can be a valid claim of a rollback, which
        # pauses writes (see the threat model). The pause must end unaided.
        byzantine.wait_for(lambda: not paris.records.replication.stale_reason)
    assert {r.client for r in paris.status().rejected_requests} == {'nantes'}
    assert_healthy_after_a_restart(byzantine)


# -- as a server --------------------------------------------------------------
@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_malformed_responses_do_no_harm(byzantine, share, rng):
    paris, _, nantes = byzantine
    calls, repeat = record_all_calls(byzantine, paris, nantes, rng)
    cases = [
        (path, make)
        for (path, *_), (_, honest) in calls.items()
        for _, make in members.answers(honest)
    ]
    # Members do not read the responses of these routes.
    unread = {'/v1/hint', '/v1/leave'}
    assert {path for path, _ in cases} == messages.PEER_ROUTES.keys() - unread
    for path, make in sample(rng, cases, share):
        nantes.tamper = {path: lambda honest, make=make: make()}
        repeat()
    assert_healthy_after_a_restart(byzantine)
    nantes.tamper.clear()
    byzantine.wait_for(lambda: not sync_error(paris, nantes))


# -- records ------------------------------------------------------------------
def renamed(part, pairs):
    """Return a document with the (old, new) string replacements applied."""
    if isinstance(part, str):
        for old, new in pairs:
            part = part.replace(old, new)
        return part
    if isinstance(part, dict):
        return {
            renamed(name, pairs): renamed(its, pairs)
            for name, its in part.items()
        }
    return (
        [renamed(its, pairs) for its in part]
        if isinstance(part, list)
        else part
    )


def concurrent_pair(honest, made, number):
    """Return a valid record under a new ID and its mutation as a concurrent
    write.
    """
    old = honest['i']
    new = (
        f'{number:08x}{old[8:]}'
        if honest['k'] in ('image', 'holding', 'placement')
        else f'{old}{number}'
    )
    author = f'nantes{number}' if honest['k'] == 'site' else 'nantes'
    pairs = [(old, new)] if honest['k'] != 'site' else [('nantes', author)]
    return (
        mutations.sealed(renamed(honest, pairs)),
        mutations.sealed(
            renamed(made, [*pairs, (f'{author}.', f'{author}.f')])
        ),
    )


@pytest.mark.parametrize(
    ('share', 'part'),
    [
        pytest.param(0.01, slice(None), id='some'),
        *(
            pytest.param(
                1,
                slice(n, None, _PARTS),
                id=f'part{n}',
                marks=pytest.mark.long,
            )
            for n in range(_PARTS)
        ),
    ],
)
def test_p4_malformed_records_do_no_harm(byzantine, share, part, rng):
    paris, _, nantes = byzantine
    ordinary.write_all_kinds(nantes.api.db, 'nantes')
    byzantine.sleep(PULL_SECONDS)
    honest = [
        codec.encode(record.content)
        for record in sorted(nantes.records.everything(), key=lambda r: r.key)
    ]
    own = paris.images.create(name='own')
    cases = [
        (mutations.opened(frame), make)
        for frame in honest
        for _, make in mutations.of_record(frame)
    ]
    forged = [
        frame
        for number, (good, make) in enumerate(sample(rng, cases[part], share))
        for frame in concurrent_pair(good, make(), number + 1)
    ]
    # Use batches, because each health check reads all earlier records.
    for start in range(0, len(forged), _AT_ONCE):
        members.inject_records(nantes, *forged[start : start + _AT_ONCE])
        nantes.requests.clear()
        byzantine.wait_for(lambda: '/v1/records' in nantes.requests)
        members.withhold_records(nantes)
        assert_healthy(byzantine)
        assert not sync_error(paris, nantes)
    assert_healthy_after_a_restart(byzantine)
    quarantined = list(paris.records.quarantine.pending())
    assert {entry.peer for entry in quarantined} == {'nantes'}
    assert all(entry.key and entry.reason for entry in quarantined)
    assert paris.images.show(own).name == 'own'
