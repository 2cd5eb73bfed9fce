# SPDX-License-Identifier: Apache-2.0
"""The pure decisions of the replica controller: actions and fetch order."""

import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from glance_geo.core.images.image_info import ImageInfo
from glance_geo.core.placement.policy import Decision
from glance_geo.core.replicas import fetch_order
from glance_geo.core.replicas.fetch_order import Fetch, next_fetches
from glance_geo.core.replicas.plan import (
    FILL_CHECK_SECONDS,
    CancelFetch,
    FinishedRead,
    LocalReplica,
    ObservedImage,
    Release,
    Report,
    StartFetch,
    desired_fetch,
    plan_replica,
)

DATA = b'\1' * 32
IMAGE = ImageInfo(
    'a', 'name', 'paris', 1000, None, True, True, False, frozenset(), {}
)
NOT_READY = dataclasses.replace(IMAGE, ready=False)
NO_FILL = dataclasses.replace(IMAGE, properties={'geo_fill': 'never'})
REQUIRED = Decision(True, True, '')
ALLOWED = Decision(False, True, '')
FORBIDDEN = Decision(False, False, '')
READ = FinishedRead(DATA, is_full_read=True, default_fill='read')
PULL = StartFetch(DATA, 1000)
FILL = StartFetch(DATA, 1000, fill='read')
LARGE = fetch_order.LARGE_BYTES + 1


def read(**changes):
    return dataclasses.replace(READ, **changes)


@pytest.mark.parametrize(
    ('image', 'decision', 'missing', 'finished_read', 'expected'),
    [
        (IMAGE, REQUIRED, (DATA,), None, PULL),
        (IMAGE, REQUIRED, (DATA,), READ, PULL),
        (IMAGE, REQUIRED, (), None, None),
        (NOT_READY, REQUIRED, (DATA,), READ, None),
        (IMAGE, ALLOWED, (DATA,), None, None),
        (IMAGE, ALLOWED, (DATA,), READ, FILL),
        (IMAGE, ALLOWED, (b'other data',), READ, None),
        (IMAGE, FORBIDDEN, (DATA,), READ, None),
        (NO_FILL, ALLOWED, (DATA,), READ, None),
        (IMAGE, ALLOWED, (DATA,), read(is_full_read=False), None),
        (IMAGE, ALLOWED, (DATA,), read(is_evicted=True), None),
        (IMAGE, ALLOWED, (DATA,), read(is_filled_by_other_node=True), None),
    ],
)
def test_p5_only_required_or_partly_read_images_are_fetched(
    image, decision, missing, finished_read, expected
):
    local = LocalReplica(missing, finished_read)
    assert desired_fetch(ObservedImage(image, local, decision)) == expected


def test_a_pull_has_the_deadline_of_the_prefetch_request():
    observed = ObservedImage(IMAGE, LocalReplica((DATA,)), REQUIRED, 77)
    assert plan_replica(observed).actions == (
        Release(IMAGE),
        Report(IMAGE),
        StartFetch(DATA, 1000, deadline=77),
    )


def test_p8_a_missing_record_releases_no_data():
    observed = ObservedImage(None, has_fetch=True)
    assert plan_replica(observed).actions == (CancelFetch(),)


@given(
    st.builds(
        ObservedImage,
        st.sampled_from([None, IMAGE, NOT_READY, NO_FILL]),
        st.builds(
            LocalReplica,
            st.sampled_from([(), (DATA,)]),
            st.sampled_from([None, READ, read(is_evicted=True)]),
        ),
        st.sampled_from([REQUIRED, ALLOWED, FORBIDDEN]),
        st.none(),
        st.booleans(),
        st.booleans(),
    )
)
def test_p9_state_is_kept_only_while_a_fetch_is_desired(observed):
    plan = plan_replica(observed)
    fetch = desired_fetch(observed)
    if fetch is not None:
        assert fetch in plan.actions and CancelFetch() not in plan.actions
    elif observed.has_fetch or observed.local.read:
        # The fetch must stop before its data is released.
        assert plan.actions[0] == CancelFetch()
    is_polled = fetch == FILL and observed.is_fetch_running
    assert plan.requeue == (FILL_CHECK_SECONDS if is_polled else None)


# -- the order of fetches -----------------------------------------------------
def fetch(image, size=1, sources=(), **request):
    return Fetch(
        image, StartFetch(DATA, size, **request), ord(image), tuple(sources)
    )


def started(waiting, running=(), **links):
    waiting = sorted(waiting, key=fetch_order.queue_position)
    return ''.join(
        selected.image for selected in next_fetches(waiting, running, links)
    )


def test_pulls_start_by_deadline_and_then_by_arrival():
    waiting = [*map(fetch, 'abc'), fetch('d', deadline=9)]
    assert started([*waiting, fetch('e', deadline=5)]) == 'edab'


def test_small_images_are_pulled_alongside_one_large_image():
    waiting = [fetch('a', LARGE), fetch('b', LARGE), fetch('c')]
    assert started(waiting) == 'ac'
    assert started(waiting, [fetch('z', LARGE)]) == 'c'


def test_fills_and_pulls_do_not_take_each_others_slots():
    fills = [fetch(image, LARGE, fill='read') for image in 'abc']
    pulls = list(map(fetch, 'wxyz'))
    assert started([*fills, fetch('d')], pulls) == 'ab'
    assert started([fills[2], *pulls], fills[:2]) == 'wxyz'


def test_p6_a_throttled_pull_delays_only_the_pulls_on_its_link():
    running = [fetch('z', LARGE, ['paris'])]
    waiting = [
        fetch('a', LARGE, ['paris']),
        fetch('b', 1, ['paris']),
        fetch('c', LARGE, ['nantes', 'paris']),
    ]
    assert started(waiting, running, paris='z') == 'c'
    # The rate limiter may still name a pull that has ended.
    assert started(waiting, paris='z') == 'ab'


def test_an_image_is_not_fetched_twice_at_once():
    assert started([fetch('a'), fetch('b')], [fetch('a', fill='read')]) == 'b'


@given(
    st.lists(st.tuples(st.booleans(), st.booleans()), min_size=1, max_size=60),
    st.booleans(),
)
def test_the_number_of_running_fetches_is_bounded(kinds, is_throttled):
    waiting = sorted(
        (
            fetch(chr(n), LARGE * is_large, fill='read' if is_fill else None)
            for n, (is_large, is_fill) in enumerate(kinds)
        ),
        key=fetch_order.queue_position,
    )
    running, links = [], {}
    while selected := next_fetches(waiting, running, links):
        running += selected
        waiting = [queued for queued in waiting if queued not in selected]
        if is_throttled:
            links = {active.image: active.image for active in running}
    pulls = [active for active in running if not active.is_fill]
    assert running
    assert len(running) - len(pulls) <= fetch_order.FILL_SLOTS
    assert len(pulls) <= fetch_order.PULL_SLOTS + (
        fetch_order.THROTTLED_SLOTS if is_throttled else 0
    )
    assert is_throttled or sum(pull.is_large for pull in pulls) <= 1


def test_p5_all_nodes_of_a_site_select_the_same_first_node():
    nodes = ['paris/a', 'paris/b', 'paris/c']
    selected = {
        image: fetch_order.first_node(image, nodes) for image in 'abcdefghij'
    }
    assert len(set(selected.values())) > 1
    for image, node in selected.items():
        assert fetch_order.first_node(image, reversed(nodes)) == node
