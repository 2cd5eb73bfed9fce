# SPDX-License-Identifier: Apache-2.0
"""Selection of the providers for the chunks of a download."""

import math
import pickle
import random
from types import SimpleNamespace

import pytest
from glance_geo.core.transfer.concurrency import ConcurrencyControl
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import DeltaOffer, SwarmInfo
from glance_geo.replication.transfer.download import (
    Download,
    DownloadKey,
    Waiter,
)

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer.schedule import Schedule
from glance_geo.replication.transfer.sources import unavailable_error
from tests.support.swarm_simulation import Label, Tables

PARIS, BREST = 'paris/paris', 'brest/brest'
TABLES = Tables(1)
PLACE = TABLES.place(0)


def create_download(sources, clock=lambda: 0.0, bases=None):
    download = Download(
        SimpleNamespace(monotonic=clock),
        DownloadKey('image', b'manifest', ''),
        Schedule(random.Random(1)),
        TABLES,
        bases,
    )
    if sources:
        download.add_candidates(sources)
    return download


def candidates():
    return [
        Candidate(PARIS, Label('paris'), SourceRank.COMPLETE),
        Candidate(BREST, Label('brest'), None),
    ]


def test_no_caller_relies_on_an_unfinished_first_lookup():
    """The second of two concurrent callers would see no source."""
    now = [0.0]
    download = create_download([], lambda: now[0])
    assert download.claim_refresh() and download.claim_refresh()
    assert download.add_candidates(candidates())
    assert not download.claim_refresh()
    now[0] += 6.0
    assert download.claim_refresh() and not download.claim_refresh()
    assert not download.add_candidates(candidates()[:1])
    assert len(download.candidates) == 2


def test_p2_provider_must_send_a_chunk_if_its_redirect_fails():
    now = [0.0]
    download = create_download(candidates(), lambda: now[0])

    def wait():
        waiter = Waiter({0: PLACE})
        download.add_waiter(waiter)
        download.request_chunks(waiter, waiter.remaining)
        return waiter

    def ask(node):
        now[0] += 5.0
        _, request = download.next_request(node, ConcurrencyControl(), now[0])
        return request

    def fail(request):
        download.finish_request(request, now[0], errors.Unreachable('cut off'))

    def refer(request):
        download.schedule.record_skipped(request, *PLACE, now[0])
        download.apply_swarm_info(request, SwarmInfo([(BREST, *PLACE)], 1))
        download.finish_request(request, now[0], None)

    first = wait()
    refer(ask(PARIS))
    fail(ask(BREST))
    fail(ask(PARIS))
    assert isinstance(first.error, errors.ImageDataUnavailable)
    # Both providers may be retried, and paris still redirects to brest.
    second = wait()
    request = ask(PARIS)
    assert BREST in request.excluded_nodes
    # Paris counts as lacking the chunk only if it keeps redirecting.
    refer(request)
    fail(ask(BREST))
    assert isinstance(second.error, errors.ImageDataUnavailable)


def test_p7_announcements_outside_the_image_are_ignored():
    download = create_download(candidates())
    waiter = Waiter({0: PLACE})
    download.add_waiter(waiter)
    download.request_chunks(waiter, waiter.remaining)
    _, request = download.next_request(PARIS, ConcurrencyControl(), 1.0)
    segment, _ = PLACE
    download.apply_swarm_info(
        request,
        SwarmInfo([(BREST, part, 1) for part in (segment, segment << 20)], 1),
    )
    assert download.schedule.providers[BREST].announced.keys() == {segment}


def test_finished_readers_use_no_memory():
    """An image that is read continuously keeps one transfer indefinitely."""
    download = create_download(candidates())
    before = len(
        pickle.dumps([vars(download.schedule.demand), download._next_scan_at])
    )
    for number in range(2000):
        download.set_read_ahead(str(number), {0: PLACE}, until=math.inf)
        download.mark_stored([0])
        download._stored.clear()  # as if stored long ago
    after = len(
        pickle.dumps([vars(download.schedule.demand), download._next_scan_at])
    )
    assert after < before + 10_000


def source(site):
    return Candidate(site, Label(f'site {site}'), SourceRank.COMPLETE)


@pytest.mark.parametrize(
    ('other_cause', 'is_paused'), [(None, True), (errors.Unreachable(), False)]
)
def test_p9_a_pause_does_not_hide_a_failing_replica(other_cause, is_paused):
    attempts = [
        (source('paris'), errors.TransferPaused()),
        (source('nantes'), other_cause),
    ]
    assert unavailable_error('i', 1, attempts).is_paused is is_paused


def test_pause_error_does_not_list_all_500_sites():
    failures = [
        (source(f's{n}'), errors.TransferPaused('x')) for n in range(500)
    ]
    message = unavailable_error('i', 1, failures).plain
    assert 'paused' in message and '495 more' in message and len(message) < 400


def test_unavailable_error_names_every_provider():
    error = unavailable_error(
        'i',
        2,
        [
            (source('paris'), errors.Unreachable('site paris (::1): cut off')),
            (source('brest'), errors.PeerMisbehaved('a frame of 9 bytes')),
            (source('lyon'), None),
        ],
    )
    assert str(error).endswith(
        'site paris (::1): cut off; site brest: a frame of 9 bytes; '
        'site lyon does not have the chunks'
    )


@pytest.mark.parametrize('standing', [None, *SourceRank])
def test_p5_providers_are_registered_with_their_rank(standing):
    download = create_download([Candidate(PARIS, Label('paris'), standing)])
    waiter = Waiter({0: PLACE})
    download.request_chunks(waiter, waiter.remaining)
    # A provider of unknown rank may have every chunk.
    assert download.schedule.providers[PARIS].rank is (
        SourceRank.COMPLETE if standing is None else standing
    )


@pytest.mark.parametrize(
    'places, bases', [({0: 1}, ()), ({0: 1, PLACE[0]: PLACE[1]}, ('a base',))]
)
def test_p5_segment_in_a_request_does_not_disable_deltas(places, bases):
    download = create_download(
        candidates(),
        bases=SimpleNamespace(offer=lambda *_: DeltaOffer(('a base',))),
    )
    download.schedule.providers.register(PARIS, SourceRank.COMPLETE)
    download.schedule.demand.set_reader_window('a reader', places)
    request = download.schedule.next_request(PARIS, 9, 0.0)
    assert download.build_request(request, print).offer(None).bases == bases
