# SPDX-License-Identifier: Apache-2.0
"""A member that lies, by every call and in every field (P4, P7).

What honest sites say to each other is recorded, and each part of it in turn
is replaced by what it is not. Afterwards the victim exchanges with the honest
site, opens its database anew, lists for its users, and its status names the
liar.
"""

import contextlib
import json
import logging

import pytest

from glance_geo.core import errors
from glance_geo.core.images import progress
from glance_geo.core.images.image_info import read_image_info
from glance_geo.core.placement.replica_set import ReplicaSet
from glance_geo.core.records import codec
from glance_geo.core.records.resolution import resolved_values
from glance_geo.operations import images
from glance_geo.replication.cluster import membership
from glance_geo.replication.replicas.leases import LeaseRequest, LeaseRequester
from glance_geo.replication.rpc import framing
from glance_geo.replication.rpc.peer_server import BODY_MAXIMA
from tests.hostile import members, mutations, ordinary
from tests.hostile.members import OWN, exchange, is_well
from tests.support.agents import IMAGE, data_of, read

pytestmark = pytest.mark.system

LOG = logging.getLogger(__name__)
SOME = pytest.param(0.01, id='some')
ALL = pytest.param(1, id='all', marks=pytest.mark.long)
_AT_ONCE = 1000


def sample(rng, cases, share):
    """Return some of the cases, in any order."""
    cases = list(cases)
    return rng.sample(cases, min(len(cases), int(len(cases) * share)))


def culprit(cases, hurts):
    """Return the first of some cases that hurts alone, as far as one does."""
    while len(cases) > 1:
        half = cases[: len(cases) // 2]
        cases = half if hurts(half) else cases[len(half) :]
    return cases


# -- as a client --------------------------------------------------------------
def questions(heard):
    """Yield (path, what was done, what returns the document), for each call
    that there is; one that no site made meanwhile gets what others got."""
    every = {
        name: part
        for asked, _ in heard.values()
        for name, part in asked.items()
    }
    for path in BODY_MAXIMA:
        asked = [
            document
            for (its, *_), (document, _) in heard.items()
            if its == path
        ] or [every]
        for document in asked:
            for what, make in mutations.mutations(document):
                yield path, what, make


@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_no_question_of_a_member_does_harm(met, share, rng):
    paris, rennes, nantes = met
    manifest = paris.create(data_of(100_000))
    paris.agent.sync_service.digests.prepare()
    exchange(nantes.agent.syncs['paris'])
    read(nantes, manifest)
    peer = nantes.agent.syncs['paris'].peer
    for number, (path, what, make) in enumerate(
        sample(rng, questions(paris.heard), share * 4)
    ):
        answer = peer._http.post(path, content=mutations.packed(make()))
        # Refused, or answered: it never trips.
        assert answer.status_code < 500, (path, what, answer.text)
        if number % 100 == 0:
            is_well(paris, rennes, number)
    is_well(paris, rennes, 1 << 30)
    told = json.loads(ordinary.upkeep(paris.agent))
    assert {each['client'] for each in told['rejected_requests']} == {'nantes'}


def watch(site, peer):
    """Show how far an image is, by what a peer says of it now."""
    watching = site.agent.storage.cluster_progress
    watching._poll_one((IMAGE, peer.site), peer)
    for place in images.list_replicas(
        site.records,
        site.records.get('image', IMAGE),
        site.agent.peers,
        watching._cache[IMAGE, peer.site].reports,
    ):
        assert json.dumps(progress.as_fields(place.progress, 1))


# -- as a server --------------------------------------------------------------
@pytest.mark.parametrize('share', [SOME, ALL])
def test_p7_no_answer_of_a_member_does_harm(met, share, rng):
    paris, rennes, nantes = met
    sync = paris.agent.syncs['nantes']
    manifest = nantes.create(data_of(100_000))
    queued = f'4{ordinary.IMAGE[1:]}'
    nantes.data_api.image_create(
        ordinary.ADMIN, {'id': queued, 'status': 'queued'}
    )

    def by_name():
        with sync.peer.chunks(IMAGE, manifest, [manifest]) as frames:
            list(frames)

    def ask():
        """Ask what no exchange asks; return what was wrong."""
        for call in (
            lambda: paris.agent.claim_home(queued),
            lambda: read(paris, manifest),
            by_name,
            lambda: sync.peer.keep(IMAGE, manifest),
            lambda: LeaseRequester().acquire(
                [LeaseRequest(IMAGE, manifest, frozenset('n'))],
                {'n': sync.peer},
            ),
            lambda: paris.agent.storage.evictor.shards.acquire_leases(
                read_image_info(paris.records.get('image', IMAGE)),
                manifest,
                ReplicaSet(('nantes',), 'so it is', 1, 0, 1),
            ),
            lambda: membership.learn(
                paris.records, sync.peer.get_site_status()
            ),
            lambda: paris.agent.sync_service.liveness._confirm(['metz']),
            lambda: watch(paris, sync.peer),
        ):
            with contextlib.suppress(errors.GeoError):
                call()

    assert exchange(sync)
    # Record by record, since nantes has not read its own; then by ranges.
    for name in 'yz':
        nantes.records.update(
            'image', IMAGE, lambda present, name=name: {'name': name}
        )
        sync.maintenance.audit()
        nantes.agent.sync_service.digests.prepare()
    ask()
    cases = [
        (path, what, make)
        for (path, *_), (_, honest) in nantes.heard.items()
        for what, make in members.answers(honest)
    ]
    assert {path for path, *_ in cases} == BODY_MAXIMA.keys() - {
        '/v1/hint',  # to which nobody listens
        '/v1/join',
        '/v1/leave',
    }  # to which no site that takes part listens
    for number, (path, _, make) in enumerate(sample(rng, cases, share * 2)):
        body = make()
        nantes.lies = {
            '/v1/ranges': lambda honest: framing.pack({'ranges': None}),
            path: lambda honest, body=body: body,
        }
        ask()
        if not exchange(sync):
            told = json.loads(ordinary.upkeep(paris.agent))
            assert [
                peer['error']
                for peer in told['peers']
                if peer['site'] == 'nantes'
            ] == [sync.error]
            assert 'Traceback' not in sync.error
        if number % 100 == 0:
            is_well(paris, rennes, number)
    is_well(paris, rennes, 1 << 30)
    nantes.lies = {}
    assert exchange(sync), sync.error


# -- records ------------------------------------------------------------------
def renamed(part, pairs):
    """Return a document with other names in it."""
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


def beside(honest, made, number):
    """Return an honest record of its own, and what was made of it as if it
    were written at the same time."""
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


@pytest.mark.parametrize('share', [SOME, ALL])
def test_p4_no_record_of_a_member_does_harm(met, share, rng):
    paris, rennes, nantes = met
    honest = [
        codec.encode(record)
        for record in nantes.records.everything()
        if record.key != f'image/{OWN}'
    ]
    cases = sample(
        rng,
        (
            (what, mutations.opened(frame), make)
            for frame in honest
            for what, make in mutations.of_record(frame)
        ),
        share,
    )
    sync = paris.agent.syncs['nantes']
    count = 0

    def hurts(some):
        nonlocal count
        sent = []
        for _, good, make in some:
            count += 1
            sent += beside(good, make(), count)
        nantes.lies = {
            '/v1/records': lambda body: members.frames(
                sent, members.frames_in(body)[1]
            )
        }
        try:
            assert exchange(sync), sync.error
            is_well(paris, rennes, count + (1 << 30))
        except Exception as error:
            LOG.exception('Hurt')
            return repr(error)
        return None

    # Each look reads all that came before.
    for start in range(0, len(cases), _AT_ONCE):
        some = cases[start : start + _AT_ONCE]
        why = hurts(some)
        assert why is None, (why, [what for what, *_ in culprit(some, hurts)])
    found = list(paris.records.list_quarantine())
    assert found and {each.peer for each in found} == {'nantes'}
    assert all(each.key and each.reason for each in found)
    assert resolved_values(paris.records.get('image', OWN))['name'] == 'own'
