# SPDX-License-Identifier: Apache-2.0
"""Fuzzing of every field of every peer call by a member site (P4, P7).

Honest messages are recorded, and each part in turn is replaced by an invalid
value. Afterwards the victim must sync with the honest site, reopen its
database, serve listings, and name the attacker in its status.
"""

import contextlib
import json
import logging

import pytest

from glance_geo.core import errors
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec
from glance_geo.core.records.resolution import resolved_values
from glance_geo.core.replicas import progress
from glance_geo.core.transfer.priority import Priority
from glance_geo.core.transfer.requests import ComparisonRequest
from glance_geo.operations import images
from glance_geo.replication.cluster import membership
from glance_geo.replication.placement import home
from glance_geo.replication.replicas import remote_progress
from glance_geo.replication.replicas.leases import LeaseClient, LeaseNeed
from glance_geo.replication.rpc import messages
from glance_geo.replication.sync import anti_entropy
from tests.hostile import members, mutations, ordinary
from tests.hostile.members import OWN, assert_healthy, exchange
from tests.support import audits, qcow2_images
from tests.support.agents import IMAGE, data_of, post, read

pytestmark = pytest.mark.system

LOG = logging.getLogger(__name__)
SOME = pytest.param(0.01, id='some')
ALL = pytest.param(1, id='all', marks=pytest.mark.long)
_AT_ONCE = 1000
# Each part runs on new sites. The forged versions of an honest site's record
# accumulate, and a merge compares all pairs of versions from core sites.
_PARTS = 20


def sample(rng, cases, share):
    """Return a random fraction of the cases."""
    cases = list(cases)
    return rng.sample(cases, min(len(cases), int(len(cases) * share)))


def compare(peer, manifest):
    """Ask a peer to compare the image with itself."""
    peer.compare(
        ComparisonRequest(IMAGE, manifest, [(IMAGE, manifest)], Priority.READ)
    )


def culprit(cases, hurts):
    """Bisect the cases to find the first one that causes the failure."""
    while len(cases) > 1:
        half = cases[: len(cases) // 2]
        cases = half if hurts(half) else cases[len(half) :]
    return cases


# -- as a client --------------------------------------------------------------
def mutated_requests(heard):
    """Yield (path, description, document factory) for every endpoint.

    An endpoint without a recorded request gets the fields of all other
    requests.
    """
    every = {
        name: part
        for asked, _ in heard.values()
        for name, part in asked.items()
    }
    for path in messages.PEER_ROUTES:
        asked = [
            document
            for (its, *_), (document, _) in heard.items()
            if its == path
        ] or [every]
        for document in asked:
            for description, make in mutations.mutations(document):
                yield path, description, make


@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_malformed_requests_do_no_harm(met, share, rng):
    paris, rennes, nantes = met
    manifest = paris.create(data_of(100_000))
    paris.agent.sync_service.digests.prepare()
    exchange(nantes.agent.syncs['paris'])
    read(nantes, manifest)
    peer = nantes.agent.peers['paris']
    compare(peer, manifest)
    for number, (path, description, make) in enumerate(
        sample(rng, mutated_requests(paris.heard), share * 4)
    ):
        answer = post(peer, path, mutations.packed(make()))
        # The server may reject the request but must not crash.
        assert answer.status_code < 500, (path, description, answer.text)
        if number % 100 == 0:
            assert_healthy(paris, rennes, number)
    assert_healthy(paris, rennes, 1 << 30)
    status = json.loads(ordinary.run_maintenance(paris.agent))
    assert {entry['client'] for entry in status['rejected_requests']} == {
        'nantes'
    }


def watch(site, peer):
    """Poll a peer for the progress of an image and render it."""
    reports = ()
    with contextlib.suppress(errors.GeoError):
        reports = remote_progress.request_reports(peer, IMAGE)
    for place in images.list_replicas(
        site.records,
        site.records.get('image', IMAGE),
        site.agent.peers,
        reports,
    ):
        assert json.dumps(progress.as_fields(place.progress, 1))


# -- as a server --------------------------------------------------------------
@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_malformed_responses_do_no_harm(met, share, rng):
    paris, rennes, nantes = met
    sync = paris.agent.syncs['nantes']
    # A compressed image, so that the comparison's response has a layout.
    manifest = nantes.create(
        qcow2_images.compress(qcow2_images.disk(rng, 200_000))
    )
    queued = f'4{ordinary.IMAGE[1:]}'
    nantes.data_api.image_create(
        ordinary.ADMIN, {'id': queued, 'status': 'queued'}
    )

    client = LeaseClient(paris.agent.runtime, 'paris')
    shard_set = ReplicaSet(('nantes',), 'so it is', 1, 0, 1)

    def by_name():
        with sync.peer.client.chunks(IMAGE, manifest, [manifest]) as frames:
            list(frames)

    def ask():
        """Make the calls that a sync does not make, ignoring expected
        errors.
        """
        for call in (
            lambda: home.forward(
                paris.records,
                paris.agent.peers,
                'paris',
                messages.PlacementRequest(queued, {}),
            ),
            lambda: paris.agent.claim_home(queued),
            lambda: read(paris, manifest),
            by_name,
            lambda: compare(sync.peer.client, manifest),
            lambda: audits.audit(paris.records, sync.peer.client),
            lambda: anti_entropy.total(sync.peer.client, ['kind/image']),
            lambda: sync.peer.client.digest(messages.DigestRequest()),
            lambda: client.acquire(
                LeaseNeed(IMAGE, manifest), [sync.peer.client]
            ),
            lambda: client.acquire(
                LeaseNeed.for_shards(IMAGE, manifest, shard_set, 'paris'),
                [sync.peer.client],
            ),
            lambda: membership.learn(
                paris.records,
                sync.peer.client.get_site_status(),
                sync.peer.site,
            ),
            lambda: paris.agent.sync_service.liveness._confirm(['metz']),
            lambda: watch(paris, sync.peer.client),
        ):
            with contextlib.suppress(errors.GeoError):
                call()

    assert exchange(sync)
    nantes.records.update('image', IMAGE, lambda present: {'name': 'differs'})
    nantes.agent.sync_service.digests.prepare()
    sync.maintenance.audit()
    ask()
    cases = [
        (path, description, make)
        for (path, *_), (_, honest) in nantes.heard.items()
        for description, make in members.answers(honest)
    ]
    assert {path for path, *_ in cases} == messages.PEER_ROUTES.keys() - {
        '/v1/hint',  # the response is ignored
        '/v1/join',
        '/v1/leave',
    }  # members do not read the responses to join and leave
    for number, (path, _, make) in enumerate(sample(rng, cases, share * 2)):
        body = make()
        nantes.lies = {path: lambda honest, body=body: body}
        ask()
        if not exchange(sync):
            status = json.loads(ordinary.run_maintenance(paris.agent))
            assert [
                peer['error']
                for peer in status['peers']
                if peer['site'] == 'nantes'
            ] == [sync.peer.error]
            assert 'Traceback' not in sync.peer.error
        if number % 100 == 0:
            assert_healthy(paris, rennes, number)
    assert_healthy(paris, rennes, 1 << 30)
    nantes.lies = {}
    assert exchange(sync), sync.peer.error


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
def test_p4_malformed_records_do_no_harm(met, share, part, rng):
    paris, rennes, nantes = met
    honest = [
        codec.encode(record.content)
        for record in sorted(nantes.records.everything(), key=lambda r: r.key)
        if record.key != f'image/{OWN}'
    ]
    cases = sample(
        rng,
        [
            (description, mutations.opened(frame), make)
            for frame in honest
            for description, make in mutations.of_record(frame)
        ][part],
        share,
    )
    sync = paris.agent.syncs['nantes']
    count = 0

    def hurts(some):
        nonlocal count
        sent = []
        for _, good, make in some:
            count += 1
            sent += [
                members.signed(nantes, frame)
                for frame in concurrent_pair(good, make(), count)
            ]
        nantes.lies = {
            '/v1/records': lambda body: members.frames(
                sent, members.frames_in(body)[1]
            )
        }
        try:
            assert exchange(sync), sync.peer.error
            assert_healthy(paris, rennes, count + (1 << 30))
        except Exception as error:
            LOG.exception('Hurt')
            return repr(error)
        return None

    # Use batches, because each health check reads all earlier records.
    for start in range(0, len(cases), _AT_ONCE):
        some = cases[start : start + _AT_ONCE]
        failure = hurts(some)
        assert failure is None, (
            failure,
            [description for description, *_ in culprit(some, hurts)],
        )
    quarantined = list(paris.records.quarantine.pending())
    assert quarantined and {entry.peer for entry in quarantined} == {'nantes'}
    assert all(entry.key and entry.reason for entry in quarantined)
    assert resolved_values(paris.records.get('image', OWN))['name'] == 'own'
