# SPDX-License-Identifier: Apache-2.0
"""Who is asked for the chunks of an image on its way."""

import math
import pickle
import random
import threading
from types import SimpleNamespace

import pytest

from glance_geo.core import errors
from glance_geo.core.interfaces.sources import Candidate
from glance_geo.core.transfer.concurrency import ConcurrencyControl
from glance_geo.core.transfer.provider import SourceRank
from glance_geo.core.transfer.requests import SwarmInfo
from glance_geo.replication.transfer.failure_causes import unavailable_error
from glance_geo.replication.transfer.transfer import (
    Transfer,
    TransferKey,
    Waiter,
)
from tests.support.crowds import Label, Tables

PARIS, BREST = 'paris/paris', 'brest/brest'
TABLES = Tables(1)
PLACE = TABLES.place(0)


def transfer(find, clock=lambda: 0.0):
    return Transfer(
        TransferKey('image', b'manifest', ''),
        TABLES,
        find,
        random.Random(1),
        clock,
    )


def candidates():
    return [
        Candidate(PARIS, Label('paris'), SourceRank.COMPLETE),
        Candidate(BREST, Label('brest'), None),
    ]


def test_who_comes_while_another_one_looks_finds_the_same():
    looks, goes_on = threading.Event(), threading.Event()

    def find():
        looks.set()
        assert goes_on.wait(30)
        return candidates()

    made, found = transfer(find), []
    both = [
        threading.Thread(
            target=lambda: found.append(len(made.refresh_candidates()))
        )
        for _ in range(2)
    ]
    both[0].start()
    assert looks.wait(30)
    both[1].start()
    both[1].join(0.05)  # enough to find nobody
    goes_on.set()
    for each in both:
        each.join()
    assert found == [2, 2]


def test_p2_who_refers_a_chunk_to_one_that_fails_gives_it_itself():
    now = [0.0]
    made = transfer(candidates, lambda: now[0])
    made.refresh_candidates()

    def wait():
        waiter = Waiter({0: PLACE})
        made.add_waiter(waiter)
        made.request_chunks(waiter, waiter.remaining)
        return waiter

    def ask(node):
        now[0] += 5.0
        _, request = made.next_request(node, ConcurrencyControl(), now[0])
        return request

    def fail(request):
        made.finish_request(request, now[0], errors.Unreachable('cut off'))

    def refer(request):
        made.schedule.record_skipped(request, *PLACE, now[0])
        made.apply_swarm_info(request, SwarmInfo([(BREST, *PLACE)], 1))
        made.finish_request(request, now[0], None)

    first = wait()
    refer(ask(PARIS))
    fail(ask(BREST))
    fail(ask(PARIS))
    assert isinstance(first.error, errors.ImageDataUnavailable)
    # Both may be asked again now, and the one still has it from the other.
    second = wait()
    request = ask(PARIS)
    assert BREST in request.excluded_nodes
    # It counts as if it had none only if it goes on so.
    refer(request)
    fail(ask(BREST))
    assert isinstance(second.error, errors.ImageDataUnavailable)


def test_p7_what_others_were_given_is_noted_only_of_the_image():
    made = transfer(candidates)
    made.refresh_candidates()
    waiter = Waiter({0: PLACE})
    made.add_waiter(waiter)
    made.request_chunks(waiter, waiter.remaining)
    _, request = made.next_request(PARIS, ConcurrencyControl(), 1.0)
    there, _ = PLACE
    made.apply_swarm_info(
        request,
        SwarmInfo([(BREST, part, 1) for part in (there, there << 20)], 1),
    )
    assert made.schedule.providers[BREST].announced.keys() == {there}


def test_readers_that_have_gone_take_no_room():
    """An image that is read all the time has one transfer for ever."""
    made = transfer(candidates)
    made.refresh_candidates()
    before = len(
        pickle.dumps([vars(made.schedule.demand), made._next_scan_at])
    )
    for number in range(2000):
        made.set_read_ahead(str(number), {0: PLACE}, until=math.inf)
        made.mark_stored([0])
        made._stored.clear()  # as if it had been long ago
    after = len(pickle.dumps([vars(made.schedule.demand), made._next_scan_at]))
    assert after < before + 10_000


def test_why_chunks_do_not_come_names_everybody_who_was_asked():
    error = unavailable_error(
        'i',
        2,
        [
            ('site paris', errors.Unreachable('site paris (::1): cut off')),
            ('site brest', errors.PeerMisbehaved('a frame of 9 bytes')),
            ('site lyon', None),
        ],
    )
    assert str(error).endswith(
        'site paris (::1): cut off; site brest: a frame of 9 bytes; '
        'site lyon does not have the chunks'
    )


@pytest.mark.parametrize('standing', [None, *SourceRank])
def test_p5_everybody_is_asked_as_he_stands(standing):
    made = transfer(lambda: [Candidate(PARIS, Label('paris'), standing)])
    made.refresh_candidates()
    waiter = Waiter({0: PLACE})
    made.request_chunks(waiter, waiter.remaining)
    # Of whom nothing is known may have all.
    assert made.schedule.providers[PARIS].rank is (
        SourceRank.COMPLETE if standing is None else standing
    )


@pytest.mark.parametrize(
    'places, bases', [({0: 1}, ()), ({0: 1, PLACE[0]: PLACE[1]}, ('a base',))]
)
def test_p5_a_segment_in_a_request_does_not_cost_its_differences(
    places, bases
):
    made = Transfer(
        TransferKey('image', b'manifest', ''),
        TABLES,
        candidates,
        random.Random(1),
        bases=SimpleNamespace(for_node=lambda node: ('a base',)),
    )
    made.schedule.providers.register(PARIS, SourceRank.COMPLETE)
    made.schedule.demand.set_reader_window('a reader', places)
    request = made.schedule.next_request(PARIS, 9, 0.0)
    assert made.build_request(request, print).bases() == bases
